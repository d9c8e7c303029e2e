package network

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const samples, failovers = 51, 5

// latencies has the medians of one client, which is next to its node and sends one call at a time.
type latencies struct{ write, read, staleRead, lock time.Duration }

// testLatencies prints the tables of docs/operations/regions.md. It requires only that the delay has an effect.
func (n *network) testLatencies(t *testing.T) {
	defer n.relay.separate()
	rows := []string{"| Round trip between nodes | Client at | Write | Linearizable read | Stale read | Lock |", "|---|---|--:|--:|--:|--:|"}
	// measure takes positions in leaderFirst. It begins again if the leader has changed.
	measure := func(layout string, separate func([]*host), position int, place string) (result latencies) {
		rig.Await(t, "a measurement has one leader", func() (err error) {
			nodes := n.leaderFirst(t)
			term := n.Metric(nodes[0], termMetric)
			separate(n.hostsOf(nodes...))
			if result, err = n.measure(nodes[position]); err == nil && n.Metric(nodes[0], termMetric) != term {
				err = fmt.Errorf("term %d has ended", term)
			}
			return err
		})
		cells := []string{layout, place, milliseconds(result.write), milliseconds(result.read), milliseconds(result.staleRead), milliseconds(result.lock)}
		rows = append(rows, "| "+strings.Join(cells, " | ")+" |")
		return result
	}
	near := func([]*host) { n.relay.separate() }
	far := func([]*host) { n.relay.separateAll() }
	twoFar := func(hosts []*host) { n.relay.separate(hosts[:quorum], hosts[quorum:]) }
	measure("no delay", near, 0, "the leader")
	measure("no delay", near, 1, "a follower")
	require.GreaterOrEqual(t, measure("30 ms between all", far, 0, "the leader").write, roundTrip)
	require.GreaterOrEqual(t, measure("30 ms between all", far, 1, "a follower").write, 2*roundTrip)
	measure("30 ms to two followers", twoFar, 0, "the leader")
	require.GreaterOrEqual(t, measure("30 ms to two followers", twoFar, quorum, "a distant follower").write, roundTrip)

	rows = append(rows, "", "| Round trip between nodes | Measured | Pause of writes, median | Longest of five |", "|---|--:|--:|--:|")
	for _, layout := range []struct {
		name     string
		separate func([]*host)
	}{{"no delay", near}, {"30 ms between all", far}} {
		layout.separate(nil)
		pauses := n.measureFailovers(t)
		rows = append(rows, fmt.Sprintf("| %s | %s | %.2f s | %.2f s |",
			layout.name, milliseconds(n.relay.shortestRoundTrip(t)), median(pauses).Seconds(), slices.Max(pauses).Seconds()))
	}
	fmt.Printf("\n%s\n\n", strings.Join(rows, "\n"))
}

func (n *network) measure(node *cluster.Node) (result latencies, err error) {
	key, lock := []byte(traffic.SparePrefix+"latency"), traffic.SparePrefix+"latency"
	var writes, reads, staleReads, locks []time.Duration
	// After a failure, call does nothing.
	call := func(times *[]time.Duration, service, name string, request traffic.Fields) (got traffic.Response) {
		if began := time.Now(); err == nil {
			got, err = n.Call(node, service, name, request)
			*times = append(*times, time.Since(began))
		}
		return got
	}
	for range samples {
		call(&writes, traffic.KVService, "Put", traffic.Fields{"key": key, "value": make([]byte, 256)})
		call(&reads, traffic.KVService, "Range", traffic.Fields{"key": key})
		call(&staleReads, traffic.KVService, "Range", traffic.Fields{"key": key, "stale": true})
		grant := call(&locks, traffic.LockService, "Acquire", traffic.Fields{"name": lock, "owner": "latency", "ttl": "10s"})
		call(new([]time.Duration), traffic.LockService, "Release", traffic.Fields{"name": lock, "fencing_token": grant.FencingToken})
	}
	if err != nil {
		return result, err
	}
	return latencies{median(writes), median(reads), median(staleReads), median(locks)}, nil
}

// measureFailovers drops all packets between the leader and its peers, and times how long writes at the others pause.
func (n *network) measureFailovers(t *testing.T) (pauses []time.Duration) {
	for range failovers {
		nodes, rules := n.leaderFirst(t), filter{}
		// The leader's own rules come first and take one step, so the time starts when it stops to commit.
		leader, followers := n.hostsOf(nodes[0]), n.hostsOf(nodes[1:]...)
		rules.add(rule{from: followers, to: leader})
		began := time.Now()
		rules.add(rule{from: leader, to: followers})
		pauses = append(pauses, time.Since(began)+n.untilWrites(t, nodes[1:]))
		rules.heal()
		n.untilWrites(t, nodes)
	}
	return pauses
}

func median(times []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(times))[len(times)/2]
}
