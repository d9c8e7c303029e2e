// Streams that continue at another node after an interruption.
// The caller keeps its position in the request; this file never interprets a response.

package quorate

import (
	"context"
	"io"
	"iter"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

type streamOptions struct {
	// The stream has a regular end.
	ends bool
	// It begins with the current state, so it also starts again if its reader is behind the stored history.
	hasSnapshot bool
	// Whether it may continue after this error, once it has had a response. Nil means always.
	resumes func(*Error) bool
	// The cluster that has just reported the request's start.
	cluster string
	// Further metadata, as keys and values.
	headers []string
}

// received is a response of a stream.
type received[R any] struct {
	msg R
	// Whether it is the first response of its connection.
	first bool
}

// stream yields each response. After an interruption it sends request again, so the loop's body
// updates the position in it. An error is the last item; the end of ctx is one too.
func stream[R proto.Message](ctx context.Context, c *Client, request proto.Message, o streamOptions) iter.Seq2[received[R], error] {
	return func(yield func(received[R], error) bool) {
		m, err := methodOf[R](request)
		if err != nil {
			yield(received[R]{}, err)
			return
		}
		ctx, cancel := endWith(ctx, c.closed)
		defer cancel()
		s := resumption[R]{streamOptions: o, c: c, path: m.path, request: request, yield: yield, outageMax: c.timeout}
		if err := s.run(metadata.AppendToOutgoingContext(ctx, o.headers...)); err != nil {
			yield(received[R]{}, err)
		}
	}
}

// sequence yields what produce does, and then its error. Once yield has returned false, produce must return nil.
// It drops the items that it has received when ctx ends, so that a loop stops as soon as its lock is lost.
func sequence[T any](ctx context.Context, produce func(yield func(T) bool) error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var none T
		err := produce(func(item T) bool {
			if ctx.Err() != nil {
				yield(none, interrupted(ctx))
				return false
			}
			return yield(item, nil)
		})
		if err != nil {
			yield(none, err)
		}
	}
}

// resumption is the state of a stream across its connections.
type resumption[R proto.Message] struct {
	streamOptions
	c       *Client
	path    string
	request proto.Message
	yield   func(received[R], error) bool

	origins     string
	outageMax   time.Duration
	outageBegan time.Time // The zero time while there is no outage.
	responded   bool      // Whether the last connection has had a response.
	failures    int
	faults      int
}

func (s *resumption[R]) run(ctx context.Context) *Error {
	s.origins = s.c.history.origins(s.request)
	for {
		n, err := s.pick(ctx)
		if err != nil {
			return err
		}
		began := time.Now()
		if err = s.follow(ctx, n); err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return interrupted(ctx)
		}
		if err.Reason == ReasonViewBehind {
			// The repetition must name this cluster, because a restore may follow.
			s.c.history.record(err.cluster, s.request, nil)
		}
		if !err.isTransient() && !(s.hasSnapshot && err.Reason == ReasonCompacted) {
			return err
		}
		s.c.nodes.failed(n, err)
		if s.responded && s.resumes != nil && !s.resumes(err) {
			broken := unavailable("the stream was interrupted, and cannot be resumed: %v", err)
			broken.Code, broken.Reason = err.Code, err.Reason
			return broken
		}
		// A stream whose token has expired was established, even if it had no response.
		if s.outageBegan.IsZero() || err.Code == codes.Unauthenticated && time.Since(began) >= cutAfter {
			s.outageBegan = time.Now()
			s.c.log.Debug("stream interrupted", "method", s.path, "error", err)
		}
		if s.responded && time.Since(began) >= cutAfter {
			// The stream has worked. A proxy cuts it whenever it is idle.
			s.failures, s.faults = 0, 0
		} else if s.failures++; err.isFault() {
			s.faults++
		}
		pause := backoff(s.failures)
		if err.Reason == ReasonRateLimited {
			pause = max(pause, err.RetryAfter)
		}
		if time.Since(s.outageBegan)+pause >= s.outageMax || s.faults > s.c.nodes.count() {
			return err.unchanged()
		}
		if !sleep(ctx, pause) {
			return interrupted(ctx)
		}
	}
}

// pick waits for a ready node, as long as the outage may last.
func (s *resumption[R]) pick(ctx context.Context) (*node, *Error) {
	left := s.outageMax
	if !s.outageBegan.IsZero() {
		left -= time.Since(s.outageBegan)
	}
	return s.c.nodes.await(ctx, left)
}

// follow reads the stream at one node. It returns nil at the regular end, or if the reader has stopped.
func (s *resumption[R]) follow(ctx context.Context, n *node) *Error {
	nodes := s.c.nodes
	if s.responded = false; s.cluster != "" {
		if s.origins = ""; len(keptNumbers(s.request)) > 0 {
			s.origins = s.cluster
		}
	}
	conn, done, failure := nodes.connect(n, laneStreams)
	if failure != nil {
		return failure
	}
	defer done()
	ctx, stop := nodes.watch(ctx, n)
	defer stop()
	ctx, token := nodes.outgoing(ctx, s.origins)
	// If the node allows fewer streams than usual, gRPC would wait until another ends, though other nodes may have room.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	opening := time.AfterFunc(s.c.timeout, cancel)
	call, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, s.path)
	if !opening.Stop() {
		return unavailable("%s has opened no stream within %v; the client may have reached its --streams-per-connection-max", n.address, s.c.timeout)
	}
	if err != nil {
		return nodes.explain(ctx, n, fromRPC(err, false), token, nil)
	}
	// After io.EOF, RecvMsg returns the status.
	if err := call.SendMsg(s.request); err != nil && err != io.EOF {
		return nodes.explain(ctx, n, fromSend(err, true, s.request), token, nil)
	}
	header, _ := call.Header()
	cluster := headerValue(header, clusterKey)
	for {
		var response R
		response = response.ProtoReflect().Type().New().Interface().(R)
		if err := call.RecvMsg(response); err == io.EOF {
			s.c.history.record(cluster, s.request, nil)
			if s.ends {
				return nil
			}
			return unavailable("the stream ended")
		} else if err != nil {
			return nodes.explain(ctx, n, fromRPC(err, true), token, call.Trailer())
		}
		if cluster != "" {
			s.cluster = cluster
		}
		s.outageMax, s.outageBegan = s.c.reconnectTimeout, time.Time{}
		if s.responded {
			s.failures, s.faults = 0, 0
		}
		s.c.history.record(cluster, s.request, response)
		if !s.yield(received[R]{response, !s.responded}, nil) {
			return nil
		}
		s.responded = true
	}
}
