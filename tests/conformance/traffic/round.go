package traffic

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/conformance/rig"
)

// round records one history for `quorate check`, on keys and a lock of its own.
// docs/laboratory/linearizability-checks.md describes the format.
type round struct {
	*Traffic
	number            int
	prefix            string
	clients, watchers workers
	watches           []*watch
	began             time.Time
	ids               atomic.Int64

	mutex sync.Mutex
	lines []Fields
}

type watch struct {
	id      int64
	through atomic.Int64 // The revision of the last change that it has delivered.
}

// startRound gives each node a client and a watch at both listeners, and a client of the lock.
func (s *Traffic) startRound(number int) *round {
	r := &round{
		Traffic: s, number: number, prefix: fmt.Sprintf("/rounds/%06d/", number),
		clients: s.newWorkers(), watchers: s.newWorkers(), began: time.Now(),
	}
	after := s.revision()
	for node := range s.cluster.Nodes {
		for _, follow := range []func(int, *watch){r.watchNative, r.watchEtcd} {
			w := &watch{id: r.newID()}
			w.through.Store(after)
			r.watches = append(r.watches, w)
			r.record(Fields{"line": "watch_begins", "watch": w.id, "key": r.prefix, "range_end": clientv3.GetPrefixRangeEnd(r.prefix), "after": after})
			r.watchers.group.Go(func() { follow(node, w) })
		}
		r.clients.repeat(client{"native calls on keys", node}, 200*time.Millisecond, r.useKeys(node, s.sendNative))
		r.clients.repeat(client{"etcd calls on keys", node}, 200*time.Millisecond, r.useKeys(node, s.sendEtcd))
		r.clients.repeat(client{lockHolder, node}, 600*time.Millisecond, r.useLock(node))
	}
	return r
}

func (s *Traffic) revision() int64 {
	return eventually(s.t, "a read succeeds", func(ctx context.Context) (*clientv3.GetResponse, error) {
		return s.etcd[0].Get(ctx, "/")
	}).Header.Revision
}

func (r *round) newID() int64 { return r.ids.Add(1) }

func (r *round) record(line Fields) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	line["time"] = time.Since(r.began).Nanoseconds()
	r.lines = append(r.lines, line)
}

// call records a call and its outcome.
func (r *round) call(client int64, node int, call Fields, send func() (Fields, error)) error {
	id := r.newID()
	maps.Copy(call, Fields{"line": "call", "id": id, "client": client, "node": node + 1})
	r.record(call)
	answer, err := send()
	if refusal := reason(err); refusal == "LOCK_HELD" || refusal == "WRONG_FENCING_TOKEN" {
		r.totals.add(fmt.Sprintf("refusals: %s, %s", call["call"], refusal), 1)
		answer, err = Fields{"outcome": "refused", "reason": refusal}, errRefused
	} else if err != nil {
		answer = Fields{"outcome": "unknown", "reason": err.Error()}
		if reason(err) == "GRANT_ENDED" || reason(err) == "SESSION_NOT_FOUND" {
			err = errRefused // A fault has outlasted the TTL.
		}
	} else {
		answer["outcome"] = "ok"
	}
	maps.Copy(answer, Fields{"line": "return", "id": id})
	r.record(answer)
	return err
}

// delivered records a change. Each revision of a round has only one.
func (r *round) delivered(w *watch, kv keyValue) {
	r.record(Fields{"line": "watch_told", "watch": w.id, "key": string(kv.Key), "value": orNull(string(kv.Value)), "revision": kv.ModRevision, "last": true})
	w.through.Store(kv.ModRevision)
}

