package traffic

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

const streamPrefix = "ledger-"

// events has a stream for each node, with one writer at that node and one subscriber at the next, for the whole run.
type events struct {
	*Traffic
	writers, subscribers workers

	mutex sync.Mutex
	logs  []streamLog
}

// streamLog has what the clients have seen of a stream. Its writer numbers the events, and sends one at a time.
type streamLog struct {
	// acknowledged is ascending. An append with an unknown outcome may take effect once, at any later time.
	acknowledged, unknown []uint64
	delivered             []event
}

type event struct {
	version int64
	number  uint64
}

func streamName(node int) string { return fmt.Sprint(streamPrefix, node+1) }

func (s *Traffic) startEvents() *events {
	e := &events{Traffic: s, writers: s.newWorkers(), subscribers: s.newWorkers(), logs: make([]streamLog, len(s.native))}
	for node := range s.native {
		var number uint64
		e.writers.repeat(client{"appends", node}, 300*time.Millisecond, func() error {
			number++
			return e.append(node, number)
		})
		e.subscribers.group.Go(func() { e.subscribe(node) })
	}
	return e
}

func (e *events) append(node int, number uint64) error {
	_, err := e.write(node, eventService, "Append", Fields{
		"stream": streamName(node), "events": []Fields{{"type": "Soak", "data": binary.BigEndian.AppendUint64(nil, number)}},
	})
	e.mutex.Lock()
	defer e.mutex.Unlock()
	if log := &e.logs[node]; err == nil {
		log.acknowledged = append(log.acknowledged, number)
	} else {
		log.unknown = append(log.unknown, number)
	}
	return err
}

func eventsOf(got Response) (all []event) {
	for _, recorded := range got.Events {
		all = append(all, event{recorded.Version, binary.BigEndian.Uint64(recorded.Data)})
	}
	return all
}

// subscribe follows a node's stream at the next node, and begins again after the last event whenever the call breaks.
func (e *events) subscribe(node int) {
	client, next := e.native[(node+1)%len(e.native)], int64(1)
	for e.subscribers.sleep(200 * time.Millisecond) {
		receive, err := client.open(e.subscribers.ctx, eventService, "Subscribe", Fields{"stream": streamName(node), "from": next})
		for err == nil {
			var got Response
			got, err = receive()
			e.mutex.Lock()
			for _, delivered := range eventsOf(got) {
				e.logs[node].delivered, next = append(e.logs[node].delivered, delivered), delivered.version+1
			}
			e.mutex.Unlock()
		}
		if !IsTransient(err) {
			e.t.Errorf("the subscription to %s ended: %v", streamName(node), err)
			return
		}
	}
}

// finish ends the traffic once each subscriber has the last acknowledged event.
func (e *events) finish() {
	e.writers.stop()
	rig.Await(e.t, "each subscriber has the last event", func() error {
		e.mutex.Lock()
		defer e.mutex.Unlock()
		for node, log := range e.logs {
			last := log.acknowledged[len(log.acknowledged)-1]
			if !slices.ContainsFunc(log.delivered, func(delivered event) bool { return delivered.number == last }) {
				return fmt.Errorf("event %d of %s is missing", last, streamName(node))
			}
		}
		return nil
	})
	e.subscribers.stop()
}

// check requires consecutive versions from 1, each acknowledged event once and in order, and each other one at most once.
func (log streamLog) check(found []event) error {
	expected, unknown := log.acknowledged, slices.Clone(log.unknown)
	for i, next := range found {
		if next.version != int64(i+1) {
			return fmt.Errorf("version %d came after version %d", next.version, i)
		}
		if at := slices.Index(unknown, next.number); at >= 0 {
			unknown = slices.Delete(unknown, at, at+1)
		} else if len(expected) > 0 && expected[0] == next.number {
			expected = expected[1:]
		} else {
			return fmt.Errorf("version %d is event %d, which is duplicated or out of order", next.version, next.number)
		}
	}
	if len(expected) > 0 {
		return fmt.Errorf("the acknowledged event %d is missing", expected[0])
	}
	return nil
}

// read returns all events of a node's stream.
func (e *events) read(t *testing.T, node int) (all []event) {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	receive, err := e.native[node].open(ctx, eventService, "Read", Fields{"stream": streamName(node)})
	for err == nil {
		var got Response
		got, err = receive()
		all = append(all, eventsOf(got)...)
	}
	require.ErrorIs(t, err, io.EOF)
	return all
}

func (e *events) testStreams(t *testing.T) {
	for node, log := range e.logs {
		require.NoError(t, log.check(log.delivered), "the subscriber of %s", streamName(node))
		require.NoError(t, log.check(e.read(t, node)), "the read of %s", streamName(node))
	}

	log := streamLog{acknowledged: []uint64{1, 3}, unknown: []uint64{2}}
	require.NoError(t, log.check([]event{{1, 1}, {2, 3}, {3, 2}}))
	for damage, found := range map[string][]event{
		"a lost event":                  {{1, 3}},
		"a lost end":                    {{1, 1}, {2, 2}},
		"a gap in the versions":         {{1, 1}, {3, 3}},
		"a duplicated event":            {{1, 1}, {2, 3}, {3, 3}},
		"a duplicate of an unknown one": {{1, 1}, {2, 2}, {3, 3}, {4, 2}},
		"reordered events":              {{1, 3}, {2, 1}},
	} {
		require.Error(t, log.check(found), "the checker accepts %s", damage)
	}
}
