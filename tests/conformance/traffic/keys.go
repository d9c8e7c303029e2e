package traffic

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const sharedKeys, lockTTL = 4, 2 * time.Second

// operation is a call on a key. An empty `expected` means that the key is absent.
type operation struct{ call, key, value, expected string }

// useKeys returns the step of a client that gets, puts, swaps and deletes the keys that both listeners share.
func (r *round) useKeys(node int, send func(int, operation) (Response, error)) func() error {
	client, seen := r.newID(), map[string]string{}
	return func() error {
		op := operation{
			call: []string{"get", "get", "get", "put", "put", "cas", "cas", "delete"}[rand.IntN(8)],
			key:  fmt.Sprint(r.prefix, rand.IntN(sharedKeys)), value: fmt.Sprint(r.newID()),
		}
		call := Fields{"call": op.call, "key": op.key}
		if op.call == "cas" {
			// It expects a value that is likely to be current.
			op.expected = seen[op.key]
			call["expected"] = orNull(op.expected)
		}
		if op.call == "cas" || op.call == "put" {
			call["value"] = op.value
		}
		return r.call(client, node, call, func() (Fields, error) {
			got, err := send(node, op)
			answer := Fields{"revision": got.Revision}
			switch op.call {
			case "get":
				answer["answer"], answer["value"], seen[op.key] = "got", nil, ""
				for _, kv := range got.Kvs {
					answer["value"], seen[op.key] = Fields{"value": string(kv.Value), "mod_revision": kv.ModRevision}, string(kv.Value)
				}
			case "put":
				answer["answer"], seen[op.key] = "done", op.value
			case "cas":
				answer["answer"], answer["swapped"] = "swapped", got.Succeeded
			case "delete":
				answer["answer"], answer["existed"], seen[op.key] = "deleted", got.Deleted > 0, ""
			}
			return answer, err
		})
	}
}

func (s *Traffic) sendNative(node int, op operation) (Response, error) {
	key := []byte(op.key)
	put := Fields{"key": key, "value": []byte(op.value)}
	switch op.call {
	case "get":
		return timed(func(ctx context.Context) (Response, error) {
			return s.native[node].call(ctx, KVService, "Range", Fields{"key": key})
		})
	case "put":
		return s.write(node, KVService, "Put", put)
	case "delete":
		return s.write(node, KVService, "DeleteRange", Fields{"key": key})
	}
	compare := Fields{"key": key, "operator": "OPERATOR_EQUAL", "value": []byte(op.expected)}
	if op.expected == "" {
		compare = Fields{"key": key, "operator": "OPERATOR_EQUAL", "version": 0}
	}
	return s.write(node, KVService, "Txn", Fields{"compare": []Fields{compare}, "success": []Fields{{"put": put}}})
}

func (s *Traffic) sendEtcd(node int, op operation) (result Response, err error) {
	request := clientv3.OpPut(op.key, op.value)
	switch op.call {
	case "get":
		request = clientv3.OpGet(op.key)
	case "delete":
		request = clientv3.OpDelete(op.key)
	case "cas":
		compare := clientv3.Compare(clientv3.Value(op.key), "=", op.expected)
		if op.expected == "" {
			compare = clientv3.Compare(clientv3.Version(op.key), "=", 0)
		}
		request = clientv3.OpTxn([]clientv3.Cmp{compare}, []clientv3.Op{request}, nil)
	}
	got, err := timed(func(ctx context.Context) (clientv3.OpResponse, error) { return s.etcd[node].Do(ctx, request) })
	switch {
	case err != nil:
	case op.call == "get":
		result.Revision = got.Get().Header.Revision
		for _, kv := range got.Get().Kvs {
			result.Kvs = append(result.Kvs, keyValue{kv.Key, kv.Value, kv.ModRevision})
		}
	case op.call == "put":
		result.Revision = got.Put().Header.Revision
	case op.call == "delete":
		result.Revision, result.Deleted = got.Del().Header.Revision, got.Del().Deleted
	default:
		result.Revision, result.Succeeded = got.Txn().Header.Revision, got.Txn().Succeeded
	}
	return result, err
}

// useLock returns the step of a client that acquires the round's lock, writes with its token, and releases it.
// Sometimes it stalls until the lock has expired, or writes after the release.
func (r *round) useLock(node int) func() error {
	client, lock := r.newID(), fmt.Sprint("round-", r.number)
	return func() error {
		var token int64
		owner, wait := fmt.Sprint("client ", client), callTimeout/2
		call := Fields{"call": "acquire", "lock": lock, "owner": owner, "ttl_ms": lockTTL.Milliseconds(), "wait_ms": wait.Milliseconds()}
		err := r.call(client, node, call, func() (Fields, error) {
			got, err := r.write(node, LockService, "Acquire", Fields{"name": lock, "owner": owner, "ttl": lockTTL.String(), "wait": wait.String()})
			token = got.FencingToken
			return Fields{"answer": "acquired", "fencing_token": token, "session": got.SessionID}, err
		})
		if token == 0 {
			return err
		}
		put := func() error {
			key, value := r.prefix+"guarded", fmt.Sprint(r.newID())
			return r.call(client, node, Fields{"call": "put", "key": key, "value": value, "require_lock": []any{lock, token}}, func() (Fields, error) {
				got, err := r.write(node, KVService, "Put", Fields{
					"key": []byte(key), "value": []byte(value), "require_lock": Fields{"name": lock, "fencing_token": token},
				})
				return Fields{"answer": "done", "revision": got.Revision}, err
			})
		}
		if rand.IntN(40) == 0 {
			r.clients.sleep(lockTTL * 3 / 2)
		}
		if err := put(); err != nil {
			return err
		}
		err = r.call(client, node, Fields{"call": "release", "lock": lock, "fencing_token": token}, func() (Fields, error) {
			got, err := r.write(node, LockService, "Release", Fields{"name": lock, "fencing_token": token})
			return Fields{"answer": "done", "revision": got.Revision}, err
		})
		if err == nil && rand.IntN(10) == 0 && put() == nil {
			r.t.Errorf("a write with the released token %d of %s succeeded", token, lock)
		}
		return err
	}
}

// watchNative follows the round's keys at one node, and begins again after the last change whenever the stream breaks.
func (r *round) watchNative(node int, w *watch) {
	for ctx := r.watchers.ctx; r.watchers.sleep(200 * time.Millisecond); {
		receive, err := r.native[node].open(ctx, KVService, "Watch", Fields{
			"key": []byte(r.prefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(r.prefix)), "start_revision": w.through.Load() + 1,
		})
		for err == nil {
			var got Response
			got, err = receive()
			for _, event := range got.Events {
				r.delivered(w, event.Kv)
			}
		}
		if !IsTransient(err) {
			r.t.Errorf("the native watch at node %d ended: %v", node+1, err)
			return
		}
	}
}

// watchEtcd relies on etcd's client to begin again.
func (r *round) watchEtcd(node int, w *watch) {
	for got := range r.etcd[node].Watch(r.watchers.ctx, r.prefix, clientv3.WithPrefix(), clientv3.WithRev(w.through.Load()+1)) {
		if got.Err() != nil && r.watchers.ctx.Err() == nil {
			r.t.Errorf("etcd's watch at node %d ended: %v", node+1, got.Err())
		}
		for _, event := range got.Events {
			r.delivered(w, keyValue{event.Kv.Key, event.Kv.Value, event.Kv.ModRevision})
		}
	}
}

// orNull returns a value for a history. No client writes an empty one.
func orNull(value string) any {
	if value == "" {
		return nil
	}
	return value
}
