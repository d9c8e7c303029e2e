package network

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const termMetric = "quorate_raft_term"

var probe = traffic.Fields{"key": []byte(traffic.SparePrefix + "probe")}

// fault is one fault in progress.
type fault struct {
	*network
	random *rand.Rand
	// nodes has the leader at the start, and then the followers in a random order.
	nodes []*cluster.Node
	// victim is that leader in two of three faults, and otherwise a follower.
	victim   *cluster.Node
	filter   filter
	duration time.Duration
}

// inject applies a fault, and waits until all clients have recovered from it.
func (n *network) inject(kind string, random *rand.Rand) {
	f := &fault{network: n, random: random, nodes: n.leaderFirst(n.t), filter: filter{}}
	followers := f.nodes[1:]
	random.Shuffle(len(followers), func(i, j int) { followers[i], followers[j] = followers[j], followers[i] })
	f.victim = f.nodes[random.IntN(3)/2]
	// TCP survives a short fault. A long one outlasts the keep-alives of nodes and of clients.
	f.duration = time.Duration(1+random.IntN(10)) * time.Second
	if random.IntN(6) == 0 {
		f.duration += 35 * time.Second
	}
	term := n.Metric(f.nodes[0], termMetric)
	fmt.Printf("%s   %s, led by %d:", time.Now().Format(time.TimeOnly), kind, f.nodes[0].ID)
	defer fmt.Println()
	faults[kind](f)
	terms := n.Metric(rig.Leader(n.t, n.cluster), termMetric) - term
	f.report("%d new terms", terms)
	n.AwaitProgress()
	n.Count("faults: "+kind, 1)
}

func (f *fault) report(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	fmt.Print(" ", text, ";")
	f.Note(f.victim, text)
}

func (f *fault) others() []*cluster.Node { return without(f.nodes, f.victim) }

// partition drops packets until the clients of all `serving` nodes have made progress. The nodes that are `cutOff` must
// refuse calls from the first moment.
func (f *fault) partition(rules []rule, serving, cutOff []*cluster.Node) {
	f.filter.add(rules...)
	f.expect(serving, cutOff)
	f.heal()
}

func (f *fault) expect(serving, cutOff []*cluster.Node) {
	var refusals sync.WaitGroup
	defer refusals.Wait()
	for _, node := range cutOff {
		for _, call := range []string{"Put", "Range"} {
			refusals.Go(func() {
				_, err := f.Call(node, traffic.KVService, call, probe)
				assert.Error(f.t, err, "%s has succeeded at node %d, which reaches no quorum", call, node.ID)
			})
		}
	}
	if len(serving) > 0 {
		began := time.Now()
		f.report("%s write after %.1f s", ids(serving), f.untilWrites(f.t, serving).Seconds())
		f.AwaitProgressAt(len(serving), serving)
		f.report("progress after %.0f s", time.Since(began).Seconds())
	}
	for _, node := range cutOff {
		rig.Await(f.t, fmt.Sprintf("node %d notices that it is cut off", node.ID), func() error {
			if node.Ready() {
				return errors.New("it is ready")
			}
			return nil
		})
	}
}

// heal ends the rules after the fault's duration, once each host has dropped packets.
func (f *fault) heal() {
	time.Sleep(f.duration)
	var packets int
	rig.Await(f.t, "the rules have dropped packets", func() (err error) {
		packets, err = f.filter.dropped()
		return err
	})
	f.Count("packets dropped", packets)
	f.filter.heal()
	f.report("%d packets dropped; healed %.0f s later; all write after %.1f s", packets, f.duration.Seconds(), f.untilWrites(f.t, f.nodes).Seconds())
}

// untilWrites returns how long it takes until a write has succeeded at each node. Attempts overlap, so that one that
// hangs does not count.
func (n *network) untilWrites(t *testing.T, nodes []*cluster.Node) time.Duration {
	began := time.Now()
	var written sync.Map
	rig.Await(t, "each node has accepted a write", func() (err error) {
		for _, node := range nodes {
			if _, found := written.Load(node); found {
				continue
			}
			err = errors.Join(err, fmt.Errorf("node %d has not", node.ID))
			go func() {
				if _, err := n.Call(node, traffic.KVService, "Put", probe); err == nil {
					written.LoadOrStore(node, time.Since(began))
				}
			}()
		}
		return err
	})
	var longest time.Duration
	for _, duration := range written.Range {
		longest = max(longest, duration.(time.Duration))
	}
	return longest
}

func (f *fault) isolation() []rule { return cut(f.hostsOf(f.victim), f.hostsOf(f.others()...)) }

func (f *fault) cutOffVictim(rules ...rule) {
	f.partition(rules, f.others(), []*cluster.Node{f.victim})
}

// isolate cuts a node off from its peers. Its clients still reach it.
func (f *fault) isolate() { f.cutOffVictim(f.isolation()...) }