// finish waits until each watch has delivered a last write, requires a legal history, and describes it.
func (r *round) finish() string {
	r.clients.stop()
	var last Response
	rig.Await(r.t, "the last write succeeds", func() error {
		op := operation{call: "put", key: r.prefix + "last", value: fmt.Sprint(r.newID())}
		return r.call(r.newID(), 0, Fields{"call": op.call, "key": op.key, "value": op.value}, func() (_ Fields, err error) {
			last, err = r.sendNative(0, op)
			return Fields{"answer": "done", "revision": last.Revision}, err
		})
	})
	rig.Await(r.t, "each watch has the last write", func() error {
		for _, w := range r.watches {
			if w.through.Load() < last.Revision {
				return fmt.Errorf("watch %d is at revision %d of %d", w.id, w.through.Load(), last.Revision)
			}
		}
		return nil
	})
	r.watchers.stop()

	report := r.checkHistory(r.t, fmt.Sprint("round-", r.number), r.lines)
	if report.Verdict == "legal" {
		require.NoError(r.t, os.Remove(report.File))
	} else {
		r.t.Errorf("the verdict on %s is %s: %v", report.File, report.Verdict, report.Findings)
	}
	r.totals.add("histories: "+report.Verdict, 1)
	r.totals.add("histories: calls", report.Counts["operations"])
	r.totals.add("histories: calls with an unknown outcome", report.Counts["unknown"])
	r.totals.add("histories: changes that watches delivered", report.Counts["told_changes"])
	return fmt.Sprintf("%d calls, %d unknown: %s", report.Counts["operations"], report.Counts["unknown"], report.Verdict)
}

// clear deletes the keys of all rounds so far, and the history of locks.
func (r *round) clear() {
	rig.Await(r.t, "the round is cleared", func() error {
		_, err := r.write(0, KVService, "DeleteRange", Fields{"key": []byte("/rounds/"), "range_end": []byte("/rounds0")})
		if err == nil {
			_, err = r.write(0, KVService, "Compact", Fields{"coordination": true})
		}
		if reason(err) == "COMPACTED" {
			return nil // An earlier attempt has succeeded.
		}
		return err
	})
}

type report struct {
	File, Verdict string
	Findings      []struct{ Rule, Message string }
	Counts        map[string]int
}

func (s *Traffic) checkHistory(t *testing.T, name string, lines []Fields) (result report) {
	text := bytes.NewBufferString(`{"quorate_history":1,"source":"soak"}` + "\n")
	for _, line := range lines {
		require.NoError(t, json.NewEncoder(text).Encode(line))
	}
	file := filepath.Join(s.cluster.Dir, name+".jsonl")
	require.NoError(t, os.WriteFile(file, text.Bytes(), 0o644))
	// The exit code repeats the verdict.
	output, err := s.cluster.Quorate("check", "-o", "json", file)
	require.NoError(t, json.Unmarshal(output, &result), err)
	return result
}

func (r *round) testDamage(t *testing.T) {
	calls := map[any]Fields{}
	var reads, grants, guarded, changes []int // Positions of lines.
	for at, line := range r.lines {
		switch call := calls[line["id"]]; {
		case line["line"] == "call":
			calls[line["id"]] = line
		case line["answer"] == "got" && call["key"] == r.prefix+"0":
			reads = append(reads, at)
		case line["answer"] == "acquired":
			grants = append(grants, at)
		case line["answer"] == "done" && call["require_lock"] != nil:
			guarded = append(guarded, slices.IndexFunc(r.lines, func(other Fields) bool { return other["id"] == line["id"] }))
		case line["line"] == "watch_told" && line["key"] == r.prefix+"guarded":
			changes = append(changes, at)
		}
	}
	// repeatFirst gives the last of some lines the fields of the first.
	repeatFirst := func(positions []int, names ...string) []Fields {
		lines, last := slices.Clone(r.lines), positions[len(positions)-1]
		lines[last] = maps.Clone(lines[last])
		for _, name := range names {
			lines[last][name] = lines[positions[0]][name]
		}
		return lines
	}
	for rule, lines := range map[string][]Fields{
		"real-time-order":   repeatFirst(reads, "value", "revision"),
		"lock-token-unique": repeatFirst(grants, "fencing_token"),
		"lock-required":     repeatFirst(guarded, "require_lock"),
		"watch-gap":         slices.Delete(slices.Clone(r.lines), changes[0], changes[0]+1),
	} {
		var broken []string
		for _, finding := range r.checkHistory(t, "damaged-"+rule, lines).Findings {
			broken = append(broken, finding.Rule)
		}
		require.Contains(t, broken, rule)
	}
}
