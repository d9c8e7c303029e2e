package soak

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

// shop runs the tutorial's programs as its pages have them, and places an order each second.
type shop struct {
	*week
	placed  *atomic.Int64
	reports []*rig.Process
}

func (w *week) startShop() *shop {
	code := func(page string) string { return blocks(w.t, "tutorial/"+page+".md", "python")[0] }
	api, _, _ := strings.Cut(code("4-configuration"), "    return ")
	for name, text := range map[string]string{"web": code("1-events"), "api": api + code("6-query"), "worker": code("2-consumer"), "report": code("3-lock")} {
		w.write(name+".py", text)
	}
	python := func(args ...string) *rig.Process {
		return w.start(os.Getenv("PYTHON_PROGRAM"), append([]string{"-u"}, args...)...)
	}
	w.shell(`echo '{"type":"Opened"}' | quorate events append orders
		quorate sql -e "CREATE SOURCE orders (id STRING, item STRING, quantity DECIMAL(12, 2)) FROM STREAM 'orders' WITH ('types' = 'OrderPlaced')"
		quorate sql -e "CREATE MATERIALIZED VIEW totals AS SELECT item, SUM(quantity) AS sold FROM orders GROUP BY item"`)

	s := &shop{week: w, placed: w.counter("orders"), reports: []*rig.Process{python("report.py"), python("report.py")}}
	for _, api := range []*rig.Process{python("api.py", "8001"), python("api.py", "8002")} {
		rig.Await(w.t, "the API listens", func() error { return expect(w.countInLog(api, "listening"), 1) })
	}
	worker := python("worker.py")
	w.progress["shipments"] = func() int64 { return w.countInLog(worker, "shipped ") }
	w.workers.Go(func() {
		for number := int64(1); w.working.Err() == nil; number++ {
			for s.place(number) == http.StatusServiceUnavailable && w.t.Context().Err() == nil {
				fmt.Println("    repeating order", number)
			}
			s.placed.Store(number)
			time.Sleep(time.Second)
		}
	})
	return s
}

func (s *shop) place(number int64) (status int) {
	order := fmt.Sprintf(`{"id": "%d", "item": "tea", "quantity": 1}`, number)
	response, err := http.Post(fmt.Sprint("http://127.0.0.1:", 8001+number%2), "application/json", strings.NewReader(order))
	if err != nil {
		s.t.Errorf("order %d: %v", number, err)
		return 0
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	// The reply may lack the total, but never has a wrong one.
	isRight := !strings.Contains(string(body), "sold") || strings.Contains(string(body), fmt.Sprintf(`"sold": %d.0}`, number))
	if status = response.StatusCode; !isRight || status != http.StatusOK && status != http.StatusServiceUnavailable {
		s.t.Errorf("order %d: %d %s", number, status, body)
	}
	return status
}

func (s *shop) test(t *testing.T) {
	placed := s.placed.Load()
	for script, expected := range map[string]string{
		`quorate sql -e "SELECT COUNT(*) AS n, COUNT(DISTINCT id) AS ids FROM orders"`:    `{"n":%[1]d,"ids":%[1]d}`,
		`quorate sql -e "SELECT COUNT(*) AS n, COUNT(DISTINCT id) AS ids FROM shipments"`: `{"n":%[1]d,"ids":%[1]d}`,
		`quorate sql -e "SELECT CAST(sold AS BIGINT) AS sold FROM totals"`:                `{"sold":%d}`,
		`quorate kv get report`: `{"tea": %d}`,
	} {
		rig.Await(t, script, func() error {
			output, err := s.command(script).Output()
			return errors.Join(err, expect(strings.TrimSpace(string(output)), fmt.Sprintf(expected, placed)))
		})
	}
	require.EqualValues(t, 1, s.countInLog(s.reports[0], "holding")+s.countInLog(s.reports[1], "holding"), "the holders of the report's lock")
}

func (w *week) countInLog(process *rig.Process, text string) int64 {
	log, _ := os.ReadFile(process.Log)
	return int64(strings.Count(string(log), text))
}

func expect[T comparable](found, expected T) error {
	if found != expected {
		return fmt.Errorf("found %v instead of %v", found, expected)
	}
	return nil
}
