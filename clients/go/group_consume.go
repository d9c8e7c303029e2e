// The consumer of a group: it fetches a batch, extends it while the handler works, and settles it.
// It acknowledges an event only if the handler has returned nil or Skip for it.

package quorate

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	groupv1 "quorate.example/client/pb/group/v1"
)

const (
	fetchWait         = 30 * time.Second
	consumerPause     = 250 * time.Millisecond
	ackTimeoutDefault = 30 * time.Second
	retryBackoffMax   = time.Minute
	retryDelayMax     = 24 * time.Hour
	reasonBytesMax    = 1024
)

// ErrDeliveryExpired is the cause of a handler's context once another consumer may get its event.
var ErrDeliveryExpired = errors.New("the delivery has expired")

// disposition is an error of a handler that selects how its event is settled.
type disposition struct {
	action groupv1.Action
	delay  time.Duration
	cause  error
}

func (d *disposition) Unwrap() error { return d.cause }

func (d *disposition) Error() string {
	if d.cause == nil {
		return "no reason was given"
	}
	return d.cause.Error()
}

// RetryAfter returns a handler's error that delivers the event again after this delay, which is limited to a day.
func RetryAfter(delay time.Duration, cause error) error {
	return &disposition{action: groupv1.Action_ACTION_RETRY, delay: min(max(delay, 0), retryDelayMax), cause: cause}
}

// Park returns a handler's error that keeps the event for an operator, without further attempts.
func Park(cause error) error { return &disposition{action: groupv1.Action_ACTION_PARK, cause: cause} }

// Skip returns a handler's error that drops the event from the group without processing it.
func Skip() error { return &disposition{action: groupv1.Action_ACTION_SKIP} }

// A ConsumeOption is a setting of [Groups.Consume].
type ConsumeOption func(*groupv1.FetchRequest)

// ConsumerName names the consumer, with 1 to 256 bytes. By default it has the host, the process id and a random
// part. With [SingleConsumer], consumers with the same name count as one.
func ConsumerName(name string) ConsumeOption {
	return func(request *groupv1.FetchRequest) { request.Consumer = name }
}

// BatchSize fetches and settles up to so many events in one call each: 1 to 1,000, by default 1. Batches are
// faster, but other consumers cannot take the events that wait in one, and a crash repeats all of them.
// The events of a batch that has timed out, as after a lost response, are delivered again one by one.
func BatchSize(count uint32) ConsumeOption {
	return func(request *groupv1.FetchRequest) { request.Max = count }
}

// Consume calls the handler with one event after another, in the caller's goroutine. Events arrive at least
// once, so the handler must be idempotent. To process events in parallel, call Consume in several goroutines.
//
// If the handler returns nil, the event is acknowledged. After an error it is delivered again after 1, 2, 4 and
// at most 60 s, until it is parked; [RetryAfter], [Park] and [Skip] choose otherwise. The delivery is extended
// while the handler runs. If that fails, the handler's context ends with the cause [ErrDeliveryExpired].
// Until the first extension has reported the group's AckTimeout, the consumer assumes 30 s.
//
// Consume always returns an error: that of ctx or [ErrClosed], a handler's error that matches [ErrLost] or
// ErrClosed, or a refusal such as [ReasonGroupNotFound]. It fails with [ErrUnavailable] if no node responds at
// the start, or later within [Options.ReconnectTimeout]. A panic of the handler propagates to the caller.
// In each case it first settles the handled events and returns the others, which counts as an attempt.
// [Client.Close] does not wait for that, so end ctx first. Unsettled events, and those of an interrupted fetch,
// are delivered again after the group's AckTimeout.
func (g *Groups) Consume(ctx context.Context, group string, handler func(context.Context, Delivery) error, options ...ConsumeOption) error {
	request := &groupv1.FetchRequest{Group: group, Consumer: processName() + " " + rand.Text()[:8], Max: 1}
	for _, option := range options {
		option(request)
	}
	if request.Max < 1 || request.Max > 1000 {
		return invalid("the batch size is %d; choose 1 to 1,000", request.Max)
	}
	c := &consumer{client: g.client, caller: ctx, request: request, handler: handler}
	ctx, cancel := endWith(ctx, g.client.closing)
	defer cancel()
	for ctx.Err() == nil {
		deliveries, err := c.fetch(ctx)
		if err == nil {
			err = c.process(ctx, deliveries)
		}
		if err != nil {
			return err
		}
	}
	return interrupted(ctx)
}

