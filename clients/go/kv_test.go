package quorate

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	kvv1 "quorate.example/client/pb/kv/v1"
	sessionv1 "quorate.example/client/pb/session/v1"
	"quorate.example/client/quoratetest"
)

func mustPut(t *testing.T, c *Client, key, value string, options ...PutOption) uint64 {
	t.Helper()
	revision, err := c.KV.Put(t.Context(), key, []byte(value), options...)
	check(t, err)
	return revision
}

func TestKeysAreWrittenReadAndDeleted(t *testing.T) {
	ctx, c := setup(t)
	key := unique(t)
	created, changed := mustPut(t, c, key, "1"), mustPut(t, c, key, "2")
	entry, err := c.KV.Get(ctx, key)
	check(t, err)
	wantEqual(t, fmt.Sprint(entry), fmt.Sprint(Entry{key, []byte("2"), changed, created, 2}))
	mustPut(t, c, key+"/a", "")
	mustPut(t, c, key+"/b", "")
	count, err := c.KV.DeletePrefix(ctx, key+"/")
	check(t, err)
	wantEqual(t, count, 2)
	for _, want := range []bool{true, false} {
		existed, err := c.KV.Delete(ctx, key)
		check(t, err)
		wantEqual(t, existed, want)
	}
	_, err = c.KV.Get(ctx, key)
	wantError(t, err, ReasonKeyNotFound)
	_, err = c.KV.DeletePrefix(ctx, "")
	wantError(t, err, ReasonInvalidArgument)
}

func TestAKeyIsReadAtAnOldRevision(t *testing.T) {
	ctx, c := setup(t)
	key := unique(t)
	first := mustPut(t, c, key, "1")
	mustPut(t, c, key, "2")
	entry, err := c.KV.GetAt(ctx, key, first)
	check(t, err)
	wantEqual(t, string(entry.Value), "1")
	wantError(t, errorOf(c.KV.GetAt(ctx, key, 1<<60)), ReasonFutureRevision)
}

func TestAKeyExpiresWithItsLastTTLAndLeavesNoLease(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), connect(t, Options{Endpoints: quoratetest.Start(t, quoratetest.WithNodes(1)).Endpoints()})
	lock := mustAcquire(t, c, "lock")
	check(t, lock.Release(ctx))
	wantError(t, errorOf(c.KV.Put(ctx, "k", nil, TTL(0))), ReasonInvalidArgument)
	wantError(t, errorOf(c.KV.Put(ctx, "k", nil, TTL(time.Hour), RequestID("id"))), ReasonInvalidArgument)
	wantError(t, errorOf(c.KV.Put(ctx, "k", nil, TTL(time.Hour), RequireLock(lock))), ErrLost)

	next := pull(t, c.KV.Watch(ctx, "k", FromRevision(mustPut(t, c, "k", "long", TTL(48*time.Hour)))))
	mustPut(t, c, "k", "short", TTL(3*time.Second))
	wantEqual(t, string(next().Value), "long")
	wantEqual(t, string(next().Value), "short")
	wantEqual(t, next().Deleted, true)
	quoratetest.Eventually(t, "no lease is left", func() bool {
		list, err := Call[*sessionv1.ListResponse](ctx, c, &sessionv1.ListRequest{})
		check(t, err)
		return len(list.Sessions) == 0
	})
}

func TestPrefixesEndAfterTheirLastKey(t *testing.T) {
	for prefix, want := range map[string]string{"a/": "a0", "a\xff": "b", "\xff": "\x00", "": "\x00"} {
		_, end := prefixRange(prefix)
		wantEqual(t, string(end), want)
	}
}

func TestARepeatedRequestIDTakesEffectOnce(t *testing.T) {
	ctx, c := setup(t)
	key := unique(t)
	wantEqual(t, mustPut(t, c, key, "1", RequestID(key)), mustPut(t, c, key, "1", RequestID(key)))
	_, err := c.KV.Put(ctx, key, []byte("2"), RequestID(key))
	wantError(t, err, ReasonRequestIDReused)
}

func TestAScanReadsAllPagesAtOneRevision(t *testing.T) {
	ctx, c := setup(t)
	prefix := unique(t)
	// A page ends at about 3 MiB.
	for i := range 5 {
		mustPut(t, c, fmt.Sprint(prefix, i), string(make([]byte, 1<<20)))
	}
	keys := ""
	for entry, err := range c.KV.Scan(ctx, prefix, 0) {
		check(t, err)
		keys += entry.Key[len(prefix):]
		mustPut(t, c, prefix+"9", "")
	}
	wantEqual(t, keys, "01234")
}

