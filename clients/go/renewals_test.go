// The stream of renewals and the bound on calls, against nodes that follow a script.

package quorate

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	lockv1 "quorate.example/client/pb/lock/v1"
	sessionv1 "quorate.example/client/pb/session/v1"
	"quorate.example/client/quoratetest"
)

// grantAll grants each lock and session for an hour, and confirms each renewal.
func grantAll(call fakeCall) error {
	hour := durationpb.New(time.Hour)
	switch call.method {
	case "OpenSession":
		return call.SendMsg(&sessionv1.OpenSessionResponse{SessionId: 5, Ttl: hour})
	case "Acquire":
		return call.SendMsg(&lockv1.AcquireResponse{FencingToken: 7, Ttl: hour})
	case "KeepAlive":
		for call.RecvMsg(&sessionv1.KeepAliveRequest{}) == nil {
			call.SendMsg(&sessionv1.KeepAliveResponse{Ttl: hour})
		}
		return nil
	}
	return call.SendMsg(&lockv1.ReleaseResponse{})
}

func TestAllLocksAreRenewedOnOneStreamWhileOtherCallsWait(t *testing.T) {
	t.Parallel()
	var streams, puts atomic.Int64
	ctx, answer := testContext(t), make(chan struct{})
	c := connect(t, Options{Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		switch call.method {
		case "KeepAlive":
			streams.Add(1)
		case "Put":
			puts.Add(1)
			<-answer
		}
		return grantAll(call)
	})}})
	session, err := c.Sessions.Open(ctx)
	check(t, err)
	var burst sync.WaitGroup
	for range 2 * callsMax {
		burst.Go(func() {
			if _, err := c.KV.Put(ctx, "k", nil); err != nil {
				t.Error(err)
			}
		})
	}
	quoratetest.Eventually(t, "the calls fill the bound", func() bool { return puts.Load() >= callsMax })
	// A lock in a session is renewed before it is returned.
	for number := range 50 {
		mustAcquire(t, c, fmt.Sprint(number), InSession(session))
	}
	inFlight := puts.Load()
	close(answer)
	burst.Wait()
	wantEqual(t, inFlight, callsMax)
	wantEqual(t, streams.Load(), 1)
}

func TestTheReleaseOfALockInASessionIsRepeatedAfterItsCallerHasGivenUp(t *testing.T) {
	t.Parallel()
	var isBack, isReleased atomic.Bool
	c := connect(t, Options{Timeout: 2 * time.Second, Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		if call.method == "Release" && !isBack.Load() {
			return refusal(ReasonNoQuorum)
		} else if call.method == "Release" {
			isReleased.Store(true)
		}
		return grantAll(call)
	})}})
	session, err := c.Sessions.Open(testContext(t))
	check(t, err)
	wantEqual(t, mustAcquire(t, c, "l", InSession(session)).Release(t.Context()) != nil, true)
	isBack.Store(true)
	quoratetest.Eventually(t, "the lock is released", isReleased.Load)
}
