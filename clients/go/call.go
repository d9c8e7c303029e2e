// Calls over all nodes: deadlines, request ids and retries.
//
// A call is in doubt once one of its attempts may have taken effect. A change that is in doubt ends with
// a refusal only if that refusal also holds for the earlier attempts. The rules are those of the Rust
// client (crates/libs/client/src/call/outcome.rs).

package quorate

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	groupv1 "quorate.example/client/pb/group/v1"
)

const (
	requestIDsMax = 4
	// Another node is asked too if the first completes no call in a quarter of the remaining time, or in this.
	silenceMax = 2 * time.Second
	// A waiting call that was cut or refused only after this time was established, and begins a new outage.
	cutAfter     = time.Second
	refusedAfter = 10 * time.Second
	// The calls of a client in flight, apart from those that wait at their node. Further ones wait here.
	callsMax = 512
	forever  = 100 * 365 * 24 * time.Hour
)

var never = time.Now().Add(forever)

type effect int

const (
	effectRead  effect = iota // It changes nothing.
	effectWrite               // It takes effect at most once, even if it is sent several times.
	effectOnce                // It may take effect each time that it is sent.
)

type method struct {
	path     string
	response protoreflect.FullName
	effect   effect
}

func methodOf[R proto.Message](request proto.Message) (method, error) {
	var response R
	m := methods[string(proto.MessageName(request))]
	if m.path == "" || m.response != proto.MessageName(response) {
		return m, invalid("no RPC takes a %T and returns a %T", request, response)
	}
	return m, nil
}

// Call sends any request of the packages in pb that has one response, of type R. It has the client's
// retries and errors, and adds a request id if the request needs one. It does not modify the request.
func Call[R proto.Message](ctx context.Context, c *Client, request proto.Message) (R, error) {
	return call[R](ctx, c, proto.Clone(request))
}

// call sends a request until it is answered. A change without an id gets one, in request itself.
func call[R proto.Message](ctx context.Context, c *Client, request proto.Message) (R, error) {
	var none R
	m, err := methodOf[R](request)
	if err != nil {
		return none, err
	}
	ctx, cancel := endWith(ctx, c.closed)
	defer cancel()
	id := fieldOf(request, "request_id")
	draws := id != nil && requestIDOf(request) == ""
	waitEnds := endOfWait(request)
	deadline := earliest(latest(waitEnds, time.Now()).Add(c.timeout), never)
	// A consumer's extension is a renewal, which no other call may delay.
	if _, extends := request.(*groupv1.ExtendRequest); !extends && !waits(request, waitEnds) {
		if err := c.enterFlight(ctx, deadline); err != nil {
			return none, err
		}
		defer func() { <-c.inFlight }()
	}
	for drawn := 1; ; drawn++ {
		if draws {
			request.ProtoReflect().Set(id, protoreflect.ValueOfString(c.ids.draw()))
		}
		a := attempts{c: c, method: m, request: request, response: none.ProtoReflect().Type(), waitEnds: waitEnds, deadline: deadline}
		result := a.run(ctx)
		if result.err == nil {
			c.history.record(result.cluster, request, result.response)
			return result.response.(R), nil
		}
		c.ids.correct(result.err.Metadata["cluster_time_ms"])
		// A new id helps if the grant of an earlier attempt has ended, or if only the id's time was too old.
		mayDraw := result.err.Reason == ReasonGrantEnded || result.err.Reason == ReasonRequestForgotten
		if !draws || !mayDraw || drawn == requestIDsMax {
			return none, result.err
		}
	}
}

// enterFlight waits until the client has fewer than callsMax calls in flight, and counts this one.
// It leaves a quarter of the time for the call, whose outcome would otherwise be unknown.
func (conn *connection) enterFlight(ctx context.Context, deadline time.Time) *Error {
	select {
	case conn.inFlight <- struct{}{}:
		return nil
	case <-time.After(time.Until(deadline) / 4 * 3):
		return unavailable("the call was not sent in time, because the client has %d in flight", callsMax)
	case <-ctx.Done():
		return interrupted(ctx)
	}
}

// waits reports whether a node may keep the request waiting: in a queue, for events or for a materialized view.
func waits(request proto.Message, waitEnds time.Time) bool {
	view, _ := request.(interface{ GetMinPosition() uint64 })
	return waitEnds.After(time.Now()) || view != nil && view.GetMinPosition() > 0
}

func fieldOf(message proto.Message, name protoreflect.Name) protoreflect.FieldDescriptor {
	return message.ProtoReflect().Descriptor().Fields().ByName(name)
}

