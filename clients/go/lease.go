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
	"os"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
)

const (
	renewalTimeoutMin = 250 * time.Millisecond
	confirmationPause = 250 * time.Millisecond
)

// claimed returns the part of a TTL that the client relies on. Clocks may differ in speed by a twentieth.
func claimed(ttl time.Duration) time.Duration { return ttl - ttl/20 }

// processName is the default label of a holder.
func processName() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%.200s pid %d", host, os.Getpid())
}

// renewal extends a grant, and returns its TTL.
type renewal func(context.Context) (time.Duration, error)

// keepRenewing renews a grant that was requested at sent until ctx ends, and reports each result.
func keepRenewing(ctx context.Context, sent time.Time, ttl time.Duration, renew renewal, report func(sent time.Time, ttl time.Duration, err error)) {
	// Clients that started together do not renew together.
	for pause := between(ttl/4, ttl/3); sleep(ctx, time.Until(sent.Add(pause))); {
		sent = time.Now()
		limited, cancel := context.WithTimeout(ctx, max(ttl/3, renewalTimeoutMin))
		renewed, err := renew(limited)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			ttl, pause = renewed, max(between(renewed/4, renewed/3), 50*time.Millisecond)
		} else {
			pause = min(max(ttl/10, 50*time.Millisecond), 5*time.Second)
			pause = between(pause/2, pause)
		}
		report(sent, ttl, err)
	}
}

// grant has the calls for one lock, leadership or session. They never run concurrently with acquire.
type grant struct {
	label   string
	request proto.Message
	acquire renewal // Sends request.
	renew   renewal
	release func(context.Context) error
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
	sent, ttl, undo, err := l.obtain(waiting)
	if err != nil {
		go func() {
			defer c.tasks.Done()
			if undo != nil {
				// If this fails too, the grant expires.
				_ = undo(context.WithoutCancel(ctx))
			}
		}()
		return nil, err
	}
	l.validUntil = sent.Add(claimed(ttl))
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	go func() {
		defer c.tasks.Done()
		var renewals sync.WaitGroup
		renewals.Go(func() { keepRenewing(l.ctx, sent, ttl, l.renew, l.renewed) })
		l.watch()
		renewals.Wait()
	}()
	return l, nil
}

// obtain returns the time from which the TTL counts. After an error, undo ends a grant that may exist.
func (l *lease) obtain(ctx context.Context) (sent time.Time, ttl time.Duration, undo func(context.Context) error, err error) {
	waitEnds := endOfWait(l.request)
	for isLast := false; ; isLast = !time.Now().Before(waitEnds) {
		sent = time.Now()
		if ttl, err = l.acquire(ctx); errors.Is(err, ErrUnknownOutcome) {
			if ctx.Err() != nil {
				// The grant is undone, so the caller has no outcome to find out.
				err = interrupted(ctx)
			}
			return sent, ttl, l.withdraw, withoutID(err)
		} else if err != nil {
			return sent, ttl, nil, err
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

// confirm renews a grant after a wait in the queue, because the time of such a grant is unknown.
func (l *lease) confirm(ctx context.Context, sent time.Time, ttl time.Duration, waitEnds time.Time) (time.Time, time.Duration, error) {
	if time.Since(sent) < ttl/3 {
		return sent, ttl, nil
	}
	givesUpAt := never
	for {
		sent = time.Now()
		ttl, err := l.renew(ctx)
		if err == nil {
			// At least the time for one more renewal must remain.
			if time.Since(sent) < ttl*2/3 {
				return sent, ttl, nil
			}
			givesUpAt = never
			continue
		}
		givesUpAt = earliest(givesUpAt, earliest(waitEnds, sent.Add(l.c.reconnectTimeout)))
		if e := asError(err); !e.isTransient() || e.isFault() || time.Now().After(givesUpAt) {
			return sent, ttl, e.unchanged()
		}
		if !sleep(ctx, confirmationPause) {
			return sent, ttl, interrupted(ctx)
		}
	}
}

// withdraw ends a request whose grant may have crossed its failure. The same id gets the grant again,
// or ends the wait.
func (l *lease) withdraw(ctx context.Context) error {
	if fieldOf(l.request, "wait") != nil {
		setWait(l.request, time.Now())
	}
	if _, err := l.acquire(ctx); err != nil {
		return err
	}
	return l.release(ctx)
}

// watch ends the context at the local deadline, and releases the grant if the client is closed first.
func (l *lease) watch() {
	for left := l.remaining(); left > 0; left = l.remaining() {
		select {
		// Timers do not advance while the machine is suspended.
		case <-time.After(min(left, time.Second)):
		case <-l.ctx.Done():
		case <-l.c.closing.Done():
			l.cancel(fmt.Errorf("%s is %w: %w", l.label, ErrLost, ErrClosed))
			_ = l.close(l.ctx)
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
	err := withoutID(l.release(ctx))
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
