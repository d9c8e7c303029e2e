package soak

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

const (
	// The status must name a trouble that has lasted so long.
	namedAfter = 30 * time.Second
	// It must be clean so long after the trouble's end.
	cleanAfter = time.Minute
)

// health compares what the cluster says about itself with the troubles that the test has caused.
type health struct {
	*deployment
	stop     func()
	statuses []status
	troubles []trouble
}

// status has the codes of the problems, and whatever else keeps a status from being clean.
type status struct {
	at       time.Time
	problems []string
}

// trouble is a time in which a member is not well. The first clean status after its end is at `mended`.
type trouble struct{ began, ended, mended time.Time }

func watchHealth(d *deployment) *health {
	ctx, cancel := context.WithCancel(d.t.Context())
	var watcher sync.WaitGroup
	h := &health{deployment: d, stop: func() { cancel(); watcher.Wait() }}
	d.t.Cleanup(h.stop)
	watcher.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(2 * time.Second) {
			problems := h.problems()
			h.statuses = append(h.statuses, status{time.Now(), problems})
		}
	})
	return h
}

func (h *health) problems() (found []string) {
	output, failure := h.command("quorate status --strict -o json").Output()
	var list struct {
		Problems  []struct{ Code, Summary string }
		Unchecked []json.RawMessage
	}
	if err := json.Unmarshal(output, &list); err != nil {
		return []string{fmt.Sprint("no status: ", failure)}
	}
	for _, problem := range list.Problems {
		found = append(found, strings.ToLower(strings.TrimPrefix(problem.Code, "PROBLEM_CODE_"))+": "+problem.Summary)
	}
	for _, part := range list.Unchecked {
		found = append(found, "unchecked: "+string(part))
	}
	if failure != nil && found == nil {
		found = append(found, failure.Error())
	}
	return found
}

// during runs a trouble, and waits for a clean status after it.
func (h *health) during(cause func()) {
	began := time.Now()
	cause()
	h.endTrouble(began)
}

func (h *health) endTrouble(began time.Time) {
	ended := time.Now()
	rig.Await(h.t, "the status is clean", func() error {
		time.Sleep(time.Second)
		if problems := h.problems(); problems != nil {
			return fmt.Errorf("%q", problems)
		}
		return nil
	})
	h.troubles = append(h.troubles, trouble{began, ended, time.Now()})
}

// lasts lets a trouble last, and expects that the status then names it.
func (h *health) lasts(code string) {
	time.Sleep(namedAfter)
	problems := h.problems()
	fmt.Printf("    the status has %q\n", problems)
	assert.True(h.t, slices.ContainsFunc(problems, func(problem string) bool { return strings.HasPrefix(problem, code+":") }),
		"the status does not name %s", code)
}

func (h *health) testStatuses(t *testing.T) {
	var last []string
	for _, status := range h.statuses {
		isExplained := slices.ContainsFunc(h.troubles, func(trouble trouble) bool {
			return status.at.After(trouble.began) && status.at.Before(trouble.ended.Add(cleanAfter))
		})
		if !isExplained && status.problems != nil && !slices.Equal(status.problems, last) {
			t.Errorf("%s: %q", status.at.Format(time.TimeOnly), status.problems)
			last = status.problems
		}
	}
}

var warning = regexp.MustCompile(`(?m)^(\S+) +(?:WARN|ERROR) .*`)

func (h *health) testLogs(t *testing.T) {
	explained := 0
	for _, m := range h.machines {
		for _, log := range m.logs {
			text, err := os.ReadFile(log)
			require.NoError(t, err)
			for _, line := range warning.FindAllStringSubmatch(string(text), -1) {
				at, err := time.Parse(time.RFC3339, line[1])
				require.NoError(t, err)
				if slices.ContainsFunc(h.troubles, func(trouble trouble) bool { return at.After(trouble.began) && at.Before(trouble.mended) }) {
					explained++
				} else {
					t.Errorf("machine %d: %s", m.number, line[0])
				}
			}
		}
	}
	require.Positive(t, explained, "the pattern finds no warning, not even for the full disk")
}
