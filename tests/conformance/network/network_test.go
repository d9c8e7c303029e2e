// Package network runs five nodes and their clients in network namespaces, under checked traffic. The kernel drops
// packets, a relay delays them, bits flip in the nodes' files, and nodes move and fall behind.
//
// Each fault proves that it has happened, and that clients have made progress if it left a quorum. Times are printed,
// but not judged.
package network

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const (
	faultsPerRound = 3
	// Every third round has the delay, beginning with the first.
	roundsPerDelay = 3
	// Kafka's consumers must not lose records to retention during the longest fault.
	retention = 5 * time.Minute
)

// faults has each kind by its name in NETWORK_FAULTS.
var faults = map[string]func(*fault){
	"isolate":   (*fault).isolate,
	"unplug":    (*fault).unplug,
	"split":     (*fault).split,
	"no-quorum": (*fault).splitWithoutQuorum,
	"deaf":      (*fault).dropIncoming,
	"mute":      (*fault).dropOutgoing,
	"firewall":  (*fault).blockDialling,
	"bridge":    (*fault).bridge,
	"loss":      (*fault).loseEverywhere,
	"bad-link":  (*fault).loseAtOne,
	"move":      (*fault).moveRunning,
	"redeploy":  (*fault).moveWithRestart,
	"lag":       (*fault).lag,
	"bits":      (*fault).flipBits,
}

type network struct {
	*traffic.Traffic
	t       *testing.T
	hosts   *hosts
	relay   *relay
	cluster *cluster.Cluster
}

func TestNetwork(t *testing.T) {
	length := time.Duration(rig.Setting(t, "NETWORK_MINUTES", 60)) * time.Minute
	seed := rig.Setting(t, "NETWORK_SEED", rand.IntN(1e9))
	kinds := chosenFaults(t)
	fmt.Printf("NETWORK_SEED=%d NETWORK_MINUTES=%.0f NETWORK_FAULTS=%q\n", seed, length.Minutes(), strings.Join(kinds, " "))
	n := start(t)
	t.Run("no namespace has a route out", n.hosts.testIsolation)
	if len(kinds) == len(faults) {
		t.Run("latencies with and without the delay", n.testLatencies)
	}
	if length == 0 {
		return
	}
	n.writeTargets()
	n.Start(retention)
	t.Run("a rule that drops nothing and a repair that never happened are noticed", n.testProofs)

	// Each pass has each kind once. The first pass is always completed.
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	var pending []string
	for number, end := 0, time.Now().Add(length); number*faultsPerRound < len(kinds) || time.Now().Before(end); number++ {
		for len(pending) < faultsPerRound {
			random.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
			pending = append(pending, kinds...)
		}
		n.runRound(number+1, number%roundsPerDelay == 0, pending[:faultsPerRound], random)
		pending = pending[faultsPerRound:]
	}
	n.Finish()
	t.Run("each node has the right values in the rows that were damaged", func(t *testing.T) { n.readTargets(t, n.cluster.Nodes) })
	t.Run("no process has ended by itself", func(t *testing.T) {
		for _, node := range n.cluster.Nodes {
			require.NoError(t, node.Crash())
		}
	})
}

func chosenFaults(t *testing.T) []string {
	known, chosen := slices.Sorted(maps.Keys(faults)), strings.Fields(os.Getenv("NETWORK_FAULTS"))
	require.Subset(t, known, chosen, "NETWORK_FAULTS")
	if len(chosen) == 0 {
		return known
	}
	return chosen
}

func start(t *testing.T) *network {
	hosts := newHosts(t)
	relay := newRelay(t, hosts.nodes)
	c := cluster.ForTest(t, cluster.Options{
		Nodes: nodeCount, Machines: hosts.machines(), TLS: true, PeerTLS: true, Kafka: true,
		// With so little log, rows reach their file soon, and a member soon needs a snapshot.
		Flags: []string{"--retained-log-bytes", "1MiB"},
	})
	return &network{traffic.Connect(t, c, hosts.dial), t, hosts, relay, c}
}

func (n *network) runRound(number int, isDelayed bool, kinds []string, random *rand.Rand) {
	if isDelayed {
		n.relay.separateAll()
		defer n.relay.separate()
	}
	measured, packets := n.relay.shortestRoundTrip(n.t), n.relay.packets.Load()
	fmt.Printf("%s round %d: the shortest round trip is %s\n", time.Now().Format(time.TimeOnly), number, milliseconds(measured))
	verdict := n.Round(number, func() {
		for _, kind := range kinds {
			// Each fault has a generator of its own, so a seed repeats the faults whatever the earlier ones have drawn.
			n.inject(kind, rand.New(rand.NewPCG(random.Uint64(), 0)))
		}
	})
	fmt.Printf("%s round %d: %s\n", time.Now().Format(time.TimeOnly), number, verdict)
	if isDelayed {
		require.GreaterOrEqual(n.t, measured, roundTrip)
		n.Count("rounds with the delay", 1)
		n.Count("packets delayed", int(n.relay.packets.Load()-packets))
	}
}

// leaderFirst returns the leader, and then the followers by their ids.
func (n *network) leaderFirst(t *testing.T) []*cluster.Node {
	leader := rig.Leader(t, n.cluster)
	return append([]*cluster.Node{leader}, without(n.cluster.Nodes, leader)...)
}

func (n *network) hostsOf(nodes ...*cluster.Node) (hosts []*host) {
	for _, node := range nodes {
		hosts = append(hosts, n.hosts.nodes[node.ID-1])
	}
	return hosts
}

func (n *network) testProofs(t *testing.T) {
	idle := filter{}
	defer idle.heal()
	idle.add(rule{from: n.hosts.nodes, to: n.hosts.nodes, only: "udp dport 9"})
	_, err := idle.dropped()
	require.Error(t, err)
	require.Len(t, n.withoutRepair(n.repairs()), nodeCount)
}

func without[T comparable](all []T, excluded ...T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(one T) bool { return slices.Contains(excluded, one) })
}

func milliseconds(duration time.Duration) string {
	return fmt.Sprintf("%.1f ms", duration.Seconds()*1000)
}
