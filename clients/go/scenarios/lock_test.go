// A lost lock: an operator breaks it, or the responses to its renewals are lost.

package scenarios

import (
	"strings"
	"testing"
	"time"

	quorate "quorate.example/client"
	lockv1 "quorate.example/client/pb/lock/v1"
	"quorate.example/client/quoratetest"
)

// lapse is in the cause of a lock that has reached its local deadline.
const lapse = "not renewed in time"

func TestABrokenLockEndsItsContextAndFencesItsWrites(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	client := connectTo(t, quoratetest.Start(t, quoratetest.WithNodes(1)).Endpoints()...)
	lock := must(client.Locks.Acquire(ctx, "lock", quorate.TTL(ttl)))(t)
	must(quorate.Call[*lockv1.BreakResponse](ctx, client, &lockv1.BreakRequest{Name: "lock", Reason: "test"}))(t)
	next := must(client.Locks.Acquire(ctx, "lock", quorate.TTL(time.Hour)))(t)
	if next.Token() <= lock.Token() {
		t.Errorf("the next token is %d, want more than %d", next.Token(), lock.Token())
	}

	_, err := client.Events.Append(ctx, "stream", oneEvent("Late"), quorate.RequireLock(lock))
	wantError(t, err, quorate.ReasonWrongFencingToken)
	wantError(t, errorOf(client.KV.Put(ctx, "key", nil, quorate.RequireLock(lock))), quorate.ErrLost)
	if cause := lossOf(t, lock); strings.Contains(cause.Error(), lapse) {
		t.Errorf("the cause is %q, want the refusal of a renewal", cause)
	}
	wantError(t, lock.Release(ctx), quorate.ErrLost)
	must(client.Events.Append(ctx, "stream", oneEvent("Next"), quorate.RequireLock(next)))(t)
}

func TestAHolderWithoutResponsesLosesItsLockByTheLocalDeadline(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	_, far, link := behindProxy(t)
	lock := must(far.Locks.Acquire(ctx, "lock", quorate.TTL(4*time.Second)))(t)
	link.drops.Store(true)
	if cause := lossOf(t, lock); !strings.Contains(cause.Error(), lapse) {
		t.Errorf("the cause is %q, want the local deadline", cause)
	}
	// The node has received renewals, so it may still consider the lock held. The loss is final nevertheless.
	link.reset()
	wantError(t, lock.Release(ctx), quorate.ErrLost)
}
