// The connections to the nodes: single attempts, and the choice of a node for them.
//
// A node gets requests only after it has answered a probe. So a request is never in doubt merely because
// a connection could not be made, and a frozen node is avoided until it answers again. The client probes
// a node only once it is the best choice, so it connects only to the nodes that it uses.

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
	// If a probe takes longer, the next node is tried too.
	probeSlow = 250 * time.Millisecond
	// The calls on one connection. Proxies allow at least so many (RFC 9113, section 6.5.2).
	connectionCallsMax = 100
	// A connection without calls is closed after this time.
	connectionIdleMax = time.Minute
	// A client connects to the leader once it has made so many calls. For fewer, the saved hop is not worth it.
	leaderAfterCalls = 16
)

var errSilent = errors.New("the node has stopped responding")

// A lane is a kind of calls with connections of its own, so that no stream or waiting call blocks another kind.
type lane int

const (
	laneCalls lane = iota // Short calls, probes and the renewals.
	laneWaits
	laneStreams
	laneCount
)

type link struct {
	*grpc.ClientConn
	calls int
}

type node struct {
	address string
	// The number of streams and waiting calls, which have no deadline that would reveal a frozen node.
	watchers atomic.Int64
	wake     chan struct{}

	// The mutex of nodes guards these.
	links    [laneCount][]*link
	isWanted bool // Whether its monitor runs.
	isTried  bool // Whether its first probe has ended, or is slow.
	isReady  bool
	problem  string
	failedAt time.Time
	servedAt time.Time       // When a call other than a probe last succeeded.
	alive    context.Context // Ends when a probe gets no response, and is then replaced.
	cut      context.CancelFunc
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
	served  int           // The number of calls that have succeeded.
	changed chan struct{} // Closed and replaced when a probe has made another node the best choice.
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

// add makes a node known.
func (ns *nodes) add(address string) error {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if ns.closed.Err() != nil || len(ns.all) >= nodesMax || slices.ContainsFunc(ns.all, func(n *node) bool { return n.address == address }) {
		return nil
	}
	if err := ns.check(address); err != nil {
		return err
	}
	n := &node{address: address, wake: make(chan struct{}, 1), problem: "no response"}
	// The random time spreads many clients over the nodes.
	n.failedAt = time.Now().Add(-time.Hour - rand.N(time.Hour))
	n.alive, n.cut = context.WithCancel(context.Background())
	ns.all = append(ns.all, n)
	return nil
}

// connect returns a connection of a lane that has room for a call. The caller then calls done.
func (ns *nodes) connect(n *node, l lane) (conn *grpc.ClientConn, done func(), err *Error) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if ns.closed.Err() != nil {
		return nil, nil, interrupted(ns.closed)
	}
	at := slices.IndexFunc(n.links[l], func(k *link) bool { return k.calls < connectionCallsMax })
	if at < 0 {
		conn, err := ns.dial(n.address)
		if err != nil {
			return nil, nil, unavailable("%s: %v", n.address, err)
		}
		at, n.links[l] = len(n.links[l]), append(n.links[l], &link{ClientConn: conn})
	}
	k := n.links[l][at]
	k.calls++
	return k.ClientConn, func() {
		ns.mu.Lock()
		defer ns.mu.Unlock()
		k.calls--
	}, nil
}

func (ns *nodes) dial(address string) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if ns.tls != nil {
		security = ns.tls
	}
	// With passthrough, each new connection resolves the name again, so a node may change its IP address.
	return grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(security),
		grpc.WithNoProxy(),
		grpc.WithIdleTimeout(connectionIdleMax),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: probeTimeout}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           grpcbackoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 10 * time.Second,
		}),
		// A transaction returns as many keys as its caller asks for.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt)),
	)
}

// monitor probes a node while it is not ready or has watchers, and when a call has had no response.
func (ns *nodes) monitor(n *node) {
	isDoubted := false
	for {
		ns.mu.Lock()
		isReady := n.isReady
		ns.mu.Unlock()
		if !isReady || isDoubted || n.watchers.Load() > 0 {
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
			isDoubted = true
		case <-time.After(pause):
			isDoubted = false
		}
	}
}

