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
	// An append that is late is overtaken by at most so many.
	clicksInFlightMax = 10 * clicksPerSecond
	byVisitor         = "MATERIALIZED VIEW visitors %s AS SELECT visitor, COUNT(*) AS clicks, SUM(number) AS total %s FROM clicks GROUP BY visitor"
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
type latency struct {
	median, percentile99 []float64
	longest              time.Duration
}

func (c *clicks) latencies() (l latency) {
	var median, percentile99 time.Duration
	for _, waits := range c.waits {
		if slices.Sort(waits); waits != nil {
			median, percentile99, l.longest = waits[len(waits)/2], waits[len(waits)*99/100], max(l.longest, waits[len(waits)-1])
		}
		l.median, l.percentile99 = append(l.median, median.Seconds()*1000), append(l.percentile99, percentile99.Seconds()*1000)
	}
	return l
}

func (l latency) test(t *testing.T, length time.Duration) {
	fmt.Println("the longest append took", l.longest)
	for sixth := range 6 {
		fmt.Printf("sixth %d: median %.1f ms, 99th percentile %.1f ms\n", sixth+1, mean(part(l.median, sixth, 6)), mean(part(l.percentile99, sixth, 6)))
	}
	// Each trouble lasts longer, so none can have stopped the writes.
	require.Less(t, l.longest, namedAfter)
	if length >= shortestChecked {
		require.Less(t, mean(part(l.median, 5, 6)), 1.5*mean(part(l.median, 4, 6)), "the latency grows")
	}
}

// replaceView checks the view, and adds a column. Retention has removed the first clicks, so the new version lacks them.
func (c *clicks) replaceView() {
	c.t.Run("the first version of the view equals a recount", func(t *testing.T) { c.recount(t, "visitors", c.visitors, 0) })
	c.shell(`quorate sql -e "CREATE OR REPLACE %s"`, fmt.Sprintf(byVisitor, "WITH ('on-trimmed' = 'skip')", ", MIN(number) AS earliest"))
	c.countedFrom = max(c.next.Load()-c.retained+clicksInFlightMax, 0)
	began := time.Now()
	isReplaced := func() bool {
		return !strings.Contains(c.shell(`quorate sql -e "SHOW MATERIALIZED VIEWS"`), "replacing")
	}
	for ; !isReplaced(); time.Sleep(time.Second) {
		if time.Since(began) > max(c.length/6, rig.Timeout) {
			c.t.Errorf("the new version does not take over:\n%s", c.shell(`quorate sql -e "SHOW MATERIALIZED VIEWS"`))
			return
		}
	}
	fmt.Printf("    the new version has taken over after %.0f s\n", time.Since(began).Seconds())
}

func (c *clicks) testRate(t *testing.T) {
	fmt.Println(c.acknowledged.Load(), "clicks")
	require.Equal(t, c.next.Load(), c.acknowledged.Load())
	require.GreaterOrEqual(t, float64(c.acknowledged.Load()), 5_000_000*time.Since(c.start).Hours())
}

func (c *clicks) testLock(t *testing.T) {
	require.NoError(t, c.lock.Context().Err())
	_, err := c.quorate.KV.Put(t.Context(), "clicked", nil, quorate.RequireLock(c.lock))
	require.NoError(t, err)
}

func (c *clicks) testViews(t *testing.T) {
	require.EqualValues(t, c.next.Load(), c.last(t).Version, "the version of the last click")
	c.recount(t, "pages", pages, 0)
	c.recount(t, "visitors", c.visitors, c.countedFrom)
}

func (c *clicks) last(t *testing.T) (last quorate.RecordedEvent) {
	for event, err := range c.quorate.Events.Read(t.Context(), "clicks", quorate.Backwards(), quorate.MaxEvents(1)) {
		require.NoError(t, err)
		last = event
	}
	return last
}

// recount requires that each row has the clicks of its key without a gap, from the number `from` or earlier. Once the
// writers have stopped, it must have all until the end.
func (c *clicks) recount(t *testing.T, view string, keys, from int64) {
	last := c.last(t)
	until := int64(last.Version)
	if c.working.Err() == nil {
		until -= clicksInFlightMax
	}
	var key int64
	for found, err := range c.quorate.SQL.Lookup(t.Context(), view, quorate.MinPosition(last.Position)) {
		require.NoError(t, err)
		var row struct{ Page, Visitor, Earliest, Clicks, Total int64 }
		require.NoError(t, found.Decode(&row))
		first := max(key, row.Earliest)
		next := first + row.Clicks*keys
		isKey := row.Page+row.Visitor == key && first%keys == key
		isComplete := first-keys < from && next >= until && next-keys < c.next.Load()
		if !isKey || !isComplete || row.Total != row.Clicks*(first+next-keys)/2 {
			t.Fatalf("row %d of %s is %s, after %d clicks", key, view, found.JSON, last.Version)
		}
		key++
	}
	require.Equal(t, keys, key, "the rows of %s", view)
}