func requestIDOf(request proto.Message) string {
	if r, ok := request.(interface{ GetRequestId() string }); ok {
		return r.GetRequestId()
	}
	return ""
}

// endOfWait returns until when the request may wait at its node: the zero time if it does not wait.
func endOfWait(request proto.Message) time.Time {
	r, waits := request.(interface{ GetWait() *durationpb.Duration })
	if waits && r.GetWait() != nil {
		return earliest(time.Now().Add(min(r.GetWait().AsDuration(), forever)), never)
	}
	if _, isFetch := request.(*groupv1.FetchRequest); waits && !isFetch {
		return never
	}
	return time.Time{}
}

// setWait makes a request wait until end, unless it has no limit.
func setWait(request proto.Message, end time.Time) {
	if !end.IsZero() && end.Before(never) {
		wait := durationpb.New(max(time.Until(end), 0))
		request.ProtoReflect().Set(fieldOf(request, "wait"), protoreflect.ValueOfMessage(wait.ProtoReflect()))
	}
}

type attemptResult struct {
	node     *node
	response proto.Message
	cluster  string
	err      *Error
}

// attempts is the state of one call with one request id. Only the caller's goroutine uses it.
type attempts struct {
	c        *Client
	method   method
	request  proto.Message
	response protoreflect.MessageType
	waitEnds time.Time
	deadline time.Time // It is never for a wait without a limit.

	origins   string
	givesUpAt time.Time           // The deadline, or without one the end of the tolerated outage.
	ctxEnds   time.Time           // The deadline of the caller's context.
	flying    map[*node]time.Time // When each attempt in flight was sent.
	results   chan attemptResult
	next      time.Time     // When to start another attempt.
	silence   time.Duration // After so long without a sign of the last attempt's node, another is asked too.
	inDoubt   bool
	last      *Error
	failures  int
	faults    int
}