// probe reports whether the node responds. A refusal is a response too.
func (ns *nodes) probe(n *node) bool {
	ctx, cancel := context.WithTimeout(ns.closed, probeTimeout)
	defer cancel()
	slow := time.AfterFunc(probeSlow, func() {
		ns.mu.Lock()
		defer ns.mu.Unlock()
		if !n.isReady {
			n.isTried, n.failedAt = true, time.Now()
			ns.announce()
		}
	})
	_, err := ns.unary(ctx, n, laneCalls, "/grpc.health.v1.Health/Check", &emptypb.Empty{}, &emptypb.Empty{}, "")
	slow.Stop()
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if n.isTried = true; err != nil && isUnreachable(err) {
		// A probe that was not sent may only have waited for a free stream of a healthy connection.
		if err.Code == codes.DeadlineExceeded && err.kind == ErrUnknownOutcome {
			n.cut()
			n.alive, n.cut = context.WithCancel(context.Background())
		}
		n.isReady, n.problem, n.failedAt = false, err.Message, time.Now()
		ns.announce()
	} else if !n.isReady {
		n.isReady = true
		ns.announce()
	}
	return n.isReady
}

// announce wakes the calls that wait for a node. The mutex must be held.
func (ns *nodes) announce() {
	close(ns.changed)
	ns.changed = make(chan struct{})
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
func (ns *nodes) unary(ctx context.Context, n *node, l lane, path string, request, response proto.Message, origins string) (string, *Error) {
	conn, done, err := ns.connect(n, l)
	if err != nil {
		return "", err
	}
	defer done()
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
		// One missed deadline does not stop the other calls; the probe decides that.
		if err.Code == codes.Unavailable {
			ns.mu.Lock()
			n.isReady, n.problem = false, err.Message
			ns.mu.Unlock()
		}
		select {
		case n.wake <- struct{}{}:
		default:
		}
	}
	return err
}

// pick returns the best ready node that is not busy: the leader if asked to, or else the one whose last failure
// is the oldest. If there is none, or it is just connecting to a better one, it returns a channel that is closed when
// the choice may have changed.
func (ns *nodes) pick(toLeader bool, busy map[*node]time.Time) (*node, <-chan struct{}) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	var best, bestReady *node
	for _, n := range ns.all {
		if _, isBusy := busy[n]; isBusy {
			continue
		}
		if toLeader && n.address == ns.leader {
			if n.isReady {
				return n, nil
			} else if ns.served >= leaderAfterCalls {
				ns.want(n)
			}
		}
		if best == nil || n.failedAt.Before(best.failedAt) {
			best = n
		}
		if n.isReady && (bestReady == nil || n.failedAt.Before(bestReady.failedAt)) {
			bestReady = n
		}
	}
	if best != nil {
		ns.want(best)
	}
	if bestReady == nil || !best.isTried {
		return nil, ns.changed
	}
	return bestReady, nil
}

// want starts the monitor of a node, which connects to it. The mutex must be held.
func (ns *nodes) want(n *node) {
	if !n.isWanted && ns.closed.Err() == nil {
		n.isWanted = true
		ns.monitors.Go(func() { ns.monitor(n) })
	}
}

// await returns a ready node for a stream, or an error after the limit.
func (ns *nodes) await(ctx context.Context, limit time.Duration) (*node, *Error) {
	expired := time.After(limit)
	for {
		n, changed := ns.pick(false, nil)
		if n != nil {
			return n, nil
		}
		select {
		case <-changed:
		case <-expired:
			return nil, ns.unreachable()
		case <-ctx.Done():
			return nil, interrupted(ctx)
		}
	}
}

func (ns *nodes) succeeded(n *node) {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	n.servedAt = time.Now()
	ns.served++
}

// isServing reports whether one of these nodes has completed another call since that time.
func (ns *nodes) isServing(among map[*node]time.Time, since time.Time) bool {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	for n := range among {
		if n.servedAt.After(since) {
			return true
		}
	}
	return false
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

// disconnect closes all connections. The context closed must have ended.
func (ns *nodes) disconnect() {
	// After the mutex, no monitor starts and no connection is added.
	ns.mu.Lock()
	var links []*link
	for _, n := range ns.all {
		links = append(links, slices.Concat(n.links[:]...)...)
	}
	ns.mu.Unlock()
	for _, k := range links {
		k.Close()
	}
	ns.monitors.Wait()
}
