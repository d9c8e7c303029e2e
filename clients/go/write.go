// The options that changes share. Each call takes an interface that only its own options implement.

package quorate

import (
	"google.golang.org/protobuf/types/known/durationpb"

	eventv1 "quorate.example/client/pb/event/v1"
	kvv1 "quorate.example/client/pb/kv/v1"
)

// Fence proves that a lock is held. [*Lock] and [*Leadership] are fences.
type Fence interface {
	// Proof returns the lock's name and fencing token.
	Proof() *kvv1.HeldLock
}

// A PutOption is [TTL], [InSession], [RequireLock] or [RequestID].
type PutOption interface{ applyToPut(*writeOptions) }

// An OpPutOption is [InSession].
type OpPutOption interface {
	PutOption
	applyToOpPut(*kvv1.PutRequest)
}

// A WriteOption is [RequireLock] or [RequestID]. Puts, deletions of keys and appends take it.
type WriteOption interface {
	PutOption
	AppendOption
}

// A ChangeOption is a [RequestID].
type ChangeOption interface{ uuid() string }

type writeOptions struct {
	lock      *kvv1.HeldLock
	requestID string
	sessionID uint64
	ttl       *durationpb.Duration
	err       error
}

func writeOptionsOf[O PutOption](options []O) (o writeOptions) {
	for _, option := range options {
		option.applyToPut(&o)
	}
	return o
}

func chosenID(options []ChangeOption) (id string) {
	for _, option := range options {
		id = option.uuid()
	}
	return id
}

// RequireLock fences a change: the cluster applies it only while the lock is held with this token.
// Otherwise the change fails with [ReasonWrongFencingToken], which also matches [ErrLost].
// A call takes it at most once.
func RequireLock(lock Fence) WriteOption { return fenceOption{lock} }

type fenceOption struct{ lock Fence }

func (f fenceOption) applyToPut(o *writeOptions) { o.err = f.set(&o.lock) }

func (f fenceOption) applyToAppend(r *eventv1.AppendRequest) error { return f.set(&r.RequireLock) }

func (f fenceOption) set(field **kvv1.HeldLock) error {
	if *field != nil {
		return invalid("a change takes RequireLock once; for several locks, use a transaction with IfHeld")
	}
	*field = f.lock.Proof()
	return nil
}

// RequestID is an option that replaces the id that the client generates. Equal changes with the same id take
// effect once within about 10 minutes. The id is any text, such as [Error.RequestID]; an empty one selects a new id.
type RequestID string

func (id RequestID) uuid() string { return asUUID(string(id)) }

func (id RequestID) applyToPut(o *writeOptions) { o.requestID = id.uuid() }

func (id RequestID) applyToAppend(r *eventv1.AppendRequest) error {
	r.RequestId = id.uuid()
	return nil
}

// An InSessionOption is [InSession]. Puts, locks and campaigns take it.
type InSessionOption interface {
	OpPutOption
	CampaignOption
}

// InSession binds the key of a put, a lock or a leadership to a session. It ends when the session does, and has
// no [TTL] of its own. A session holds a lock only once: a second request fails with [ReasonLockHeld].
func InSession(session *Session) InSessionOption { return sessionBinding{session} }

type sessionBinding struct{ session *Session }

func (b sessionBinding) applyToPut(o *writeOptions) { o.sessionID = b.session.id }

func (b sessionBinding) applyToOpPut(r *kvv1.PutRequest) { r.SessionId = b.session.id }

func (b sessionBinding) applyToLock(t *terms) { t.session, t.SessionId = b.session, b.session.id }

func (sessionBinding) fitsCampaign() {}