func (a *attempts) run(ctx context.Context) attemptResult {
	a.origins, a.flying, a.results = a.c.history.origins(a.request), map[*node]time.Time{}, make(chan attemptResult)
	a.givesUpAt, a.ctxEnds = a.deadline, never
	if a.isEndless() {
		a.givesUpAt = time.Now().Add(a.c.timeout)
	}
	if end, ok := ctx.Deadline(); ok {
		a.ctxEnds = end
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for ctx.Err() == nil {
		var ready <-chan struct{}
		if !time.Now().Before(a.next) {
			ready = a.launch(ctx)
		}
		limit := a.givesUpAt
		if a.isEndless() && len(a.flying) > 0 {
			limit = never
		}
		wakeAt := limit
		if ready == nil {
			wakeAt = earliest(limit, a.next)
		}
		select {
		case result := <-a.results:
			if result.err == nil {
				return result
			}
			if ctx.Err() != nil {
				break
			}
			if result.err = a.failed(result.node, result.err); result.err != nil {
				return result
			}
		case <-time.After(time.Until(wakeAt)):
			if !time.Now().Before(limit) {
				for silent := range a.flying {
					a.c.nodes.avoid(silent)
				}
				return attemptResult{err: a.expired()}
			}
		case <-ready:
		case <-ctx.Done():
		}
	}
	err := interrupted(ctx)
	if err.Code == codes.DeadlineExceeded && len(a.flying) == 0 {
		err.Message, err.kind = err.Message+": "+a.cause().Message, ErrUnavailable
	}
	return attemptResult{err: a.verdict(err)}
}

func (a *attempts) isEndless() bool { return a.deadline.Equal(never) }

// launch starts an attempt, or returns a channel that is closed when another node is ready for one.
func (a *attempts) launch(ctx context.Context) <-chan struct{} {
	nodes, now := a.c.nodes, time.Now()
	// A node that completes other calls is only slow, and a repetition would add to the load.
	if nodes.isServing(a.flying, now.Add(-a.silence)) {
		a.next = now.Add(a.silence)
		return nil
	}
	n, ready := nodes.pick(true, a.flying)
	if n == nil {
		return ready
	}
	for silent := range a.flying {
		nodes.avoid(silent)
	}
	a.flying[n] = now
	waits := waits(a.request, a.waitEnds)
	a.next, a.silence = never, max(min(earliest(a.deadline, a.ctxEnds).Sub(now)/4, silenceMax), 50*time.Millisecond)
	// A probe may need the whole timeout to find a frozen node, so a read asks another one in any case.
	if a.method.effect == effectRead || !waits && a.method.effect != effectOnce {
		a.next = now.Add(a.silence)
	}
	// The attempt may outlive the call, after which the caller may modify the request.
	request := proto.Clone(a.request)
	setWait(request, a.waitEnds)
	go func() {
		result := a.send(ctx, n, request, waits)
		select {
		case a.results <- result:
		case <-ctx.Done():
		}
	}()
	return nil
}

// send runs in the attempt's goroutine, and reads only fields that never change.
func (a *attempts) send(ctx context.Context, n *node, request proto.Message, waits bool) attemptResult {
	if !a.isEndless() {
		var cancel func()
		ctx, cancel = context.WithDeadline(ctx, a.deadline)
		defer cancel()
	}
	nodes, l := a.c.nodes, laneCalls
	if waits {
		l = laneWaits
		var stop func()
		ctx, stop = nodes.watch(ctx, n)
		defer stop()
	}
	result := attemptResult{node: n, response: a.response.New().Interface()}
	if result.cluster, result.err = nodes.unary(ctx, n, l, a.method.path, request, result.response, a.origins); result.err == nil {
		nodes.succeeded(n)
	}
	return result
}

// failed schedules the next attempt, or returns the error of the call.
func (a *attempts) failed(n *node, err *Error) *Error {
	now := time.Now()
	lasted := now.Sub(a.flying[n])
	delete(a.flying, n)
	// The first request that is cut may be in the queue, however young it is.
	mayBeQueued := !a.inDoubt && err.kind == ErrUnknownOutcome
	a.inDoubt = a.inDoubt || err.kind == ErrUnknownOutcome
	if !err.isTransient() {
		if err.settles() {
			return err
		}
		return a.verdict(err)
	}
	// A node's reason explains more than an unreachable node or the deadline does.
	if err.Reason != "" && err.Reason != ReasonDeadlineExceeded || a.last == nil || a.last.Reason == "" {
		a.last = err
	}
	a.c.nodes.failed(n, err)
	if a.isEndless() {
		wasCut := err.kind == ErrUnknownOutcome || err.Reason == ReasonDraining || err.Code == codes.Unauthenticated
		if mayBeQueued || lasted >= refusedAfter || wasCut && lasted >= cutAfter {
			a.givesUpAt, a.failures = now.Add(max(a.c.reconnectTimeout, a.c.timeout)), 0
		} else if a.failures == 0 {
			a.givesUpAt = latest(a.givesUpAt, now.Add(a.c.timeout))
		}
	}
	a.failures++
	// A proxy cuts a call that has waited for long. That is no fault of a node.
	if a.faults++; !err.isFault() || lasted >= cutAfter && waits(a.request, a.waitEnds) {
		a.faults = 0
	}
	count, pause := a.c.nodes.count(), backoff(a.failures)
	// The pause that one node asks for does not apply to the others.
	if err.Reason == ReasonRateLimited || a.failures%count == 0 {
		pause = max(pause, err.RetryAfter)
	}
	a.next = now.Add(pause)
	// If the deadline interrupted another attempt, a certain refusal would become an unknown outcome.
	margin := min(2*lasted+50*time.Millisecond, a.c.timeout/8)
	if a.inDoubt {
		margin = 0
	}
	isLate := !a.next.Add(margin).Before(earliest(a.givesUpAt, a.ctxEnds))
	switch {
	case isLate && (len(a.flying) > 0 || a.ctxEnds.Before(a.givesUpAt)):
		// An attempt in flight may still succeed. A caller expects the error of its own context.
		a.next = never
	case isLate || a.faults >= count || a.method.effect == effectOnce && a.inDoubt:
		return a.expired()
	}
	return nil
}

func (a *attempts) cause() *Error {
	switch {
	case a.last != nil:
		return a.last
	case len(a.flying) > 0:
		return unavailable("no response within %v", a.c.timeout)
	}
	return a.c.nodes.unreachable()
}

func (a *attempts) expired() *Error { return a.verdict(a.cause()) }

// verdict returns the error of a call that ends with err, which settles no earlier attempt.
func (a *attempts) verdict(err *Error) *Error {
	if a.method.effect != effectRead && (a.inDoubt || len(a.flying) > 0) {
		return err.unknown(requestIDOf(a.request))
	}
	return err.unchanged()
}

// backoff returns the pause after so many failures: exponential with jitter, up to half a second.
func backoff(failures int) time.Duration {
	limit := min(10*time.Millisecond<<min(failures, 10), 500*time.Millisecond)
	return between(limit/2, limit)
}

func between(low, high time.Duration) time.Duration { return low + rand.N(high-low+1) }

// sleep reports whether the whole pause has passed before ctx ended.
func sleep(ctx context.Context, pause time.Duration) bool {
	select {
	case <-time.After(pause):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// endWith returns a context that also ends when other does, with its cause.
func endWith(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if other.Err() != nil {
		cancel(context.Cause(other))
	}
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

func earliest(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
