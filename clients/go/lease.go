// What the cluster grants for a time: it is renewed in the background, and released at the end.
//
// A confirmation counts from when its request was sent, while the cluster counts from the arrival. So this
// side stops claiming a lock before the cluster grants it to another client. Whether a lock is held depends
// only on the clock, not on whether a goroutine has run. A lost lock stays lost.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
)

// retryPause is the time before a failed confirmation or release is repeated.
const retryPause = 250 * time.Millisecond

// processStart is the origin of the slots for renewals.
var processStart = time.Now()

// claimed returns the part of a TTL that the client relies on. Clocks may differ in speed by a twentieth.
func claimed(ttl time.Duration) time.Duration { return ttl - ttl/20 }

// processName is the default label of a holder.
func processName() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%.200s pid %d", host, os.Getpid())
}

// renewal extends a grant that has this TTL, and returns its new one.
type renewal func(ctx context.Context, ttl time.Duration) (time.Duration, error)

// renewalTime returns when a confirmation that was requested at sent is renewed: after a quarter to a third of its
// TTL, at the start of a slot. So the renewals of a process leave together, and those of many processes do not.
func renewalTime(sent time.Time, ttl time.Duration) time.Time {
	slot := max(ttl/12, 25*time.Millisecond)
	last := sent.Add(4 * slot)
	return last.Add(-(last.Sub(processStart)%slot + slot) % slot)
}

// keepRenewing renews a grant that was requested at sent until ctx ends, and reports each result.
func keepRenewing(ctx context.Context, sent time.Time, ttl time.Duration, renew renewal, report func(sent time.Time, ttl time.Duration, err error)) {
	for due := renewalTime(sent, ttl); sleep(ctx, time.Until(due)); {
		sent = time.Now()
		renewed, err := renew(ctx, ttl)
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			ttl, due = renewed, renewalTime(sent, renewed)
		} else {
			pause := min(max(ttl/10, 50*time.Millisecond), 5*time.Second)
			due = sent.Add(between(pause/2, pause))
		}
		report(sent, ttl, err)
	}
}

// release calls send. What is bound to the caller's session does not expire by itself, so after a failure the
// call is repeated in the background, until the cluster answers or the session ends.
func release(ctx context.Context, session *Session, send func(context.Context) error) error {
	mayPass := func(err error) bool { return err != nil && (asError(err).isTransient() || asError(err).awaitsToken) }
	err := send(ctx)
	if session != nil && mayPass(err) {
		go func() {
			for alive := session.Context(); sleep(alive, retryPause) && mayPass(send(alive)); {
			}
		}()
	}
	return err
}

// grant has the calls for one lock, leadership or session. They never run concurrently with acquire.
type grant struct {
	label   string
	request proto.Message
	session *Session                                     // The caller's session, if it is bound to one.
	acquire func(context.Context) (time.Duration, error) // Sends request, and returns the TTL.
	renew   renewal
	release func(context.Context) error
	// Ends what request has got or may still get, although acquire has failed.
	withdraw func(context.Context) error
}

// leases has the live leases of a client. Timers do not advance while the machine is suspended, so one goroutine
// checks their deadlines each second.
type leases struct {
	mu  sync.Mutex
	all map[*lease]bool // Nil until the first lease has started that goroutine.
}

func (ls *leases) add(l *lease) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.all == nil {
		ls.all = map[*lease]bool{}
		go ls.check(l.c.closing)
	}
	ls.all[l] = true
}

func (ls *leases) check(closing context.Context) {
	for sleep(closing, time.Second) {
		ls.mu.Lock()
		maps.DeleteFunc(ls.all, func(l *lease, _ bool) bool { return l.remaining() == 0 })
		ls.mu.Unlock()
	}
}

// lease is a grant that guards work, so that its loss is reported.
type lease struct {
	grant
	c       *Client
	ctx     context.Context
	cancel  context.CancelCauseFunc
	ending  sync.Once
	outcome error // The result of the release.

	mu          sync.Mutex
	validUntil  time.Time
	expiry      *time.Timer // Ends the context at validUntil.
	lastFailure string
}

// hold acquires a grant, and renews it until it is lost or released. ctx limits only the acquisition.
func hold(ctx context.Context, c *Client, g grant) (*lease, error) {
	if !c.enter() {
		return nil, interrupted(c.closing)
	}
	l := &lease{grant: g, c: c}
	waiting, cancel := endWith(ctx, c.closing)
	defer cancel()
	g.session.awaitWithdrawal(waiting, g.label)
	sent, ttl, undo, err := l.obtain(waiting)
	if err != nil {
		withdrawn := g.session.beginWithdrawal(g.label)
		go func() {
			defer c.tasks.Done()
			defer withdrawn()
			if undo != nil {
				// If this fails too, the grant expires.
				_ = release(context.WithoutCancel(ctx), g.session, undo)
			}
		}()
		return nil, err
	}
	l.validUntil = sent.Add(claimed(ttl))
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	l.expiry = time.AfterFunc(time.Until(l.validUntil), func() { l.remaining() })
	c.leases.add(l)
	go l.keep(sent, ttl)
	return l, nil
}