type consumer struct {
	client     *Client
	caller     context.Context
	request    *groupv1.FetchRequest
	handler    func(context.Context, Delivery) error
	hasFetched bool
	// The group's timeout according to the last extension, or 0. Only the current batch's extend uses it.
	ackTimeout time.Duration
}

// claim is a delivery that the consumer holds.
type claim struct {
	delivery   *groupv1.Delivery
	ctx        context.Context
	cancel     context.CancelCauseFunc
	settlement *groupv1.Settlement
}

// fetch returns at least one delivery.
func (c *consumer) fetch(ctx context.Context) ([]*groupv1.Delivery, error) {
	for givesUpAt := never; ; {
		// The first fetch does not wait, so that a wrong address is reported at once.
		c.request.Wait = nil
		if c.hasFetched && givesUpAt.Equal(never) {
			c.request.Wait = durationpb.New(fetchWait)
		}
		sent := time.Now()
		response, err := call[*groupv1.FetchResponse](ctx, c.client, c.request)
		if err == nil {
			c.hasFetched, givesUpAt = true, never
			if len(response.Deliveries) > 0 {
				return response.Deliveries, nil
			}
			continue
		}
		if ctx.Err() != nil {
			return nil, interrupted(ctx)
		}
		limit := sent.Add(c.client.timeout)
		if c.hasFetched {
			limit = time.Now().Add(c.client.reconnectTimeout)
		} else if errors.Is(err, ErrUnknownOutcome) {
			// A fetch goes to one node at a time, so a frozen one has used up the time of the others.
			limit = time.Now().Add(c.client.timeout)
		}
		givesUpAt = earliest(givesUpAt, limit)
		// The deliveries of a lost response are repeated after their timeout, so no outcome is in doubt.
		failure := asError(err)
		if !failure.isTransient() || failure.isFault() || !time.Now().Add(consumerPause).Before(givesUpAt) {
			known := failure.unchanged()
			if known.Reason == ReasonOutcomeUnknown {
				known.Reason = ""
			}
			return nil, known
		}
		c.client.log.Warn("fetch failed", "group", c.request.Group, "error", err)
		if !sleep(ctx, consumerPause) {
			return nil, interrupted(ctx)
		}
	}
}

// process handles a batch, and settles it even if the handler panics.
func (c *consumer) process(ctx context.Context, deliveries []*groupv1.Delivery) (err error) {
	claims := make([]*claim, len(deliveries))
	for i, delivery := range deliveries {
		claims[i] = &claim{delivery: delivery}
		claims[i].ctx, claims[i].cancel = context.WithCancelCause(ctx)
		claims[i].settleAs(groupv1.Action_ACTION_RETRY, "its consumer did not begin it")
	}
	// A handler may finish its work after ctx has ended, and settling may have to outlast a failover.
	detached, stop := context.WithCancel(context.WithoutCancel(ctx))
	var extending sync.WaitGroup
	extending.Go(func() { c.extend(detached, claims) })
	defer func() {
		if refusal := c.settle(detached, claims); err == nil && ctx.Err() == nil {
			err = refusal
		}
		stop()
		extending.Wait()
		for _, held := range claims {
			held.cancel(nil)
		}
	}()
	for _, held := range claims {
		// A lock's context checks its deadline in Err, but its children do not.
		if c.caller.Err() == nil && held.ctx.Err() == nil {
			if err := c.handle(held); err != nil {
				return err
			}
		}
	}
	return nil
}

