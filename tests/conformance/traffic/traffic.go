// Package traffic calls the native, etcd and Kafka listeners of a cluster with permissions, and checks what it sees.
//
// The traffic of Kubernetes, of event streams and of Kafka lasts for the whole run. Shared keys and locks run in rounds,
// so that each history is short enough for a search. A call that times out has an unknown outcome, and is no failure.
// The package causes no faults: parts such as `soak` do.
package traffic

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	callTimeout = 2 * time.Second
	// SparePrefix begins the keys and locks that both users may use, and that the traffic leaves to its caller.
	SparePrefix = "/spare/"
)

// grants has the arguments of `quorate role grant` for each user. None of them is an administrator.
var grants = map[string][]string{
	"native": {"read,write key --prefix /rounds/", "write lock --prefix round-", "read,write stream --prefix " + streamPrefix, "write cluster compaction",
		"read,write key --prefix " + SparePrefix, "write lock --prefix " + SparePrefix},
	"etcd":  {"read,write key --prefix /", "write cluster compaction"},
	"kafka": {"read,write stream --prefix " + topic, "read,write group " + group},
}

// Dial opens a connection for the clients of the node at a position in the cluster. Kafka's clients, which belong to no
// node, have the position after the last.
type Dial func(ctx context.Context, position int, address string) (net.Conn, error)

// Direct is the Dial of clients that need no address of their own.
func Direct(ctx context.Context, _ int, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// Traffic has the clients of a cluster, and what they have seen.
type Traffic struct {
	t       *testing.T
	cluster *cluster.Cluster
	dial    Dial
	tokens  map[string]string
	native  []*native // One client for each node, as in etcd.
	etcd    []*clientv3.Client

	orders  *kafka
	pods    *kubernetes
	ledgers *events
	last    *round

	successes counters[client]
	totals    counters[string] // Whatever else the report shows.
}

// Connect creates the users, enforces permissions, and connects the clients. They send nothing until Start.
func Connect(t *testing.T, c *cluster.Cluster, dial Dial) *Traffic {
	s := &Traffic{t: t, cluster: c, dial: dial, tokens: map[string]string{}}
	s.cluster.Token = s.Quorate("auth init")
	s.Quorate("kv retention --manual")
	for user, grants := range grants {
		for _, grant := range grants {
			s.Quorate("role grant %s %s", user, grant)
		}
		s.Quorate("user create %s --role %[1]s", user)
		s.tokens[user] = s.Quorate("token create %s", user)
	}
	// A watch has each revision only if it also covers the keys of the caller's own clients.
	_, err := c.Quorate("role", "grant", "etcd", "read", "key", "--prefix", "")
	require.NoError(t, err)
	s.Quorate("auth mode enforce")
	for node := range c.Nodes {
		s.native = append(s.native, s.dialNative(t, node, s.tokens["native"]))
		s.etcd = append(s.etcd, s.dialEtcd(t, node, "etcd"))
	}
	return s
}

// dialOptions keep a client from backing off for longer than a fault lasts, and make it notice a silent connection.
func (s *Traffic) dialOptions(node int) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return s.dial(ctx, node, address) }),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 200 * time.Millisecond, Multiplier: 2, MaxDelay: time.Second}, MinConnectTimeout: 10 * time.Second,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 10 * time.Second, PermitWithoutStream: true}),
	}
}

func (s *Traffic) dialEtcd(t *testing.T, node int, user string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{s.cluster.Nodes[node].URL()}, Username: user, Password: s.tokens[user],
		TLS: s.cluster.ClientTLS(), DialOptions: s.dialOptions(node), Logger: zap.NewNop(),
	})
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// Start begins the traffic that lasts for the whole run. Kafka's records are kept for the given time.
func (s *Traffic) Start(retention time.Duration) {
	s.orders = s.startKafka(retention)
	s.t.Run("each listener refuses a call without a credential or a grant", s.testPermissions)
	s.pods = s.startKubernetes()
	s.ledgers = s.startEvents()
}

