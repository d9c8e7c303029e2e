// Package upgrade takes three nodes to the next release under checked traffic, by the steps of
// docs/operations/cluster.md. This version plays that release, with the feature level for tests.
//
// The package `traffic` calls the native, etcd and Kafka listeners. shop.py adds a consumer group, shards, transactions
// and persistent queries, with the Python client. Both continue through all stages.
package upgrade

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

// With these, a busy machine causes no election, and a node that was stopped soon needs a snapshot.
const settings = `heartbeat_interval = "200ms"
election_timeout_min = "2s"
election_timeout_max = "3s"
retained_log_bytes = 4194304
`

const createView = "CREATE MATERIALIZED VIEW `shop/view` AS SELECT customer, SUM(n) AS total FROM `shop/orders` GROUP BY customer"

var earlier, later = os.Getenv("QUORATE_PROGRAM"), os.Getenv("NEXT_PROGRAM")

type upgrade struct {
	*traffic.Traffic
	t                *testing.T
	cluster          *cluster.Cluster
	shop             shop
	stages, visitors int
	// owners has the program that ran each query when it was last seen, and moves each change of that.
	owners map[string]string
	moves  map[[2]string]bool
}

func TestABusyClusterIsUpgraded(t *testing.T) {
	c := cluster.ForTest(t, cluster.Options{Nodes: 3, Kafka: true, Programs: []string{earlier, earlier, earlier}, Settings: settings})
	u := &upgrade{Traffic: traffic.Connect(t, c, traffic.Direct), t: t, cluster: c, owners: map[string]string{}, moves: map[[2]string]bool{}}
	one, two, three := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	u.createNamespace("shop")
	u.Quorate("user create shop/app --role shop/admin")
	u.shop = startShop(t, c, u.Quorate("token create shop/app"))
	u.shop.call(t, "start")
	_, err := c.Quorate("sql", "-e", createView)
	require.NoError(t, err)
	u.Start(90 * time.Second)
	u.Quorate("status")
	u.Quorate("backup save before-upgrade.qrb")

	old := fmt.Sprint(cluster.FeatureLevel)
	allowed := fmt.Sprintf("%d of %d", cluster.FeatureLevel, cluster.TestLevel)
	held := allowed + ", held"
	u.stage("all nodes run the earlier program", []string{old, old, old}, func() {})
	u.stage("an old leader sends a snapshot to the first new node", []string{held, old, old}, func() {
		u.catchUp(one, later, two)
	})
	u.stage("a new leader sends a snapshot to an old node", []string{held, old, old}, func() {
		u.catchUp(two, earlier, one)
	})
	u.stage("an old leader is upgraded, and the last old node leads", []string{held, held, old}, func() {
		u.lead(two)
		u.restart(two, later, nil)
		u.lead(three)
	})
	u.stage("all nodes are upgraded, and hold the level", []string{held, held, held}, func() {
		u.restart(three, later, nil)
		u.lead(three)
	})
	u.stage("the leader goes back, and leads again", []string{held, held, old}, func() {
		u.restart(three, earlier, nil)
		u.lead(three)
	})
	u.stage("it goes forward, and alone holds the level", []string{allowed, allowed, held}, func() {
		u.restart(three, later, nil)
		u.allow(one, cluster.TestLevel)
		u.allow(two, cluster.TestLevel)
	})

	next := fmt.Sprint(cluster.TestLevel)
	raised := []string{next, next, next}
	u.stage("the level rises", raised, func() { u.allow(three, cluster.TestLevel) })
	u.stage("the earlier program refuses a directory, and the leader is killed", raised, func() {
		u.restart(one, later, func() { u.requireRefusal(one) })
		leader := rig.Leader(t, c)
		leader.Kill()
		require.Error(t, u.compareStates(), "the comparison accepts a missing node")
		require.NoError(t, leader.Start())
		rig.Leader(t, c)
	})

	fmt.Println("the Python client's successes:", u.shop.call(t, "finish"))
	u.Finish()
	for _, check := range [][2]string{
		{"orders", "a key, its events, a watch and a subscription have each transaction once"},
		{"group", "the native group has handled each event in order, and keeps the parked ones"},
		{"shards", "each shard has its acknowledged writes, with rising tokens"},
		{"transactions", "two-phase commits of each stage keep their verdicts, and take effect once"},
		{"queries", "each persistent query has appended exactly its results"},
		{"view", "a materialized view has the events of both releases"},
	} {
		t.Run(check[1], func(t *testing.T) { u.shop.call(t, "check_"+check[0]) })
	}
	t.Run("each release has continued a query of the other", func(t *testing.T) {
		require.Equal(t, map[[2]string]bool{{earlier, later}: true, {later, earlier}: true}, u.moves)
	})
	t.Run("the busy namespace frees exactly what it has used", u.testBusyQuota)
	t.Run("the states are still equal, and no node has logged an error", func(t *testing.T) {
		require.NoError(t, u.compareStates())
		for _, node := range c.Nodes {
			for line := range strings.Lines(u.log(node)) {
				require.NotRegexp(t, ` ERROR |panicked`, line, "node %d", node.ID)
			}
		}
	})
}

// stage changes the cluster within a round of the traffic. Then each client must make progress, the nodes must report
// these feature levels, and their states must be equal.
func (u *upgrade) stage(name string, levels []string, change func()) {
	u.stages++
	verdict := u.Round(u.stages, func() {
		change()
		u.awaitLevels(levels)
		u.shop.call(u.t, "replace_member")
		u.shop.call(u.t, "leave_transactions_open")
		u.awaitProgress()
	})
	require.NoError(u.t, u.compareStates(), name)
	fmt.Printf("%s %s: %s\n", time.Now().Format(time.TimeOnly), name, verdict)
}

// awaitProgress also notes which release runs each query. A node that returns gets one from another.
func (u *upgrade) awaitProgress() {
	u.AwaitProgress()
	u.shop.call(u.t, "await_progress")
	for query, id := range u.shop.call(u.t, "query_owners") {
		if id == 0 || id > len(u.cluster.Nodes) {
			continue // It waits for a new owner.
		}
		before, now := u.owners[query], u.cluster.Nodes[id-1].Program
		if u.owners[query] = now; before != "" && before != now {
			u.moves[[2]string{before, now}] = true
		}
	}
}

// ask runs a command of the administrator, and decodes its output.
func ask[T any](t *testing.T, u *upgrade, args ...string) (result T) {
	t.Helper()
	output, err := u.cluster.Quorate(append(args, "--output=json")...)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(output, &result), "%s", output)
	return result
}

func unless(holds bool, format string, args ...any) error {
	if holds {
		return nil
	}
	return fmt.Errorf(format, args...)
}
