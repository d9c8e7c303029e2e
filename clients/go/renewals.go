// The one stream on which a client renews all that it holds. No limit of ordinary calls delays it.
//
// A renewal is at one node at a time, and is never repeated while that node answers others. So a slow cluster
// gets no additional work. The rules are those of the Rust client (crates/libs/client/src/lease/stream.rs).

package quorate

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	sessionv1 "quorate.example/client/pb/session/v1"
)

const (
	// The stream leaves a node that is silent for a sixth of the shortest TTL, but at least for this time.
	renewalSilenceMin = 125 * time.Millisecond
	// Each node that is left doubles the silence that the next one is allowed, up to this factor.
	patienceMax = 4
)

type pendingRenewal struct {
	ctx      context.Context
	request  *sessionv1.KeepAliveRequest
	ttl      time.Duration
	queuedAt time.Time
	done     chan renewalResult
}

type renewalResult struct {
	ttl time.Duration
	err error
}

// silenceMax returns how long the renewal waits at a node that answers nothing.
func (p *pendingRenewal) silenceMax() time.Duration {
	return min(max(p.ttl/6, renewalSilenceMin), silenceMax)
}

type renewals struct {
	nodes    *nodes
	starting sync.Once
	queued   chan struct{} // Signals that unanswered has grown.

	mu         sync.Mutex
	unanswered []*pendingRenewal // In the order of their responses.
	sent       int               // How many of them are on the current stream.
	patience   time.Duration     // The factor for the allowed silence.
	shortest   time.Duration     // The shortest silenceMax since unanswered was empty.
	silence    *time.Timer       // Ends the current stream; nil between two streams.
}

// renew extends what has this TTL now, and returns its new one. It waits for a slow node until ctx ends, and
// reports failed nodes only after a third of the TTL.
func (r *renewals) renew(ctx context.Context, request *sessionv1.KeepAliveRequest, ttl time.Duration) (time.Duration, error) {
	r.starting.Do(func() { go r.run() })
	p := &pendingRenewal{ctx, request, ttl, time.Now(), make(chan renewalResult, 1)}
	r.mu.Lock()
	r.unanswered = append(r.unanswered, p)
	if len(r.unanswered) == 1 || p.silenceMax() < r.shortest {
		r.shortest = p.silenceMax()
		r.restartSilence()
	}
	r.mu.Unlock()
	select {
	case r.queued <- struct{}{}:
	default:
	}
	select {
	case result := <-p.done:
		return result.ttl, result.err
	case <-ctx.Done():
		return 0, interrupted(ctx)
	}
}

// restartSilence needs the mutex.
func (r *renewals) restartSilence() {
	if r.silence == nil {
		return
	} else if len(r.unanswered) == 0 {
		r.silence.Stop()
	} else {
		r.silence.Reset(r.shortest * r.patience)
	}
}

// run uses one node after another, until the client is closed.
func (r *renewals) run() {
	closed := r.nodes.closed
	for failures := 0; r.awaitRenewal(); failures++ {
		n, err := r.nodes.await(closed, time.Second)
		if err == nil {
			var responded bool
			responded, err = r.renewAt(n)
			r.nodes.failed(n, err)
			if responded {
				// A proxy may end a good stream with any error. A lasting one comes again.
				failures = 0
				continue
			}
		}
		r.fail(err)
		sleep(closed, backoff(failures))
	}
}

// awaitRenewal reports whether there is something to renew, or waits until there is or the client is closed.
func (r *renewals) awaitRenewal() bool {
	for r.nodes.closed.Err() == nil {
		r.mu.Lock()
		r.unanswered = slices.DeleteFunc(r.unanswered, func(p *pendingRenewal) bool { return p.ctx.Err() != nil })
		count := len(r.unanswered)
		r.mu.Unlock()
		if count > 0 {
			return true
		}
		select {
		case <-r.queued:
		case <-r.nodes.closed.Done():
		}
	}
	return false
}

// fail reports a refusal to all renewals, and a failed node to those that are overdue.
func (r *renewals) fail(err *Error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unanswered = slices.DeleteFunc(r.unanswered, func(p *pendingRenewal) bool {
		if err.isTransient() && time.Since(p.queuedAt) < p.ttl/3 {
			return false
		}
		p.done <- renewalResult{err: err.unchanged()}
		return true
	})
}

// renewAt runs the stream at a node, and returns why it has ended.
func (r *renewals) renewAt(n *node) (responded bool, _ *Error) {
	conn, done, failure := r.nodes.connect(n, laneCalls)
	if failure != nil {
		return false, failure
	}
	defer done()
	ctx, cancel := context.WithCancelCause(r.nodes.closed)
	r.mu.Lock()
	r.sent, r.silence = 0, time.AfterFunc(r.shortest*r.patience, func() { cancel(errSilent) })
	r.mu.Unlock()
	var sender sync.WaitGroup
	defer func() {
		cancel(nil)
		sender.Wait()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.silence.Stop()
		if r.silence = nil; errors.Is(context.Cause(ctx), errSilent) {
			r.patience = min(2*r.patience, patienceMax)
		}
	}()
	ctx, token := r.nodes.outgoing(ctx, "")
	stream, err := sessionv1.NewSessionServiceClient(conn).KeepAlive(ctx)
	if err == nil {
		sender.Go(func() { r.send(ctx, stream) })
	}
	for err == nil {
		var response *sessionv1.KeepAliveResponse
		if response, err = stream.Recv(); err == nil {
			responded, err = true, r.answer(response)
		}
	}
	return responded, r.nodes.explain(ctx, n, fromRPC(err, true), token, nil)
}

// send passes the renewals to a stream, until that ends.
func (r *renewals) send(ctx context.Context, stream sessionv1.SessionService_KeepAliveClient) {
	for {
		r.mu.Lock()
		batch := slices.Clone(r.unanswered[r.sent:])
		r.sent = len(r.unanswered)
		r.mu.Unlock()
		for _, p := range batch {
			// Recv has the reason.
			if stream.Send(p.request) != nil {
				return
			}
		}
		select {
		case <-r.queued:
		case <-ctx.Done():
			return
		}
	}
}

// answer gives a response to the oldest renewal.
func (r *renewals) answer(response *sessionv1.KeepAliveResponse) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sent == 0 {
		return errors.New("the node has answered too many renewals")
	}
	p := r.unanswered[0]
	r.unanswered, r.sent = r.unanswered[1:], r.sent-1
	if time.Since(p.queuedAt) < p.silenceMax() {
		r.patience = 1
	}
	r.restartSilence()
	result := renewalResult{ttl: response.Ttl.AsDuration()}
	if e := response.Error; e != nil {
		result.err = &Error{Code: codes.Code(e.Code), Reason: Reason(e.Reason), Message: e.Message}
	} else if response.Expired {
		result.err = unavailable("a refusal has no reason")
	}
	p.done <- result
	return nil
}