func TestAWatchDeliversChangesUntilItsClientIsClosed(t *testing.T) {
	ctx, c := setup(t)
	prefix := unique(t)
	start := mustPut(t, c, prefix+"a", "1")
	next := pull(t, c.KV.WatchPrefix(ctx, prefix, FromRevision(start), WithPrevious()))
	wantEqual(t, string(next().Value), "1")
	_, err := c.KV.Delete(ctx, prefix+"a")
	check(t, err)
	change := next()
	wantEqual(t, change.Deleted, true)
	wantEqual(t, string(change.Previous.Value), "1")

	var last error
	for _, last = range c.KV.Watch(ctx, prefix+"a", FromRevision(start)) {
		c.Close()
	}
	wantError(t, last, ErrClosed)
	_, err = c.KV.Put(ctx, prefix, nil)
	wantError(t, err, ErrClosed)
	wantEqual(t, errors.Is(err, ErrUnknownOutcome), false)
}

func TestAWatchRepeatsNoPartOfALargeRevision(t *testing.T) {
	t.Parallel()
	part := func(revision uint64, fragment bool, keys ...string) *kvv1.WatchResponse {
		response := &kvv1.WatchResponse{Revision: revision, Fragment: fragment}
		for _, key := range keys {
			response.Events = append(response.Events, &kvv1.KvEvent{Kv: &kvv1.KeyValue{Key: []byte(key)}})
		}
		return response
	}
	connections := [][]*kvv1.WatchResponse{
		{part(5, false, "a"), part(5, true, "b", "c")},
		{part(5, true, "b"), part(5, true, "c", "d")},
		{part(6, false, "b", "c", "d", "e")},
		{part(7, false, "f")},
	}
	starts := make(chan uint64, len(connections))
	c := connect(t, Options{Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		var request kvv1.WatchRequest
		if err := call.RecvMsg(&request); err != nil || call.number >= len(connections) {
			return err
		}
		starts <- request.StartRevision
		for _, response := range connections[call.number] {
			call.SendMsg(response)
		}
		return refusal(ReasonDraining)
	})}})
	next := pull(t, c.KV.WatchPrefix(testContext(t), "", FromRevision(5)))
	for _, key := range "abcdef" {
		wantEqual(t, next().Key, string(key))
	}
	wantEqual(t, fmt.Sprint(<-starts, <-starts, <-starts, <-starts), "5 6 6 7")
}

func TestAClientWithTLSAndATokenNoticesARestore(t *testing.T) {
	t.Parallel()
	cluster := quoratetest.Start(t, quoratetest.WithNodes(1), quoratetest.WithTLS(), quoratetest.WithPermissions())
	o := Options{Endpoints: cluster.Endpoints(), TLS: cluster.TLS(), Token: cluster.Token()}
	ctx, c := testContext(t), connect(t, o)
	atVersion := func(ctx context.Context, c *Client, version uint64) error {
		compare := &kvv1.Compare{Key: []byte("k"), Operator: kvv1.Compare_OPERATOR_EQUAL, Target: &kvv1.Compare_Version{Version: version}}
		_, err := Call[*kvv1.TxnResponse](ctx, c, &kvv1.TxnRequest{Compare: []*kvv1.Compare{compare}})
		return err
	}
	mustPut(t, c, "k", "kept")
	backup := cluster.Backup()
	mustPut(t, c, "k", "lost")
	old := c.ClusterID()
	cluster.Restore(backup)

	mustPut(t, c, "k", "new")
	wantError(t, atVersion(ctx, c, 2), ReasonWrongIdentity)
	accepting := c.WithClusterID(c.ClusterID())
	accepting.AcceptRestore()
	check(t, atVersion(ctx, accepting, 2))
	_, err := c.KV.Get(ctx, "k")
	check(t, err)
	check(t, atVersion(ctx, c, 2))
	wantError(t, atVersion(ctx, c.WithClusterID(old), 2), ReasonWrongIdentity)

	o.Token = ""
	_, err = connect(t, o).KV.Get(ctx, "k")
	wantError(t, err, ReasonUnauthenticated)
}
