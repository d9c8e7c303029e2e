// Package soak runs three nodes with permissions for a long time, under random faults and checked traffic.
//
// The traffic of Kubernetes, of event streams and of Kafka lasts for the whole run. Shared keys and locks run in rounds,
// so that each history is short enough for a search. A call that times out has an unknown outcome, and is no failure.
package soak

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	faultsPerRound = 3
	callTimeout    = 2 * time.Second
	// After each fault, each client must succeed so many times before the next fault begins.
	successesBetweenFaults = 5
)

// grants has the arguments of `quorate role grant` for each user. None of them is an administrator.
var grants = map[string][]string{
	"native": {"read,write key --prefix /rounds/", "write lock --prefix round-", "read,write stream --prefix " + streamPrefix, "write cluster compaction"},
	"etcd":   {"read,write key --prefix /", "write cluster compaction"},
	"kafka":  {"read,write stream --prefix " + topic, "read,write group " + group},
}

// reconnectSoon keeps clients from backing off for longer than a fault lasts.
var reconnectSoon = grpc.WithConnectParams(grpc.ConnectParams{
	Backoff: backoff.Config{BaseDelay: 200 * time.Millisecond, Multiplier: 2, MaxDelay: time.Second}, MinConnectTimeout: 10 * time.Second,
})

// errRefused ends a step of a client that has done nothing wrong, but has made no progress.
var errRefused = errors.New("refused")

// soak is what all traffic shares.
type soak struct {
	t       *testing.T
	cluster *cluster.Cluster
	tokens  map[string]string
	native  []*native // One client for each node, as in etcd.
	etcd    []*clientv3.Client
	// successes counts by client, and totals whatever else the report shows.
	successes, totals counters
}

func TestSoak(t *testing.T) {
	length := time.Duration(rig.Setting(t, "SOAK_MINUTES", 60)) * time.Minute
	seed := rig.Setting(t, "SOAK_SEED", rand.IntN(1e9))
	fmt.Printf("SOAK_SEED=%d SOAK_MINUTES=%.0f\n", seed, length.Minutes())
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	s := start(t)
	orders := s.startKafka(max(length/12, 30*time.Second))
	t.Run("each listener refuses a call without a credential or a grant", s.testPermissions)
	pods := s.startKubernetes()
	ledgers := s.startEvents()
	usage := s.startSampling()

	var last *round
	for number, end := 1, time.Now().Add(length); time.Now().Before(end); number++ {
		last = s.startRound(number)
		s.awaitProgress()
		var faults []string
		for range faultsPerRound {
			faults = append(faults, s.injectFault(random, last))
			s.awaitProgress()
		}
		verdict := last.finish()
		fmt.Printf("%s round %d: %s; %s; %s\n", time.Now().Format(time.TimeOnly), number, strings.Join(faults, ", "), verdict, usage.latest())
		pods.compact()
		last.clear()
		orders.replaceConsumer()
	}
	usage.stop()
	pods.finish()
	ledgers.finish()
	orders.finish()
	s.totals.print()
	s.successes.print()

	t.Run("the checker rejects damaged histories of keys, locks and watches", last.testDamage)
	t.Run("the watches of the whole run miss no revision", pods.testWatches)
	t.Run("no event is lost, duplicated or reordered, in a read or in a subscription", ledgers.testStreams)
	t.Run("no record of Kafka is lost, duplicated or reordered", orders.testRecords)
	t.Run("the producer never has a reason to suspect a loss", orders.testSequences)
	t.Run("all nodes have the same state", func(t *testing.T) {
		output, err := s.cluster.Quorate("cluster", "scrub")
		fmt.Printf("%s", output)
		require.NoError(t, err)
	})
	t.Run("memory and disk stay flat", func(t *testing.T) { usage.testFlat(t, length) })
}

func start(t *testing.T) *soak {
	s := &soak{t: t, tokens: map[string]string{}}
	s.cluster = cluster.ForTest(t, cluster.Options{Nodes: 3, Kafka: true, Flags: []string{"--lab"}})
	s.cluster.Token = s.quorate("auth init")
	s.quorate("kv retention --manual")
	for user, grants := range grants {
		for _, grant := range grants {
			s.quorate("role grant %s %s", user, grant)
		}
		s.quorate("user create %s --role %[1]s", user)
		s.tokens[user] = s.quorate("token create %s", user)
	}
	s.quorate("auth mode enforce")
	for _, node := range s.cluster.Nodes {
		s.native = append(s.native, dialNative(t, node.Client, s.tokens["native"]))
		client, err := clientv3.New(clientv3.Config{
			Endpoints: []string{node.URL()}, Username: "etcd", Password: s.tokens["etcd"],
			DialOptions: []grpc.DialOption{reconnectSoon}, Logger: zap.NewNop(),
		})
		require.NoError(t, err)
		t.Cleanup(func() { client.Close() })
		s.etcd = append(s.etcd, client)
	}
	return s
}

