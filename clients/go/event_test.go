package quorate

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"net"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"quorate.example/client/quoratetest"
)

// setupAlone is like setup, with a node that the test may restart or restore.
func setupAlone(t *testing.T) (context.Context, *Client, *quoratetest.Cluster) {
	t.Parallel()
	cluster := quoratetest.Start(t, quoratetest.WithNodes(1))
	return testContext(t), connect(t, Options{Endpoints: cluster.Endpoints()}), cluster
}

// appendTypes appends one event of each type.
func appendTypes(t *testing.T, c *Client, stream string, types ...string) Appended {
	t.Helper()
	var events []Event
	for _, eventType := range types {
		events = append(events, Event{Type: eventType})
	}
	appended, err := c.Events.Append(t.Context(), stream, events)
	check(t, err)
	return appended
}

// drain returns the items of a stream up to its end or error.
func drain[T any](items iter.Seq2[T, error]) (all []T, err error) {
	for item, err := range items {
		if err != nil {
			return all, err
		}
		all = append(all, item)
	}
	return all, nil
}

func drainError[T any](items iter.Seq2[T, error]) error {
	_, err := drain(items)
	return err
}

func versionsOf(t *testing.T, events iter.Seq2[RecordedEvent, error]) string {
	t.Helper()
	var versions []uint64
	for event, err := range events {
		check(t, err)
		if versions = append(versions, event.Version); len(versions) > 100 {
			break
		}
	}
	return fmt.Sprint(versions)
}

func TestAnEventKeepsItsFieldsAndItsIDPreventsARepetition(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	event, err := JSONEvent("Placed", map[string]int{"n": 7})
	check(t, err)
	event.ID, event.Key, event.Tags, event.Metadata = "order 7", []byte{}, []string{"red"}, map[string]string{"a": "b"}
	event.Headers, event.Time, event.Stream = []Header{{"h", nil}, {"h", []byte{0}}}, time.Unix(1e9, 0).UTC(), name
	for _, isDuplicate := range []bool{false, true} {
		appended, err := c.Events.Append(ctx, name, []Event{event})
		check(t, err)
		wantEqual(t, appended.Duplicate, isDuplicate)
	}
	events, err := drain(c.Events.Read(ctx, name))
	check(t, err)
	if event.ID = asUUID(event.ID); len(events) != 1 || !reflect.DeepEqual(events[0].Event, event) {
		t.Fatalf("got %+v, want %+v", events, event)
	}
	var data struct{ N int }
	check(t, events[0].Decode(&data))
	wantEqual(t, data.N, 7)
}

func TestAnAppendIsRefusedUnlessItsConditionsHold(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	try := func(options ...AppendOption) error {
		_, err := c.Events.Append(ctx, name, []Event{{Type: "T", Tags: []string{name}}}, options...)
		return err
	}
	lock := mustAcquire(t, c, name, TTL(time.Hour))
	wantError(t, try(ExpectStream()), ReasonWrongExpectedVersion)
	for range 2 {
		check(t, try(RequestID(name), ExpectVersion(0), RequireLock(lock)))
	}
	wantError(t, try(ExpectVersion(0)), ReasonWrongExpectedVersion)
	wantError(t, try(ExpectNoMatch(0, Filter{Tags: []string{name}})), ReasonEventMatches)
	check(t, try(ExpectVersion(1)))
	check(t, lock.Release(ctx))
	wantError(t, try(RequireLock(lock), RequestID("")), ErrLost)
	wantEqual(t, versionsOf(t, c.Events.Read(ctx, name)), "[1 2]")
}

func TestReadsAndSubscriptionsSelectEventsAndNoticeATrim(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	wantError(t, drainError(c.Events.Read(ctx, name)), ReasonStreamNotFound)
	first := appendTypes(t, c, name, "A", "B", "A", "B").FirstPosition
	wantEqual(t, versionsOf(t, c.Events.Read(ctx, name, From(2), MaxEvents(2))), "[2 3]")
	wantEqual(t, versionsOf(t, c.Events.Read(ctx, name, Backwards(), Filter{Types: []string{"A"}})), "[3 1]")
	wantEqual(t, versionsOf(t, c.Events.Read(ctx, "", From(first+2), Filter{StreamPrefix: name})), "[3 4]")
	wantEqual(t, versionsOf(t, c.Events.Read(ctx, name, FromTime(time.Now().Add(time.Hour)))), "[]")
	one, all := c.Events.Subscribe(ctx, name, FromEnd()), c.Events.Subscribe(ctx, "", FromEnd(), Filter{StreamPrefix: name})
	appendTypes(t, c, name, "C")
	wantEqual(t, pull(t, one)().Version, 5)
	wantEqual(t, pull(t, all)().Version, 5)
	check(t, c.Events.Trim(ctx, name, 3))
	wantError(t, drainError(c.Events.Read(ctx, name, From(2))), ReasonTrimmed)
	wantError(t, drainError(c.Events.Subscribe(ctx, name, From(2))), ReasonTrimmed)
}

