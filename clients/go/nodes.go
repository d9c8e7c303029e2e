// The connections to the nodes: single attempts, and the choice of a node for them.
//
// A node gets requests only after it has answered a probe. So a request is never in doubt merely because
// a connection could not be made, and a frozen node is avoided until it answers again.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	nodesMax   = 64
	clusterKey = "quorate-cluster-id"
	// The pause between the probes of a node that is not ready.
	probePause = 200 * time.Millisecond
	// grpc-go sends keepalives at most every 10 s. Probes find a frozen node behind a stream sooner.
	probeInterval = 2 * time.Second
	probeTimeout  = 3 * time.Second
)

var errSilent = errors.New("the node has stopped responding")

type node struct {
	address string
	// A node limits the concurrent streams of each connection. Waiting calls and streams each have their own,
	// which connects at its first use. So neither delays a renewal or a probe, and streams delay no lock.
	calls, waits, streams *grpc.ClientConn
	// The number of streams and waiting calls, which have no deadline that would reveal a frozen node.
	watchers atomic.Int64
	wake     chan struct{}

	// The mutex of nodes guards these.
	isReady  bool
	problem  string
	failedAt time.Time
	alive    context.Context // Ends when a probe gets no response, and is then replaced.
	cut      context.CancelFunc
}

func (n *node) connections() []**grpc.ClientConn {
	return []**grpc.ClientConn{&n.calls, &n.waits, &n.streams}
}

func (n *node) disconnect() {
	for _, conn := range n.connections() {
		if *conn != nil {
			(*conn).Close()
		}
	}
}

// nodes has the configured nodes, and the leaders that refusals have named.
type nodes struct {
	closed   context.Context
	tls      credentials.TransportCredentials // Nil for plaintext.
	token    *credential
	monitors sync.WaitGroup

	mu      sync.Mutex
	all     []*node
	leader  string
	changed chan struct{} // Closed and replaced when a node becomes ready.
}

// check refuses a malformed endpoint, and one to which the token would cross a network in plaintext.
func (ns *nodes) check(address string) error {
	host, port, err := net.SplitHostPort(address)
	if number, bad := strconv.ParseUint(port, 10, 16); err != nil || bad != nil || number == 0 || host == "" || strings.ContainsAny(host, "/?#@ ") {
		return fmt.Errorf("endpoint %q is not HOST:PORT", address)
	}
	if ns.token != nil && ns.tls == nil && host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return fmt.Errorf("endpoint %q is not on loopback, so a token needs TLS; set Options.TLS or QUORATE_TLS_CA", address)
	}
	return nil
}

// add connects to a node, unless it is known.
func (ns *nodes) add(address string) error {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if ns.closed.Err() != nil || len(ns.all) >= nodesMax || slices.ContainsFunc(ns.all, func(n *node) bool { return n.address == address }) {
		return nil
	}
	if err := ns.check(address); err != nil {
		return err
	}
	security := insecure.NewCredentials()
	if ns.tls != nil {
		security = ns.tls
	}
	// With passthrough, each new connection resolves the name again, so a node may change its IP address.
	target := "passthrough:///" + address
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(security),
		grpc.WithNoProxy(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: probeTimeout}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           grpcbackoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 10 * time.Second,
		}),
		// A transaction returns as many keys as its caller asks for.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt)),
	}
	n := &node{address: address, wake: make(chan struct{}, 1), problem: "no response"}
	for _, conn := range n.connections() {
		var err error
		if *conn, err = grpc.NewClient(target, options...); err != nil {
			n.disconnect()
			return err
		}
	}
	// The random time spreads the streams of many clients over the nodes.
	n.failedAt = time.Now().Add(-time.Hour - rand.N(time.Hour))
	n.alive, n.cut = context.WithCancel(context.Background())
	ns.all = append(ns.all, n)
	ns.monitors.Go(func() { ns.monitor(n) })
	return nil
}

// monitor probes a node while it is not ready or has watchers, and disconnects when the client is closed.
func (ns *nodes) monitor(n *node) {
	defer n.disconnect()
	for {
		ns.mu.Lock()
		isReady := n.isReady
		ns.mu.Unlock()
		if !isReady || n.watchers.Load() > 0 {
			isReady = ns.probe(n)
		}
		pause, wake := probeInterval, n.wake
		if !isReady {
			pause, wake = probePause, nil
		}
		select {
		case <-ns.closed.Done():
			return
		case <-wake:
		case <-time.After(pause):
		}
	}
}

// probe reports whether the node responds. A refusal is a response too.
func (ns *nodes) probe(n *node) bool {
	ctx, cancel := context.WithTimeout(ns.closed, probeTimeout)
	defer cancel()
	_, err := ns.unary(ctx, n, n.calls, "/grpc.health.v1.Health/Check", &emptypb.Empty{}, &emptypb.Empty{}, "")
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if err != nil && isUnreachable(err) {
		// A probe that was not sent may only have waited for a free stream of a healthy connection.
		if err.Code == codes.DeadlineExceeded && err.kind == ErrUnknownOutcome {
			n.cut()
			n.alive, n.cut = context.WithCancel(context.Background())
		}
		return false
	}
	if !n.isReady {
		n.isReady = true
		close(ns.changed)
		ns.changed = make(chan struct{})
	}
	return true
}

