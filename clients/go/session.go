// Sessions, which bind keys to the life of a process.

package quorate

import (
	"context"
	"time"

	sessionv1 "quorate.example/client/pb/session/v1"
)

// Sessions opens sessions.
type Sessions struct{ c *Client }

// Session is a session that the client renews until it is closed or lost. See [InSession].
type Session struct {
	lease *lease
	id    uint64
}

// Open opens a session. It takes [TTL] and [Owner]. ctx limits only this call.
func (ss *Sessions) Open(ctx context.Context, options ...SessionOption) (*Session, error) {
	terms := lockTerms("", options)
	session, request := &Session{}, &sessionv1.OpenSessionRequest{Ttl: terms.Ttl, Owner: terms.Owner}
	var err error
	session.lease, err = hold(ctx, ss.c, grant{
		label:   "the session",
		request: request,
		acquire: func(ctx context.Context) (time.Duration, error) {
			opened, err := call[*sessionv1.OpenSessionResponse](ctx, ss.c, request)
			session.id = opened.GetSessionId()
			return opened.GetTtl().AsDuration(), err
		},
		renew: func(ctx context.Context) (time.Duration, error) {
			// On the wire, a stream with one message in each direction is a unary call.
			renewed, err := call[*sessionv1.KeepAliveResponse](ctx, ss.c, &sessionv1.KeepAliveRequest{SessionId: session.id})
			if renewed.GetExpired() {
				err = notFound(ReasonSessionNotFound, "session %d has ended", session.id)
			}
			return renewed.GetTtl().AsDuration(), err
		},
		release: func(ctx context.Context) error {
			_, err := call[*sessionv1.CloseSessionResponse](ctx, ss.c, &sessionv1.CloseSessionRequest{SessionId: session.id})
			return err
		},
	})
	if err != nil {
		return nil, err
	}
	return session, nil
}

// ID returns the session's id, for raw requests.
func (s *Session) ID() uint64 { return s.id }

// Context returns a context that ends when the session is lost or closed, like [Lock.Context].
func (s *Session) Context() context.Context { return s.lease.context() }

// Close ends the session and deletes its keys. Its context and errors are those of [Lock.Release].
func (s *Session) Close(ctx context.Context) error { return s.lease.close(ctx) }
