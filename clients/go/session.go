// Sessions, which bind keys, locks and instances to the life of a process.

package quorate

import (
	"context"
	"sync"
	"time"

	sessionv1 "quorate.example/client/pb/session/v1"
)

// Sessions opens sessions.
type Sessions struct{ c *Client }

// Session is a session that the client renews until it is closed or lost. See [InSession].
type Session struct {
	lease *lease
	id    uint64
	// For the label of each failed request that is being withdrawn, a channel that is closed afterwards.
	withdrawals sync.Map
}

// Open opens a session. It takes [TTL] and [Owner]. ctx limits only this call.
func (ss *Sessions) Open(ctx context.Context, options ...SessionOption) (*Session, error) {
	terms := lockTerms("", options)
	session, request := &Session{}, &sessionv1.OpenSessionRequest{Ttl: terms.Ttl, Owner: terms.Owner}
	g := grant{
		label:   "the session",
		request: request,
		acquire: func(ctx context.Context) (time.Duration, error) {
			opened, err := call[*sessionv1.OpenSessionResponse](ctx, ss.c, request)
			session.id = opened.GetSessionId()
			return opened.GetTtl().AsDuration(), err
		},
		renew: func(ctx context.Context, ttl time.Duration) (time.Duration, error) {
			return ss.c.renewals.renew(ctx, &sessionv1.KeepAliveRequest{SessionId: session.id}, ttl)
		},
		release: func(ctx context.Context) error {
			_, err := call[*sessionv1.CloseSessionResponse](ctx, ss.c, &sessionv1.CloseSessionRequest{SessionId: session.id})
			return err
		},
	}
	// The same request id gets the session again.
	g.withdraw = func(ctx context.Context) error {
		if _, err := g.acquire(ctx); err != nil {
			return err
		}
		return g.release(ctx)
	}
	var err error
	session.lease, err = hold(ctx, ss.c, g)
	if err != nil {
		return nil, err
	}
	return session, nil
}

// ID returns the session's id, for raw requests.
func (s *Session) ID() uint64 { return s.id }

// Context returns a context that ends when the session is lost or closed, like [Lock.Context].
func (s *Session) Context() context.Context { return s.lease.context() }

// Close ends the session and all that is bound to it. Its context and errors are those of [Lock.Release].
func (s *Session) Close(ctx context.Context) error { return s.lease.close(ctx) }

// beginWithdrawal makes the next request for a lock wait until end is called. The cluster would refuse it as
// the session's second. Without a session, nothing waits.
func (s *Session) beginWithdrawal(label string) (end func()) {
	if s == nil {
		return func() {}
	}
	done := make(chan struct{})
	s.withdrawals.Store(label, done)
	return func() {
		s.withdrawals.CompareAndDelete(label, done)
		close(done)
	}
}

func (s *Session) awaitWithdrawal(ctx context.Context, label string) {
	if s == nil {
		return
	}
	if done, ok := s.withdrawals.Load(label); ok {
		select {
		case <-done.(chan struct{}):
		case <-ctx.Done():
		}
	}
}