// handle runs the handler. It returns an error if the event is not the cause, so that all further ones would fail too.
func (c *consumer) handle(held *claim) error {
	held.settleAs(groupv1.Action_ACTION_RETRY, "its handler panicked")
	err := c.handler(held.ctx, decodeDelivery(held.delivery))
	var chosen *disposition
	switch {
	case err == nil:
		held.settleAs(groupv1.Action_ACTION_ACKNOWLEDGE, "")
	case errors.As(err, &chosen):
		held.settleAs(chosen.action, err.Error())
		if chosen.delay > 0 {
			held.settlement.Delay = durationpb.New(chosen.delay)
		}
	case errors.Is(err, ErrLost) || errors.Is(err, ErrClosed):
		held.settleAs(groupv1.Action_ACTION_RETRY, err.Error())
		return err
	case held.ctx.Err() != nil:
		held.settleAs(groupv1.Action_ACTION_RETRY, err.Error())
	default:
		attempt := held.delivery.Attempt
		c.client.log.Warn("handler failed", "group", c.request.Group, "position", held.delivery.Event.Position, "attempt", attempt, "error", err)
		held.settleAs(groupv1.Action_ACTION_RETRY, err.Error())
		held.settlement.Delay = durationpb.New(min(time.Second<<min(attempt-1, 10), retryBackoffMax))
	}
	return nil
}

func (held *claim) settleAs(action groupv1.Action, reason string) {
	// The cluster would refuse the whole batch for one long reason, and protobuf for one that is not UTF-8.
	reason = strings.ToValidUTF8(reason[:min(len(reason), reasonBytesMax)], "")
	if action == groupv1.Action_ACTION_SKIP {
		reason = ""
	}
	held.settlement = &groupv1.Settlement{
		Position: held.delivery.Event.Position, DeliveryId: held.delivery.DeliveryId, Action: action, Reason: reason,
	}
}

// extend keeps the deliveries until ctx ends. It ends their contexts if the cluster reports them as expired,
// or has not confirmed them within the group's timeout.
func (c *consumer) extend(ctx context.Context, claims []*claim) {
	request := &groupv1.ExtendRequest{Group: c.request.Group}
	for _, held := range claims {
		request.Extensions = append(request.Extensions, &groupv1.Extension{Position: held.delivery.Event.Position, DeliveryId: held.delivery.DeliveryId})
	}
	expireAll := func(cause error) {
		for _, held := range claims {
			held.cancel(cause)
		}
	}
	deadline := time.AfterFunc(cmp.Or(c.ackTimeout, ackTimeoutDefault), func() { expireAll(fmt.Errorf("%w: it was not extended in time", ErrDeliveryExpired)) })
	defer deadline.Stop()
	// The first extension is early, because the group's timeout is unknown or may have changed. It is at least 1 s.
	pause := consumerPause
	if c.ackTimeout == 0 {
		pause = 0
	}
	for sleep(ctx, pause) {
		sent := time.Now()
		response, err := call[*groupv1.ExtendResponse](ctx, c.client, request)
		switch {
		case ctx.Err() != nil || errors.Is(err, ErrClosed):
			return
		case errors.Is(err, ReasonGroupNotFound):
			expireAll(fmt.Errorf("%w: %w", ErrDeliveryExpired, err))
			return
		case err != nil:
			c.client.log.Warn("extending deliveries failed", "group", request.Group, "error", err)
			pause = consumerPause
			continue
		}
		c.ackTimeout = response.AckTimeout.AsDuration()
		deadline.Reset(time.Until(sent.Add(c.ackTimeout)))
		pause = time.Until(sent.Add(c.ackTimeout / 3))
		for _, held := range claims {
			if slices.Contains(response.Expired, held.delivery.Event.Position) {
				held.cancel(ErrDeliveryExpired)
			}
		}
	}
}

// settle returns only refusals. After any other failure, the group delivers the events again.
func (c *consumer) settle(ctx context.Context, claims []*claim) error {
	request := &groupv1.SettleRequest{Group: c.request.Group}
	for _, held := range claims {
		request.Settlements = append(request.Settlements, held.settlement)
	}
	response, err := call[*groupv1.SettleResponse](ctx, c.client, request)
	switch {
	case err != nil && !asError(err).isTransient():
		return err
	case err != nil:
		c.client.log.Warn("settling failed, so events may be delivered again", "group", request.Group, "error", err)
	case len(response.Expired) > 0:
		c.client.log.Warn("deliveries expired before they were settled", "group", request.Group, "positions", response.Expired)
	}
	return nil
}
