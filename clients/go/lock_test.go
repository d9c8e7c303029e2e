package quorate

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	lockv1 "quorate.example/client/pb/lock/v1"
	"quorate.example/client/quoratetest"
)

// No lock with this TTL expires during a test.
var longTTL = TTL(time.Hour)

func mustAcquire(t *testing.T, c *Client, name string, options ...LockOption) *Lock {
	t.Helper()
	lock, err := c.Locks.Acquire(testContext(t), name, options...)
	check(t, err)
	return lock
}

func awaitWaiters(t *testing.T, c *Client, name string, count uint64) {
	t.Helper()
	quoratetest.Eventually(t, "the queue's length", func() bool {
		state, err := Call[*lockv1.DescribeResponse](t.Context(), c, &lockv1.DescribeRequest{Name: name})
		return err == nil && state.GetLock().GetWaiterCount() == count
	})
}

func TestALockExcludesOthersAndFencesWrites(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	acquiring, cancel := context.WithCancel(ctx)
	first, err := c.Locks.Acquire(acquiring, name, longTTL)
	cancel()
	check(t, err)
	check(t, first.Context().Err())
	_, err = c.Locks.Acquire(ctx, name, Wait(0))
	wantError(t, err, ReasonLockHeld)
	mustPut(t, c, name, "1", RequireLock(first))

	var second *Lock
	granted := make(chan error, 1)
	go func() {
		var err error
		second, err = c.Locks.Acquire(ctx, name, longTTL)
		granted <- err
	}()
	awaitWaiters(t, c, name, 1)
	check(t, first.Release(first.Context()))
	check(t, first.Release(ctx))
	wantEqual(t, context.Cause(first.Context()), context.Canceled)
	check(t, <-granted)
	wantEqual(t, second.Token() > first.Token(), true)
	_, err = c.KV.Put(ctx, name, nil, RequireLock(first))
	wantError(t, err, ErrLost)
	_, err = c.KV.Delete(ctx, name, RequireLock(first))
	wantError(t, err, ReasonWrongFencingToken)

	_, err = Call[*lockv1.BreakResponse](ctx, c, &lockv1.BreakRequest{Name: name, Reason: "test"})
	check(t, err)
	wantError(t, second.Release(ctx), ErrLost)
}

func TestASemaphoreGrantsItsPermits(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	mustAcquire(t, c, name, Permits(2), longTTL)
	mustAcquire(t, c, name, Permits(2), longTTL)
	_, err := c.Locks.Acquire(ctx, name, Permits(2), Wait(0))
	wantError(t, err, ReasonLockHeld)
}

func TestClosingAClientReleasesItsLocksAndEndsItsWaits(t *testing.T) {
	ctx, c := setup(t)
	name, closing := unique(t), connect(t, Options{Endpoints: sharedCluster.Endpoints()})
	lock := mustAcquire(t, closing, name, longTTL)
	ended := make(chan error, 1)
	go func() {
		_, err := closing.Locks.Acquire(ctx, name, longTTL)
		ended <- err
	}()
	awaitWaiters(t, c, name, 1)
	closing.Close()
	wantError(t, <-ended, ErrClosed)
	wantError(t, context.Cause(lock.Context()), ErrLost)
	mustAcquire(t, c, name, longTTL)
}

func TestAWaiterAndAWatchLeaveAFrozenNode(t *testing.T) {
	t.Parallel()
	cluster := quoratetest.Start(t)
	frozen := cluster.Nodes()[0]
	ctx, other := testContext(t), connect(t, Options{Endpoints: cluster.Endpoints()[1:]})
	c := connect(t, Options{Endpoints: []string{frozen.Address}})
	held, start := mustAcquire(t, other, "l", longTTL), mustPut(t, other, "k", "1")
	next := pull(t, c.KV.Watch(ctx, "k", FromRevision(start)))
	wantEqual(t, string(next().Value), "1")
	granted := make(chan error, 1)
	go func() {
		_, err := c.Locks.Acquire(ctx, "l", longTTL)
		granted <- err
	}()
	awaitWaiters(t, other, "l", 1)
	cluster.Freeze(frozen)
	// The client learns of the other nodes only now, so both calls began at the frozen one.
	for _, endpoint := range cluster.Endpoints() {
		check(t, c.nodes.add(endpoint))
	}
	mustPut(t, other, "k", "2")
	wantEqual(t, string(next().Value), "2")
	check(t, held.Release(ctx))
	check(t, <-granted)
}

func TestAGrantThatCrossesACancellationIsReleased(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(testContext(t))
	var requested, withdrawn atomic.Value
	c := connect(t, Options{Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		if call.method == "Release" {
			var request lockv1.ReleaseRequest
			call.RecvMsg(&request)
			withdrawn.Store(request.AcquireRequestId)
			return call.SendMsg(&lockv1.ReleaseResponse{})
		}
		var request lockv1.AcquireRequest
		call.RecvMsg(&request)
		requested.Store(request.RequestId)
		cancel()
		<-call.Context().Done()
		return call.SendMsg(&lockv1.AcquireResponse{FencingToken: 7, Ttl: durationpb.New(time.Hour)})
	})}})
	_, err := c.Locks.Acquire(ctx, "l")
	wantError(t, err, context.Canceled)
	c.Close()
	wantEqual(t, withdrawn.Load(), requested.Load())
}

