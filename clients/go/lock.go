// Locks and semaphores. Their renewal and their local deadline are in lease.go.

package quorate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	kvv1 "quorate.example/client/pb/kv/v1"
	lockv1 "quorate.example/client/pb/lock/v1"
	sessionv1 "quorate.example/client/pb/session/v1"
)

// Locks grants locks in the order of the requests.
type Locks struct{ c *Client }

// A LockOption is [Shared], [Permits], or a [CampaignOption].
type LockOption interface{ applyToLock(*terms) }

// terms are the options of a lock, a campaign or a session.
type terms struct {
	*lockv1.AcquireRequest
	session *Session
}

// A CampaignOption is [Wait], [LockDelay], [InSession], or a [SessionOption]. Locks take it too.
type CampaignOption interface {
	LockOption
	fitsCampaign()
}

// A SessionOption is [TTL] or [Owner]. Locks and campaigns take it too.
type SessionOption interface {
	CampaignOption
	fitsSession()
}

type grantOption func(*lockv1.AcquireRequest)

func (o grantOption) applyToLock(t *terms) { o(t.AcquireRequest) }
func (grantOption) fitsCampaign()          {}
func (grantOption) fitsSession()           {}

type permitsOption uint32

func (count permitsOption) applyToLock(t *terms) { t.Permits = uint32(count) }

// A TTLOption is a [TTL]. Locks, campaigns, sessions and puts take it.
type TTLOption interface {
	SessionOption
	PutOption
}

type ttlOption struct {
	grantOption
	ttl time.Duration
}

func (t ttlOption) applyToPut(o *writeOptions) { o.ttl = durationpb.New(t.ttl) }

// TTL is how long after its last renewal a lock, leadership or session expires: 1 s to 24 h, 30 s by default.
// For [KV.Put], it is the time after which the key is deleted: at least 1 s.
func TTL(ttl time.Duration) TTLOption {
	return ttlOption{func(r *lockv1.AcquireRequest) { r.Ttl = durationpb.New(ttl) }, ttl}
}

// Owner is a label for operators, of at most 256 bytes. By default it names the host and the process.
func Owner(label string) SessionOption {
	return grantOption(func(r *lockv1.AcquireRequest) { r.Owner = label })
}

// Wait limits the time in the queue, after which the call fails with [ReasonLockHeld]. 0 tries once.
func Wait(limit time.Duration) CampaignOption {
	return grantOption(func(r *lockv1.AcquireRequest) { r.Wait = durationpb.New(max(limit, 0)) })
}

// LockDelay keeps others out for this much longer if the lock expires; at most 60 s.
// It protects resources that cannot check fencing tokens.
func LockDelay(delay time.Duration) CampaignOption {
	return grantOption(func(r *lockv1.AcquireRequest) { r.LockDelay = durationpb.New(delay) })
}

// Shared holds a lock together with other shared holders.
func Shared() LockOption {
	return grantOption(func(r *lockv1.AcquireRequest) { r.Shared = true })
}

// Permits takes one permit of a semaphore with this many; 1 to 1,000.
func Permits(count uint32) LockOption { return permitsOption(count) }

func lockTerms[O LockOption](name string, options []O) terms {
	t := terms{AcquireRequest: &lockv1.AcquireRequest{Name: name, Owner: processName()}}
	for _, option := range options {
		option.applyToLock(&t)
	}
	t.KeepPlace = t.Wait == nil || t.Wait.AsDuration() > 0
	return t
}

// renewal renews a lock, or the lock of an election, on the client's stream.
func (l *Lock) renewal(c *Client) renewal {
	return func(ctx context.Context, ttl time.Duration) (time.Duration, error) {
		lock := &lockv1.RenewRequest{Name: l.name, FencingToken: l.token}
		return c.renewals.renew(ctx, &sessionv1.KeepAliveRequest{Lock: lock}, ttl)
	}
}

// Lock is a lock that the client renews until it is released or lost. It is not reentrant.
type Lock struct {
	lease *lease
	name  string
	token uint64
}

// Acquire waits in the queue of a lock, whose name has 1 to 512 bytes, until it is granted.
// It keeps its position if a node fails or a proxy cuts the call. ctx limits only the wait, not how long the lock is held.
func (ls *Locks) Acquire(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	// To the cluster, no permits mean an exclusive lock.
	if slices.Contains(options, Permits(0)) {
		return nil, invalid("semaphore %q has 0 permits; choose 1 to 1,000", name)
	}
	lock, terms := &Lock{name: name}, lockTerms(name, options)
	request := terms.AcquireRequest
	var err error
	lock.lease, err = hold(ctx, ls.c, grant{
		label:   fmt.Sprintf("lock %q", name),
		request: request,
		session: terms.session,
		acquire: func(ctx context.Context) (time.Duration, error) {
			granted, err := call[*lockv1.AcquireResponse](ctx, ls.c, request)
			lock.token = granted.GetFencingToken()
			return granted.GetTtl().AsDuration(), err
		},
		renew: lock.renewal(ls.c),
		withdraw: func(ctx context.Context) error {
			_, err := call[*lockv1.ReleaseResponse](ctx, ls.c, &lockv1.ReleaseRequest{Name: name, AcquireRequestId: request.RequestId})
			return err
		},
		release: func(ctx context.Context) error {
			_, err := call[*lockv1.ReleaseResponse](ctx, ls.c, &lockv1.ReleaseRequest{Name: name, FencingToken: lock.token})
			return err
		},
	})
	if err != nil {
		return nil, err
	}
	return lock, nil
}

// Context returns the context for the work under the lock. It ends before the cluster can let the lock
// expire, or when a renewal finds that an operator has broken it; [context.Cause] then matches [ErrLost].
// It also ends at the release. It has the values of the context of the acquisition, but does not end with it.
//
// The process may pause just after a check, so also fence each write: see [RequireLock] and [Lock.Token].
func (l *Lock) Context() context.Context { return l.lease.context() }

// Token returns the fencing token, which is larger than those of all earlier holders.
// Pass it to the resource that the lock protects.
func (l *Lock) Token() uint64 { return l.token }

// Proof returns the lock's name and token, for require_lock of a raw request.
func (l *Lock) Proof() *kvv1.HeldLock { return &kvv1.HeldLock{Name: l.name, FencingToken: l.token} }

// Release ends the lock's context, and then releases the lock. The error matches [ErrLost] if the lock was
// lost before. After another error the lock expires; with [InSession], the release is repeated in the
// background. Further calls return the same result.
//
// It continues even if ctx has ended, for at most [Options.Timeout], so that it can be deferred.
func (l *Lock) Release(ctx context.Context) error { return l.lease.close(ctx) }