// Round records and checks the history of shared keys and a lock while `faults` runs, and describes it. Then it compacts
// the history, and makes Kafka's group rebalance.
func (s *Traffic) Round(number int, faults func()) (verdict string) {
	s.last = s.startRound(number)
	s.AwaitProgress()
	faults()
	verdict = s.last.finish()
	s.pods.compact()
	s.last.clear()
	s.orders.replaceConsumer()
	return verdict
}

// Note adds a remark about a node to the timeline of the current round.
func (s *Traffic) Note(node *cluster.Node, text string) {
	s.last.record(Fields{"line": "note", "node": node.ID, "text": text})
}

// Count adds to a line of the report.
func (s *Traffic) Count(name string, count int) { s.totals.add(name, count) }

// AwaitProgress waits until each client has made progress from now on.
func (s *Traffic) AwaitProgress() {
	s.t.Helper()
	s.AwaitProgressAt(len(s.cluster.Nodes), s.cluster.Nodes)
}

// AwaitProgressAt is AwaitProgress for Kafka's clients, and for all clients of at least `count` of these nodes.
func (s *Traffic) AwaitProgressAt(count int, nodes []*cluster.Node) {
	s.t.Helper()
	before := s.successes.snapshot()
	rig.Await(s.t, "the clients have made progress", func() (err error) {
		stalled := map[int]bool{}
		for client, successes := range s.successes.snapshot() {
			isAwaited := client.node == anyNode || slices.Contains(nodes, s.cluster.Nodes[client.node])
			if successes -= before[client]; isAwaited && successes < successesForProgress {
				stalled[client.node], err = true, errors.Join(err, fmt.Errorf("%s: %d successes", client, successes))
			}
		}
		if stalled[anyNode] || len(nodes)-len(stalled) < count {
			return err
		}
		return nil
	})
}

// Finish ends the traffic, prints the report, and runs each checker as a subtest.
func (s *Traffic) Finish() {
	s.pods.finish()
	s.ledgers.finish()
	s.orders.finish()
	s.totals.print()
	s.successes.print()

	s.t.Run("the checker rejects damaged histories of keys, locks and watches", s.last.testDamage)
	s.t.Run("the watches of the whole run miss no revision", s.pods.testWatches)
	s.t.Run("no acknowledged update is lost at any node", s.pods.testPods)
	s.t.Run("no event is lost, duplicated or reordered, in a read or in a subscription", s.ledgers.testStreams)
	s.t.Run("no record of Kafka is lost, duplicated or reordered", s.orders.testRecords)
	s.t.Run("the producer never has a reason to suspect a loss", s.orders.testSequences)
	s.t.Run("all nodes have the same state", func(t *testing.T) {
		for _, command := range []string{"scrub", "hash"} {
			output, err := s.cluster.Quorate("cluster", command)
			fmt.Printf("%s", output)
			require.NoError(t, err)
		}
	})
}

// Quorate runs a command as the administrator, and returns its output.
func (s *Traffic) Quorate(format string, args ...any) string {
	s.t.Helper()
	output, err := s.cluster.Quorate(strings.Fields(fmt.Sprintf(format, args...))...)
	require.NoError(s.t, err)
	return strings.TrimSpace(string(output))
}

func (s *Traffic) testPermissions(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	for i, node := range s.cluster.Nodes {
		// This read waits until the node has applied the mode.
		_, err := s.etcd[i].Get(ctx, "/")
		require.NoError(t, err)

		_, err = s.dialNative(t, i, "").call(ctx, KVService, "Put", Fields{"key": []byte("/rounds/")})
		require.Equal(t, codes.Unauthenticated, status.Code(err), err)
		_, err = s.native[i].call(ctx, KVService, "Put", Fields{"key": []byte("other")})
		require.Equal(t, codes.PermissionDenied, status.Code(err), err)

		_, err = s.dialEtcd(t, i, "").Put(ctx, "/rounds/", "")
		require.ErrorIs(t, err, rpctypes.ErrUserEmpty)
		_, err = s.etcd[i].Put(ctx, "other", "")
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)

		s.testKafkaPermissions(ctx, t, node)
	}
}