// keep renews the grant until it ends, and releases it if the client is closed first.
func (l *lease) keep(sent time.Time, ttl time.Duration) {
	defer l.c.tasks.Done()
	stop := context.AfterFunc(l.c.closing, func() { l.cancel(fmt.Errorf("%s is %w: %w", l.label, ErrLost, ErrClosed)) })
	if l.session != nil {
		defer context.AfterFunc(l.session.lease.ctx, func() { l.remaining() })()
	}
	keepRenewing(l.ctx, sent, ttl, l.renew, l.renewed)
	l.expiry.Stop()
	if !stop() {
		_ = l.close(l.ctx)
	}
}

// obtain returns the time from which the TTL counts. After an error, undo ends a grant that may exist.
func (l *lease) obtain(ctx context.Context) (sent time.Time, ttl time.Duration, undo func(context.Context) error, err error) {
	waitEnds := endOfWait(l.request)
	for isLast := false; ; isLast = !time.Now().Before(waitEnds) {
		sent = time.Now()
		if ttl, err = l.acquire(ctx); err != nil {
			isUnknown := errors.Is(err, ErrUnknownOutcome)
			// A place that a refused call has kept would stay as long as the caller's session.
			if isUnknown || l.session != nil {
				undo = l.withdraw
			}
			if isUnknown && ctx.Err() != nil {
				// The grant is undone, so the caller has no outcome to find out.
				err = interrupted(ctx)
			}
			return sent, ttl, undo, withoutID(err)
		}
		sent, ttl, err = l.confirm(ctx, sent, ttl, waitEnds)
		if err == nil || isLast || !asError(err).isGone() {
			return sent, ttl, l.release, err
		}
		// The grant has ended before its first use, so queue again for the rest of the wait.
		l.request.ProtoReflect().Clear(fieldOf(l.request, "request_id"))
		setWait(l.request, waitEnds)
	}
}

// confirm renews a grant after a wait in the queue, because the time of such a grant is unknown. So is the last
// renewal of the caller's session.
func (l *lease) confirm(ctx context.Context, sent time.Time, ttl time.Duration, waitEnds time.Time) (time.Time, time.Duration, error) {
	if time.Since(sent) < ttl/3 && l.session == nil {
		return sent, ttl, nil
	}
	givesUpAt := never
	for {
		sent = time.Now()
		limited, cancel := context.WithTimeoutCause(ctx, l.c.timeout, unavailable("no response within %v", l.c.timeout))
		renewed, err := l.renew(limited, ttl)
		if err != nil && ctx.Err() == nil && limited.Err() != nil {
			err = context.Cause(limited)
		}
		cancel()
		if err == nil {
			// At least the time for one more renewal must remain.
			if ttl = renewed; time.Since(sent) < ttl*2/3 {
				return sent, ttl, nil
			}
			givesUpAt = never
			continue
		}
		givesUpAt = earliest(givesUpAt, earliest(waitEnds, sent.Add(l.c.reconnectTimeout)))
		if e := asError(err); !e.isTransient() || e.isFault() || time.Now().After(givesUpAt) {
			return sent, ttl, e.unchanged()
		}
		if !sleep(ctx, retryPause) {
			return sent, ttl, interrupted(ctx)
		}
	}
}

// remaining returns for how long the grant is certainly held, and ends the context if that time is over.
func (l *lease) remaining() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.remainingLocked()
}

func (l *lease) remainingLocked() time.Duration {
	if l.ctx.Err() != nil {
		return 0
	}
	if l.session != nil && l.session.lease.ctx.Err() != nil {
		l.lose("its session has ended")
		return 0
	}
	// Go's monotonic clock may stop while the machine is suspended, so the wall clock counts too.
	left := min(time.Until(l.validUntil), time.Until(l.validUntil.Round(0)))
	if left <= 0 {
		l.lose("it was not renewed in time" + l.lastFailure)
	}
	return max(left, 0)
}

func (l *lease) lose(why string) { l.cancel(fmt.Errorf("%s is %w: %s", l.label, ErrLost, why)) }

func (l *lease) renewed(sent time.Time, ttl time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.remainingLocked() == 0:
		// A late confirmation changes nothing, because the grant was not certain in between.
	case err == nil:
		l.validUntil, l.lastFailure = latest(l.validUntil, sent.Add(claimed(ttl))), ""
		l.expiry.Reset(time.Until(l.validUntil))
	case asError(err).isGone() || asError(err).isDeniedPermanently():
		l.lose(err.Error())
	default:
		l.lastFailure = ": " + err.Error()
	}
}

// close releases the grant once, even if ctx has ended.
func (l *lease) close(ctx context.Context) error {
	l.ending.Do(func() { l.outcome = l.end(context.WithoutCancel(ctx)) })
	return l.outcome
}

// end stops claiming the grant before it asks the cluster to release it.
func (l *lease) end(ctx context.Context) error {
	if l.c.enter() {
		defer l.c.tasks.Done()
	}
	l.remaining()
	l.cancel(nil)
	err := withoutID(release(ctx, l.session, l.release))
	if loss := context.Cause(l.ctx); errors.Is(loss, ErrLost) {
		return loss
	}
	if err != nil && asError(err).isGone() {
		return fmt.Errorf("%s is %w: %w", l.label, ErrLost, err)
	}
	return err
}

// leaseContext checks the deadline whenever it is asked, because after a pause of the process its
// caller may run before the timer does.
type leaseContext struct {
	context.Context
	lease *lease
}

func (l *lease) context() context.Context { return leaseContext{l.ctx, l} }

func (c leaseContext) Err() error {
	c.lease.remaining()
	return c.Context.Err()
}

func (c leaseContext) Done() <-chan struct{} {
	c.lease.remaining()
	return c.Context.Done()
}
