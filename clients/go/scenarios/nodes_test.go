// A killed, a frozen and a cut-off node.
// The node is the leader, and also serves all streams and waiting calls of the client.

package scenarios

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	quorate "quorate.example/client"
	"quorate.example/client/quoratetest"
)

func TestAClientOutlivesAKilledNode(t *testing.T) { outlive(t, (*quoratetest.Cluster).Kill) }

func TestAClientOutlivesAFrozenNode(t *testing.T) { outlive(t, (*quoratetest.Cluster).Freeze) }

func TestAClientOutlivesACutOffNode(t *testing.T) { outlive(t, (*quoratetest.Cluster).Isolate) }

func outlive(t *testing.T, inject func(*quoratetest.Cluster, *quoratetest.Node)) {
	t.Parallel()
	ctx, cluster := t.Context(), quoratetest.Start(t)
	victim := cluster.Leader()
	// The client reaches only the victim at first, so that everything begins there.
	endpoints := []string{victim.Address}
	var others []*proxy
	for _, node := range cluster.Nodes() {
		if node != victim {
			other := startProxy(t, node.Address, true)
			others, endpoints = append(others, other), append(endpoints, other.address)
		}
	}
	client := connectTo(t, endpoints...)
	w := startWorkload(t, client)
	waiter := make(chan error, 1)
	go func() { waiter <- errorOf(client.Locks.Acquire(ctx, "lock")) }()
	quoratetest.Eventually(t, "the waiter is in the queue", func() bool {
		return describeLock(t, client, "lock").GetWaiterCount() == 1
	})
	w.step(t)

	for _, other := range others {
		other.refuses.Store(false)
	}
	inject(cluster, victim)
	w.step(t)
	w.step(t)

	// A rival waits for a whole TTL, so only renewals at other nodes can have kept the lock.
	wantError(t, errorOf(client.Locks.Acquire(ctx, "lock", quorate.Wait(ttl))), quorate.ReasonLockHeld)
	wantError(t, context.Cause(w.lock.Context()), nil)
	w.step(t)

	// The returning node causes no repetition either.
	cluster.Heal()
	w.step(t)
	wantEqual(t, "the number of waiters that have ended", len(waiter), 0)
	wantError(t, w.lock.Release(ctx), nil)
	wantError(t, receive(t, waiter), nil)
}

// A workload writes under a lock, and follows its writes with a watch, a subscription and a consumer.
type workload struct {
	client   *quorate.Client
	lock     *quorate.Lock
	changes  feed[quorate.Change]
	events   feed[quorate.RecordedEvent]
	handled  sync.Map   // The types of the events that the consumer has handled.
	consumer chan error // Has the consumer's result once it has ended.
	steps    uint64
}

func startWorkload(t *testing.T, client *quorate.Client) *workload {
	ctx := t.Context()
	w := &workload{client: client, consumer: make(chan error, 1)}
	w.changes = follow(t, client.KV.Watch(ctx, "key", quorate.FromRevision(1)))
	w.events = follow(t, client.Events.Subscribe(ctx, "stream"))
	// A fetch that is lost with the node delays its event by this timeout.
	wantError(t, client.Groups.Create(ctx, "group", quorate.GroupOptions{Stream: "stream", AckTimeout: 5 * time.Second}), nil)
	go func() {
		w.consumer <- client.Groups.Consume(ctx, "group", func(_ context.Context, delivery quorate.Delivery) error {
			w.handled.Store(delivery.Type, true)
			return nil
		})
	}()
	w.lock = must(client.Locks.Acquire(ctx, "lock", quorate.TTL(ttl)))(t)
	return w
}

// step makes a put and an append. Each must take effect once, and be the next item of its stream.
func (w *workload) step(t *testing.T) {
	t.Helper()
	w.steps++
	text, fence := fmt.Sprint("Step", w.steps), quorate.RequireLock(w.lock)
	must(w.client.KV.Put(w.lock.Context(), "key", []byte(text), fence))(t)
	must(w.client.Events.Append(w.lock.Context(), "stream", oneEvent(text), fence))(t)

	change, event := w.changes.next(t), w.events.next(t)
	wantEqual(t, "the next value", string(change.Value), text)
	wantEqual(t, "the key's version", change.Version, w.steps)
	wantEqual(t, "the next event", event.Type, text)
	wantEqual(t, "the stream's version", event.Version, w.steps)
	quoratetest.Eventually(t, "the consumer has handled "+text, func() bool {
		if len(w.consumer) > 0 {
			t.Fatalf("the consumer has ended: %v", <-w.consumer)
		}
		_, isHandled := w.handled.Load(text)
		return isHandled
	})
}

func TestAConsumerThatBeginsAtAFrozenLeaderContinuesAtAnotherNode(t *testing.T) {
	t.Parallel()
	ctx, cluster := t.Context(), quoratetest.Start(t)
	admin := connectTo(t, cluster.Endpoints()...)
	wantError(t, admin.Groups.Create(ctx, "group", quorate.GroupOptions{Stream: "stream"}), nil)
	// The first fetch uses up this timeout. The append tells the client which node leads.
	client := connect(t, quorate.Options{Endpoints: cluster.Endpoints(), Timeout: 10 * time.Second})
	must(client.Events.Append(ctx, "stream", oneEvent("First")))(t)
	cluster.Freeze(cluster.Leader())

	handled := make(chan error, 1)
	ended := make(chan error, 1)
	go func() {
		ended <- client.Groups.Consume(ctx, "group", func(context.Context, quorate.Delivery) error {
			handled <- nil
			return nil
		})
	}()
	select {
	case <-handled:
	case err := <-ended:
		t.Fatalf("the consumer has ended with %v", err)
	case <-time.After(limit):
		t.Fatal("the consumer has handled no event")
	}
}

func TestAWaiterOutlastsAnOutageThatBeginsInItsFirstSecond(t *testing.T) {
	t.Parallel()
	ctx, cluster := t.Context(), quoratetest.Start(t, quoratetest.WithNodes(1))
	holder := connectTo(t, cluster.Endpoints()...)
	lock := must(holder.Locks.Acquire(ctx, "lock", quorate.TTL(2*time.Minute)))(t)
	const timeout = 2 * time.Second
	client := connect(t, quorate.Options{Endpoints: cluster.Endpoints(), Timeout: timeout})
	waiter := make(chan error, 1)
	go func() { waiter <- errorOf(client.Locks.Acquire(ctx, "lock")) }()
	quoratetest.Eventually(t, "the waiter is in the queue", func() bool {
		return describeLock(t, holder, "lock").GetWaiterCount() == 1
	})
	cluster.Kill(cluster.Nodes()[0])
	select {
	case err := <-waiter:
		t.Fatalf("the waiter has ended with %v", err)
	case <-time.After(3 * timeout):
	}
	cluster.Heal()
	wantError(t, lock.Release(ctx), nil)
	wantError(t, receive(t, waiter), nil)
}