// unplug cuts a node off from its clients too, as the loss of its machine does.
func (f *fault) unplug() {
	victim := f.hostsOf(f.victim)
	f.cutOffVictim(append(f.isolation(), rule{from: f.hosts.clients, to: victim}, rule{from: victim, to: f.hosts.clients[f.victim.ID-1:][:1]})...)
}

// split leaves the leader with one follower.
func (f *fault) split() {
	minority, majority := f.nodes[:2], f.nodes[2:]
	f.partition(cut(f.hostsOf(minority...), f.hostsOf(majority...)), majority, minority)
}

func (f *fault) splitWithoutQuorum() {
	f.partition(cut(slices.Collect(slices.Chunk(f.hostsOf(f.nodes...), 2))...), nil, f.nodes)
}

func (f *fault) dropIncoming() {
	f.cutOffVictim(rule{from: f.hostsOf(f.others()...), to: f.hostsOf(f.victim)})
}

func (f *fault) dropOutgoing() {
	f.cutOffVictim(rule{from: f.hostsOf(f.victim), to: f.hostsOf(f.others()...)})
}

// blockDialling drops the connections that a node dials, or those that are dialled to it. The others must suffice.
func (f *fault) blockDialling() {
	blocked := rule{from: f.hostsOf(f.victim), to: f.hostsOf(f.others()...), only: fmt.Sprint("tcp dport ", cluster.PeerPort)}
	if f.random.IntN(2) == 0 {
		blocked.from, blocked.to = blocked.to, blocked.from
	}
	f.filter.add(blocked)
	f.expect(f.nodes, nil)
	// A tunnel that an earlier fault has left passes the rule. After a restart, each pair must connect anew.
	f.victim.Stop()
	require.NoError(f.t, f.victim.Start())
	f.report("%d has restarted", f.victim.ID)
	f.expect(f.nodes, nil)
	f.heal()
}

// bridge makes two pairs, which only the fifth node links. Then it cuts the pairs too, so that only this node can lead.
func (f *fault) bridge() {
	hosts := f.hostsOf(f.nodes...)
	f.filter.add(cut(hosts[0:2], hosts[2:4])...)
	f.AwaitProgressAt(quorum, f.nodes)
	f.report("progress with %d as the bridge", f.nodes[4].ID)
	f.partition(slices.Concat(cut(hosts[0:1], hosts[1:2]), cut(hosts[2:3], hosts[3:4])), f.nodes, nil)
}

// loseEverywhere loses packets between all nodes, and between nodes and clients.
func (f *fault) loseEverywhere() {
	percent := 1 + f.random.IntN(10)
	f.report("%d %%", percent)
	all := slices.Concat(f.hosts.nodes, f.hosts.clients)
	f.partition([]rule{{from: all, to: all, only: lose(percent)}}, f.nodes, nil)
}

// loseAtOne leaves one node with links that neither work nor fail.
func (f *fault) loseAtOne() {
	percent := 20 + f.random.IntN(41)
	if f.victim == f.nodes[0] {
		percent += 30 // With less, it may stay the leader, and clients time out.
	}
	f.report("%d %%", percent)
	rules := f.isolation()
	for i := range rules {
		rules[i].only = lose(percent)
	}
	f.partition(rules, f.others(), nil)
}

func (f *fault) moveRunning() { f.move(func() {}, func() {}) }

func (f *fault) moveWithRestart() {
	f.move(f.victim.Stop, func() { require.NoError(f.t, f.victim.Start()) })
}

// move gives a node a new address, which two of its peers cannot resolve. The node must serve under one of them as the
// leader, and must lead them.
func (f *fault) move(before, after func()) {
	moved, fresh, stale := f.hostsOf(f.victim)[0], f.others()[:2], f.others()[2:]
	old := moved.address()
	before()
	moved.move()
	f.hosts.publish(append(f.hostsOf(fresh...), moved)...)
	after()
	f.report("%d is at %s, but for %s at %s", f.victim.ID, moved.address(), ids(stale), old)
	f.expect(f.others(), nil)
	for _, leader := range []*cluster.Node{stale[0], f.victim} {
		rig.Await(f.t, fmt.Sprintf("node %d leads", leader.ID), func() error {
			_, err := f.cluster.Quorate("cluster", "transfer", "--to", fmt.Sprint(leader.ID))
			return err
		})
		f.report("led by %d", leader.ID)
		f.expect(f.nodes, nil)
	}
	for _, peer := range f.hostsOf(stale...) {
		require.Equal(f.t, []string{old}, peer.resolve(moved.name()))
		require.NotEmpty(f.t, peer.Run("", "ss", "--tcp", "--no-header", "state", "established", "dst", moved.address()))
	}
	f.hosts.publish(f.hosts.nodes...)
}

func ids(nodes []*cluster.Node) string {
	var texts []string
	for _, node := range nodes {
		texts = append(texts, fmt.Sprint(node.ID))
	}
	slices.Sort(texts)
	return strings.Join(texts, ",")
}