// quorate runs a command as the administrator, and returns its output.
func (s *soak) quorate(format string, args ...any) string {
	s.t.Helper()
	output, err := s.cluster.Quorate(strings.Fields(fmt.Sprintf(format, args...))...)
	require.NoError(s.t, err)
	return strings.TrimSpace(string(output))
}

func (s *soak) testPermissions(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	for i, node := range s.cluster.Nodes {
		// This read waits until the node has applied the mode.
		_, err := s.etcd[i].Get(ctx, "/")
		require.NoError(t, err)

		_, err = dialNative(t, node.Client, "").call(ctx, kvService, "Put", fields{"key": []byte("/rounds/")})
		require.Equal(t, codes.Unauthenticated, status.Code(err), err)
		_, err = s.native[i].call(ctx, kvService, "Put", fields{"key": []byte("other")})
		require.Equal(t, codes.PermissionDenied, status.Code(err), err)

		_, err = rig.Client(t, node.URL()).Put(ctx, "/rounds/", "")
		require.ErrorIs(t, err, rpctypes.ErrUserEmpty)
		_, err = s.etcd[i].Put(ctx, "other", "")
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)

		s.testKafkaPermissions(ctx, t, node)
	}
}

// workers are goroutines that end together, at the latest with the test.
type workers struct {
	*soak
	ctx    context.Context
	cancel context.CancelFunc
	group  *sync.WaitGroup
}

func (s *soak) newWorkers() workers {
	ctx, cancel := context.WithCancel(s.t.Context())
	w := workers{s, ctx, cancel, new(sync.WaitGroup)}
	s.t.Cleanup(w.group.Wait)
	return w
}

func (w workers) stop() {
	w.cancel()
	w.group.Wait()
}

// repeat runs a client, with random pauses of the given mean. It fails the test on an error that no fault explains.
func (w workers) repeat(client string, pause time.Duration, step func() error) {
	w.successes.add(client, 0)
	w.group.Go(func() {
		for w.sleep(rand.N(2 * pause)) {
			err := step()
			if err == nil {
				w.successes.add(client, 1)
				continue
			}
			if err != errRefused && !isTransient(err) {
				w.t.Errorf("%s: %v", client, err)
			}
			w.sleep(time.Second) // Each unknown outcome makes the search longer.
		}
	})
}

// sleep reports whether the workers continue.
func (w workers) sleep(duration time.Duration) bool {
	select {
	case <-w.ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}

func isTransient(err error) bool {
	code := status.FromContextError(err).Code()
	if etcdError := (rpctypes.EtcdError{}); errors.As(err, &etcdError) {
		code = etcdError.Code()
	} else if grpcError, ok := status.FromError(err); ok {
		code = grpcError.Code()
	} else if code == codes.Unknown {
		return false
	}
	switch code {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown, codes.ResourceExhausted:
		return true
	}
	return false
}

// timed runs one call with the timeout of all calls.
func timed[T any](call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return call(ctx)
}

// eventually repeats a call until it succeeds.
func eventually[T any](t *testing.T, what string, call func(context.Context) (T, error)) (result T) {
	t.Helper()
	rig.Await(t, what, func() (err error) {
		result, err = timed(call)
		return err
	})
	return result
}

func (s *soak) awaitProgress() {
	s.t.Helper()
	before := s.successes.snapshot()
	rig.Await(s.t, "each client has made progress", func() (err error) {
		for client, count := range s.successes.snapshot() {
			if count < before[client]+successesBetweenFaults {
				err = errors.Join(err, fmt.Errorf("%s has succeeded %d times", client, count-before[client]))
			}
		}
		return err
	})
}

type counters struct {
	mutex  sync.Mutex
	counts map[string]int
}

func (c *counters) add(name string, count int) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.counts == nil {
		c.counts = map[string]int{}
	}
	c.counts[name] += count
}

func (c *counters) snapshot() map[string]int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return maps.Clone(c.counts)
}

func (c *counters) print() {
	counts := c.snapshot()
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%9d %s\n", counts[name], name)
	}
}