// cuttingProxy forwards to a node, and cuts each connection after so many bytes of responses.
func cuttingProxy(t *testing.T, target string, limit int64) (address string, connections *atomic.Int64) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { listener.Close() })
	connections = new(atomic.Int64)
	forward := func(client net.Conn) {
		defer client.Close()
		node, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		go func() {
			defer node.Close()
			io.Copy(node, client)
			io.Copy(io.Discard, client)
		}()
		if _, err := io.CopyN(client, node, limit); err == nil {
			// A reset could discard what the client has not read yet.
			client.(*net.TCPConn).CloseWrite()
			io.Copy(io.Discard, client)
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			connections.Add(1)
			go forward(client)
		}
	}()
	return listener.Addr().String(), connections
}

func TestAnInterruptedReadContinuesUnlessARestoreHasLostItsEvents(t *testing.T) {
	ctx, c, cluster := setupAlone(t)
	large := Event{Type: "T", Data: bytes.Repeat([]byte("x"), 500_000)}
	appendLarge := func(count int) {
		for range count {
			_, err := c.Events.Append(ctx, "s", []Event{large})
			check(t, err)
		}
	}
	appendLarge(6)
	backup := cluster.Backup()
	appendLarge(1)
	read := func(options ...ReadOption) (iter.Seq2[RecordedEvent, error], *atomic.Int64) {
		address, connections := cuttingProxy(t, cluster.Endpoints()[0], 2_200_000)
		return connect(t, Options{Endpoints: []string{address}}).Events.Read(ctx, "s", options...), connections
	}
	for want, option := range map[string]ReadOption{"[1 2 3 4 5 6]": MaxEvents(6), "[7 6 5 4 3 2 1]": Backwards()} {
		events, connections := read(option)
		wantEqual(t, versionsOf(t, events), want)
		wantEqual(t, connections.Load() > 1, true)
	}
	events, _ := read(Backwards())
	var last error
	for event, err := range events {
		if last = err; event.Version == 7 {
			cluster.Restore(backup)
		}
	}
	wantError(t, last, ReasonWrongIdentity)
}

func TestASubscriptionResumesAfterARestartAndEndsAfterARestore(t *testing.T) {
	ctx, c, cluster := setupAlone(t)
	appendTypes(t, c, "other", "X")
	appendTypes(t, c, "s", "A")
	backup := cluster.Backup()
	var subscriptions []func() (RecordedEvent, error, bool)
	for _, name := range []string{"s", ""} {
		next, stop := iter.Pull2(c.Events.Subscribe(ctx, name, FromTime(time.Unix(1, 0)), Filter{Types: []string{"A", "B", "C"}}))
		defer stop()
		subscriptions = append(subscriptions, next)
	}
	expect := func(eventType string, failure error) {
		t.Helper()
		for _, next := range subscriptions {
			event, err, _ := next()
			wantError(t, err, failure)
			wantEqual(t, event.Type, eventType)
		}
	}
	expect("A", nil)
	cluster.Restart(cluster.Nodes()[0])
	appendTypes(t, c, "s", "B", "X", "C")
	expect("B", nil)
	expect("C", nil)
	cluster.Restore(backup)
	appendTypes(t, c, "s", "A", "A", "A", "A")
	expect("", ReasonWrongIdentity)

	// A subscription also ends if the backup has all that it has seen.
	next, stop := iter.Pull2(c.Events.Subscribe(ctx, "other"))
	defer stop()
	subscriptions = append(subscriptions[:0], next)
	expect("X", nil)
	cluster.Restore(cluster.Backup())
	appendTypes(t, c, "other", "Y")
	expect("", ReasonWrongIdentity)
}

func TestALoopGetsNoItemAfterItsContextHasEnded(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	appendTypes(t, c, name, "a", "b", "c")
	written, err := c.KV.Txn(ctx, Txn{Then: []Op{OpPut(name+"a", nil), OpPut(name+"b", nil)}})
	check(t, err)
	wantOneItem(ctx, t, func(ctx context.Context) iter.Seq2[RecordedEvent, error] { return c.Events.Subscribe(ctx, name) })
	wantOneItem(ctx, t, func(ctx context.Context) iter.Seq2[Entry, error] { return c.KV.Scan(ctx, name, 0) })
	wantOneItem(ctx, t, func(ctx context.Context) iter.Seq2[Change, error] {
		return c.KV.WatchPrefix(ctx, name, FromRevision(written.Revision))
	})
}

// wantOneItem ends a loop's context at its first item, and expects only the error after that.
func wantOneItem[T any](ctx context.Context, t *testing.T, open func(context.Context) iter.Seq2[T, error]) {
	t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var errs []error
	for _, err := range open(ctx) {
		errs = append(errs, err)
		cancel()
	}
	wantEqual(t, fmt.Sprint(errs), "[<nil> context canceled]")
}