func isUnreachable(err *Error) bool {
	return err.Reason == "" && (err.Code == codes.Unavailable || err.Code == codes.DeadlineExceeded)
}

// watch returns a context for a stream or a waiting call, which ends if the node stops responding.
func (ns *nodes) watch(ctx context.Context, n *node) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	ns.mu.Lock()
	stop := context.AfterFunc(n.alive, func() { cancel(errSilent) })
	ns.mu.Unlock()
	n.watchers.Add(1)
	return ctx, func() {
		n.watchers.Add(-1)
		stop()
		cancel(nil)
	}
}

// outgoing adds the token and the origins of the request's numbers, and also returns the token.
func (ns *nodes) outgoing(ctx context.Context, origins string) (context.Context, string) {
	// A server's context may carry metadata for other calls, which must not replace the client's.
	md, _ := metadata.FromOutgoingContext(ctx)
	md = metadata.Join(md)
	md.Delete("authorization")
	md.Delete(clusterKey)
	token := ""
	if ns.token != nil {
		token = ns.token.current()
		md.Set("authorization", "Bearer "+token)
	}
	if origins != "" {
		md.Set(clusterKey, origins)
	}
	return metadata.NewOutgoingContext(ctx, md), token
}

// unary makes one attempt, and returns the cluster that the response names.
func (ns *nodes) unary(ctx context.Context, n *node, conn *grpc.ClientConn, path string, request, response proto.Message, origins string) (string, *Error) {
	ctx, token := ns.outgoing(ctx, origins)
	var header, trailer metadata.MD
	var reached peer.Peer // gRPC sets it only if the request got a stream.
	if err := conn.Invoke(ctx, path, request, response, grpc.Header(&header), grpc.Trailer(&trailer), grpc.Peer(&reached)); err != nil {
		return "", ns.explain(ctx, n, fromSend(err, reached.Addr != nil, request), token, trailer)
	}
	if leader := headerValue(header, "quorate-leader"); leader != "" {
		ns.mu.Lock()
		ns.leader = leader
		ns.mu.Unlock()
	}
	return headerValue(header, clusterKey), nil
}

func headerValue(md metadata.MD, key string) string { return strings.Join(md[key], ",") }

// explain completes the error of an attempt, and marks the node if it is unreachable.
func (ns *nodes) explain(ctx context.Context, n *node, err *Error, token string, trailer metadata.MD) *Error {
	// Close may disconnect a moment before it ends ctx, whose cause the caller must see.
	if ns.closed.Err() != nil {
		<-ctx.Done()
	}
	err.cluster = headerValue(trailer, clusterKey)
	if err.Code == codes.Canceled && context.Cause(ctx) == errSilent {
		err.Code, err.Message = codes.Unavailable, errSilent.Error()
	}
	if err.Code == codes.Unauthenticated && ns.token != nil {
		err.mayRetry, err.awaitsToken = ns.token.refused(token)
	}
	if isUnreachable(err) {
		ns.mu.Lock()
		n.isReady, n.problem = false, err.Message
		ns.mu.Unlock()
		select {
		case n.wake <- struct{}{}:
		default:
		}
	}
	return err
}

// pick returns the leader if asked to, or else the ready node whose last failure is the oldest.
// If all ready nodes are busy, it returns a channel that is closed when another one is ready.
func (ns *nodes) pick(toLeader bool, busy map[*node]time.Time) (*node, <-chan struct{}) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	var best *node
	for _, n := range ns.all {
		if _, isBusy := busy[n]; isBusy || !n.isReady {
			continue
		}
		if toLeader && n.address == ns.leader {
			return n, nil
		}
		if best == nil || n.failedAt.Before(best.failedAt) {
			best = n
		}
	}
	if best == nil {
		return nil, ns.changed
	}
	return best, nil
}

func (ns *nodes) count() int {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	return len(ns.all)
}

func (ns *nodes) unreachable() *Error {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	var problems []string
	for _, n := range ns.all {
		if !n.isReady {
			problems = append(problems, n.address+": "+n.problem)
		}
	}
	return unavailable("no node responds (%s)", strings.Join(problems, "; "))
}

func (ns *nodes) avoid(n *node) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	n.failedAt = time.Now()
	if ns.leader == n.address {
		ns.leader = ""
	}
}

// failed directs the next attempt after a transient error.
func (ns *nodes) failed(n *node, err *Error) {
	// Each node has its own rate, so asking the next one would evade the quota.
	if err.Reason != ReasonRateLimited {
		ns.avoid(n)
	}
	if leader := err.Metadata["leader_address"]; leader != "" && ns.add(leader) == nil {
		ns.mu.Lock()
		ns.leader = leader
		ns.mu.Unlock()
	}
}

// wait returns once all connections are closed. The context closed must have ended.
func (ns *nodes) wait() {
	// An add that began before the end has started its monitor once the mutex is free.
	ns.count()
	ns.monitors.Wait()
}