func TestAWaiterReturnsToItsPlaceWithANewJWT(t *testing.T) {
	t.Parallel()
	var token, id atomic.Value
	token.Store("a.b.old")
	endpoint := fakeNode(t, func(call fakeCall) error {
		var request lockv1.AcquireRequest
		if call.method == "Release" || call.RecvMsg(&request) != nil {
			return call.SendMsg(&lockv1.ReleaseResponse{})
		}
		if id.CompareAndSwap(nil, request.RequestId) {
			token.Store("a.b.new")
			return status.Error(codes.Unauthenticated, "expired")
		}
		if id.Load() != request.RequestId || !request.KeepPlace || metadata.ValueFromIncomingContext(call.Context(), "authorization")[0] != "Bearer a.b.new" {
			return refusal(ReasonLockHeld)
		}
		return call.SendMsg(&lockv1.AcquireResponse{FencingToken: 7, Ttl: durationpb.New(time.Hour)})
	})
	c := connect(t, Options{Endpoints: []string{endpoint}, TokenFunc: func() (string, error) { return token.Load().(string), nil }})
	wantEqual(t, mustAcquire(t, c, "l").Token(), 7)
}

func TestKeysEndWithTheirSession(t *testing.T) {
	ctx, c := setup(t)
	key := unique(t)
	session, err := c.Sessions.Open(ctx, longTTL)
	check(t, err)
	mustPut(t, c, key, "", InSession(session))
	ttl, err := session.lease.renew(ctx, time.Hour)
	check(t, err)
	wantEqual(t, ttl, time.Hour)
	check(t, session.Close(ctx))
	_, err = c.KV.Get(ctx, key)
	wantError(t, err, ReasonKeyNotFound)
	_, err = session.lease.renew(ctx, time.Hour)
	wantError(t, err, ReasonSessionNotFound)
}

func TestObserversFollowAnElection(t *testing.T) {
	ctx, c := setup(t)
	name := unique(t)
	next := pull(t, c.Elections.Observe(ctx, name))
	wantEqual(t, next(), Leader{})
	leadership, err := c.Elections.Campaign(ctx, name, "a:1", Owner("me"), longTTL)
	check(t, err)
	wantEqual(t, next(), Leader{"a:1", leadership.Token(), "me"})
	mustPut(t, c, name, "", RequireLock(leadership))
	_, err = leadership.lock.lease.renew(ctx, time.Hour)
	check(t, err)
	check(t, leadership.Proclaim(ctx, "a:2"))
	leader, err := c.Elections.Leader(ctx, name)
	check(t, err)
	wantEqual(t, leader.Value, "a:2")
	wantEqual(t, next(), leader)
	check(t, leadership.Resign(ctx))
	wantEqual(t, next(), Leader{})
	wantError(t, leadership.Proclaim(ctx, "a:3"), ErrLost)
}

// The tests below run on the simulated clock of synctest, which also fails if a goroutine is left.

const simulatedTTL = 100 * time.Second

// holdSimulated returns a lease whose acquisition takes this long.
func holdSimulated(t *testing.T, wait time.Duration, renew func(context.Context) error) *lease {
	c := &Client{connection: &connection{closing: t.Context(), timeout: time.Hour, reconnectTimeout: forever}}
	l, err := hold(t.Context(), c, grant{
		label:   "the lock",
		request: &lockv1.AcquireRequest{},
		acquire: func(context.Context) (time.Duration, error) {
			time.Sleep(wait)
			return simulatedTTL, nil
		},
		renew:   func(ctx context.Context, _ time.Duration) (time.Duration, error) { return simulatedTTL, renew(ctx) },
		release: func(context.Context) error { return nil },
	})
	check(t, err)
	t.Cleanup(func() {
		l.close(context.Background())
		c.tasks.Wait()
	})
	return l
}

func TestALeaseCountsFromTheSendingOfItsLastRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var confirmed time.Time
		renewals := 0
		l := holdSimulated(t, 0, func(context.Context) error {
			// One renewal fails early, and all fail after the tenth.
			if renewals++; renewals == 2 || renewals > 10 {
				return unavailable("no quorum")
			}
			confirmed = time.Now()
			time.Sleep(10 * time.Second)
			return nil
		})
		work, cancel := context.WithCancel(l.context())
		defer cancel()
		<-work.Done()
		wantEqual(t, time.Since(confirmed), 95*time.Second)
		wantEqual(t, renewals > 10, true)
		wantError(t, context.Cause(work), ErrLost)
		wantError(t, l.close(t.Context()), ErrLost)
	})
}

func TestALeaseIsLostAtTheFirstRefusedRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		l := holdSimulated(t, 0, func(context.Context) error { return fromRPC(refusal(ReasonWrongFencingToken), true) })
		<-l.context().Done()
		wantEqual(t, time.Since(began) <= simulatedTTL/3, true)
		wantError(t, context.Cause(l.context()), ErrLost)
	})
}

func TestAGrantAfterALongWaitIsConfirmedOrRequestedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, renewals := time.Now(), 0
		l := holdSimulated(t, time.Hour, func(context.Context) error {
			if renewals++; renewals == 1 {
				return fromRPC(refusal(ReasonWrongFencingToken), true)
			}
			return nil
		})
		wantEqual(t, time.Since(began), 2*time.Hour)
		wantEqual(t, l.remaining(), 95*time.Second)
	})
}

func TestAnExpiredLeaseIsLostEvenIfNoTimerHasRun(t *testing.T) {
	expired := func() *lease {
		l := &lease{validUntil: time.Now().Add(-time.Second)}
		l.ctx, l.cancel = context.WithCancelCause(t.Context())
		return l
	}
	wantError(t, expired().context().Err(), context.Canceled)
	l := expired()
	l.renewed(time.Now(), time.Hour, nil)
	wantEqual(t, errors.Is(context.Cause(l.ctx), ErrLost), true)
}
