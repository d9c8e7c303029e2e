package soak

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	quorate "quorate.example/client"
	"quorate/conformance/rig"
)

const (
	clicksPerSecond, clickWriters = 1500, 64
	pages                         = 100
	byVisitor                     = "MATERIALIZED VIEW visitors %s AS SELECT visitor, COUNT(*) AS clicks, SUM(number) AS total %s FROM clicks GROUP BY visitor"
)

// clicks is the Go worker. It holds a lock, and appends numbered events with its fencing token, one in each call.
// The visitor and the page follow from the number, so the rows of the views do too.
type clicks struct {
	*week
	quorate            *quorate.Client
	lock               *quorate.Lock
	start              time.Time
	visitors, retained int64
	next               atomic.Int64
	acknowledged       *atomic.Int64
	// The second version of the view has each click from this number on.
	countedFrom int64

	mutex sync.Mutex
	// waits has the durations of the appends that ended in each second.
	waits [][]time.Duration
}

func (w *week) startClicks() *clicks {
	c := &clicks{week: w, quorate: w.client(), acknowledged: w.counter("clicks"), visitors: int64(1_000_000 * w.length.Hours())}
	c.retained = c.visitors * 3 / 2
	w.shell(`quorate events limits clicks --max-count %d
		quorate sql -e "CREATE SOURCE clicks (number BIGINT, visitor BIGINT, page BIGINT) FROM STREAM 'clicks'"
		quorate sql -e "CREATE MATERIALIZED VIEW pages AS SELECT page, COUNT(*) AS clicks, SUM(number) AS total FROM clicks GROUP BY page"
		quorate sql -e "CREATE %s"`, c.retained, fmt.Sprintf(byVisitor, "", ""))
	var err error
	c.lock, err = c.quorate.Locks.Acquire(w.t.Context(), "clicks")
	require.NoError(w.t, err)
	c.start = time.Now()
	for range clickWriters {
		w.workers.Go(func() {
			for w.working.Err() == nil {
				number := c.next.Add(1) - 1
				time.Sleep(time.Until(c.start.Add(time.Duration(number) * time.Second / clicksPerSecond)))
				if err := c.append(number); err != nil {
					w.t.Errorf("click %d: %v", number, err)
					return
				}
			}
		})
	}
	return c
}

// append repeats the event, which has an id, after the two errors for which the guide advises that.
func (c *clicks) append(number int64) error {
	data := fmt.Appendf(nil, `{"number":%d,"visitor":%d,"page":%d}`, number, number%c.visitors, number%pages)
	events := []quorate.Event{{Type: "Clicked", ID: fmt.Sprint(number), Data: data}}
	for began := time.Now(); ; {
		_, err := c.quorate.Events.Append(c.lock.Context(), "clicks", events, quorate.RequireLock(c.lock))
		if err == nil {
			c.record(time.Since(began))
			return nil
		}
		if c.lock.Context().Err() != nil || !errors.Is(err, quorate.ErrUnknownOutcome) && !errors.Is(err, quorate.ErrUnavailable) {
			return err
		}
		fmt.Printf("    repeating click %d: %v\n", number, err)
	}
}

func (c *clicks) record(wait time.Duration) {
	c.acknowledged.Add(1)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for len(c.waits) <= int(time.Since(c.start).Seconds()) {
		c.waits = append(c.waits, nil)
	}
	c.waits[len(c.waits)-1] = append(c.waits[len(c.waits)-1], wait)
}

// latency has milliseconds for each second. A second without an answer has those of the one before.
type latency struct{ median, percentile99 []float64 }

func (c *clicks) latencies() (l latency) {
	var median, percentile99, longest time.Duration
	for _, waits := range c.waits {
		if slices.Sort(waits); waits != nil {
			median, percentile99, longest = waits[len(waits)/2], waits[len(waits)*99/100], max(longest, waits[len(waits)-1])
		}
		l.median, l.percentile99 = append(l.median, median.Seconds()*1000), append(l.percentile99, percentile99.Seconds()*1000)
	}
	fmt.Printf("%d clicks; the longest took %v\n", c.acknowledged.Load(), longest)
	for sixth := range 6 {
		fmt.Printf("sixth %d: median %.1f ms, 99th percentile %.1f ms\n", sixth+1, mean(part(l.median, sixth, 6)), mean(part(l.percentile99, sixth, 6)))
	}
	return l
}

// replaceView adds a column. Retention has removed the first clicks, so the new version lacks them.
func (c *clicks) replaceView() {
	c.shell(`quorate sql -e "CREATE OR REPLACE %s"`, fmt.Sprintf(byVisitor, "WITH ('on-trimmed' = 'skip')", ", MIN(number) AS earliest"))
	c.countedFrom = c.next.Load() - c.retained
	// A writer may be late with an earlier click.
	c.countedFrom += 10 * clicksPerSecond
	began := time.Now()
	isReplaced := func() bool {
		return !strings.Contains(c.shell(`quorate sql -e "SHOW MATERIALIZED VIEWS"`), "replacing")
	}
	// On a busy machine, a view reads only a few thousand events a second.
	for ; !isReplaced(); time.Sleep(time.Second) {
		if time.Since(began) > max(c.length/3, rig.Timeout) {
			c.t.Errorf("the new version does not take over:\n%s", c.shell(`quorate sql -e "SHOW MATERIALIZED VIEWS"`))
			return
		}
	}
	fmt.Printf("    the new version has taken over after %.0f s\n", time.Since(began).Seconds())
}

func (c *clicks) testRate(t *testing.T) {
	require.Equal(t, c.next.Load(), c.acknowledged.Load())
	require.GreaterOrEqual(t, float64(c.acknowledged.Load()), 5_000_000*time.Since(c.start).Hours())
}

func (c *clicks) testLock(t *testing.T) {
	require.NoError(t, c.lock.Context().Err())
	_, err := c.quorate.KV.Put(t.Context(), "clicked", nil, quorate.RequireLock(c.lock))
	require.NoError(t, err)
}

func (c *clicks) testViews(t *testing.T) {
	end := c.next.Load()
	var position uint64
	for event, err := range c.quorate.Events.Read(t.Context(), "clicks", quorate.Backwards(), quorate.MaxEvents(1)) {
		require.NoError(t, err)
		require.EqualValues(t, end, event.Version, "the version of the last click")
		position = event.Position
	}
	for view, keys := range map[string]int64{"pages": pages, "visitors": c.visitors} {
		var rows int64
		for found, err := range c.quorate.SQL.Lookup(t.Context(), view, quorate.MinPosition(position)) {
			require.NoError(t, err)
			var row struct{ Page, Visitor, Earliest, Clicks, Total int64 }
			require.NoError(t, found.Decode(&row))
			first := max(row.Page, row.Earliest)
			var clicks, total int64
			for number := first; number < end; number += keys {
				clicks, total = clicks+1, total+number
			}
			lacksRetained := view == "visitors" && first-keys >= max(c.countedFrom, 0)
			if row.Page+row.Visitor != rows || row.Clicks != clicks || row.Total != total || lacksRetained {
				t.Fatalf("row %d of %s is %s; a recount has %d clicks with the total %d", rows, view, found.JSON, clicks, total)
			}
			rows++
		}
		require.Equal(t, keys, rows, "the rows of %s", view)
	}
}
