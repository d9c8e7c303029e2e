// The options that changes of keys and of events share.

package quorate

import kvv1 "quorate.example/client/pb/kv/v1"

// Fence proves that a lock is held. [*Lock] and [*Leadership] are fences.
type Fence interface {
	// Proof returns the lock's name and fencing token.
	Proof() *kvv1.HeldLock
}

// WriteOption adjusts a change. Each method lists the options that it takes.
type WriteOption func(*writeOptions)

type writeOptions struct {
	lock      *kvv1.HeldLock
	requestID string
	sessionID uint64
}

func newWriteOptions(options []WriteOption) (o writeOptions) {
	for _, option := range options {
		option(&o)
	}
	return o
}

// RequireLock fences a change: the cluster applies it only while the lock is held with this token.
// Otherwise the change fails with [ReasonWrongFencingToken], which also matches [ErrLost].
func RequireLock(lock Fence) WriteOption {
	return func(o *writeOptions) { o.lock = lock.Proof() }
}

// RequestID replaces the id that the client generates. Equal changes with the same id take effect once
// within about 10 minutes. The id is any text, such as [Error.RequestID]; an empty one selects a new id.
func RequestID(id string) WriteOption {
	return func(o *writeOptions) { o.requestID = asUUID(id) }
}

// InSession binds the key of a put to a session. The key is deleted when the session ends.
func InSession(session *Session) WriteOption {
	return func(o *writeOptions) { o.sessionID = session.ID() }
}
