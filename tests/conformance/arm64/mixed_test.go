// Package arm64 runs a cluster of two nodes on x86-64 and one on ARM, the program in ARM_PROGRAM, under checked traffic.
//
// Each architecture leads once, and meanwhile sends a snapshot to the other. Persistent queries with floating-point
// functions run on both, and continue from each other's checkpoints.
package arm64

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const (
	// The cluster divides the queries evenly, so each node gets one.
	nodes = 3
	query = `CREATE QUERY q%d AS INSERT INTO STREAM 'results-%[1]d'
		SELECT x, LN(x) AS ln_x, POWER(x, 0.37) AS power_x, EXP(x / 100) AS exp_x, SIN(x) AS sin_x,
			STDDEV_POP(x) OVER (ORDER BY PROCTIME() ROWS UNBOUNDED PRECEDING) AS spread
		FROM numbers`
	numbersPerStep = 100

	lagBytes, lagValueBytes, lagBytesMax = 24 << 20, 256 << 10, 200 << 20
)

type mixed struct {
	*traffic.Traffic
	t       *testing.T
	cluster *cluster.Cluster
	numbers int // The input of the queries is 1 to this.
}

func TestMixedArchitectures(t *testing.T) {
	require.FileExists(t, os.Getenv("ARM_PROGRAM"))
	c := cluster.ForTest(t, cluster.Options{
		Nodes: nodes, Programs: []string{"", os.Getenv("ARM_PROGRAM"), ""}, Kafka: true, TLS: true, PeerTLS: true,
		// The emulated node is slow, and must stay the leader until it has sent its snapshot.
		Flags: []string{"--retained-log-bytes", "1MiB", "--election-timeout-min", "3s", "--election-timeout-max", "6s"},
	})
	x86, arm := c.Nodes[0], c.Nodes[1]
	m := &mixed{Traffic: traffic.Connect(t, c, traffic.Direct), t: t, cluster: c}
	m.sql("CREATE SOURCE numbers (x DOUBLE) FROM STREAM 'numbers'")
	for number := range nodes {
		m.sql(fmt.Sprintf(query, number))
	}
	m.Start(time.Hour)

	for round, pair := range [][2]*cluster.Node{{x86, arm}, {arm, x86}} {
		verdict := m.Round(round+1, func() {
			m.Quorate("cluster transfer --to %d", pair[0].ID)
			m.AwaitProgress()
			m.compute(nodes)
			m.sendSnapshot(pair[0], pair[1])
			m.compute(nodes)
		})
		fmt.Printf("node %d has led, and sent node %d a snapshot; %s\n%s\n", pair[0].ID, pair[1].ID, verdict, m.Quorate("cluster scrub"))
	}
	t.Run("each query has each result once, in order and right", m.testResults)
	m.Finish()
}

func (m *mixed) sql(statement string) string {
	output, err := m.cluster.Quorate("sql", "-e", statement)
	require.NoError(m.t, err)
	return string(output)
}

// compute waits until so many nodes own queries, and has them process more numbers.
func (m *mixed) compute(owners int) {
	await := func(what string) {
		rig.Await(m.t, what, func() error {
			shown, found := m.sql("SHOW QUERIES"), map[int]bool{}
			for _, row := range parse[struct{ Node, Events int }](m.t, shown) {
				if row.Node == 0 || row.Events != m.numbers || !m.cluster.Nodes[row.Node-1].Running() {
					return fmt.Errorf("not all have an owner and %d events:\n%s", m.numbers, shown)
				}
				found[row.Node] = true
			}
			if len(found) != owners {
				return fmt.Errorf("not %d owners:\n%s", owners, shown)
			}
			return nil
		})
	}
	await("each running node owns a query")
	var events strings.Builder
	for range numbersPerStep {
		m.numbers++
		fmt.Fprintf(&events, `{"type":"Counted","data":{"x":%d}}`+"\n", m.numbers)
	}
	require.NoError(m.t, os.WriteFile(filepath.Join(m.cluster.Dir, "numbers.jsonl"), []byte(events.String()), 0o644))
	m.Quorate("events append numbers numbers.jsonl")
	await("the queries have processed the numbers")
}

// sendSnapshot kills a follower, and writes more than the leader's log keeps.
func (m *mixed) sendSnapshot(leader, follower *cluster.Node) {
	const sent, installed = "quorate_snapshot_sent_total", "quorate_snapshot_installed_total"
	before, value := m.Metric(leader, sent), strings.Repeat(".", lagValueBytes)
	for size := lagBytes; m.Metric(leader, sent) == before || m.Metric(follower, installed) == 0; size *= 2 {
		require.Less(m.t, size, lagBytesMax, "node %d has sent node %d no snapshot", leader.ID, follower.ID)
		m.Quorate("cluster transfer --to %d", leader.ID)
		follower.Kill()
		m.compute(nodes - 1)
		for range size / lagValueBytes {
			m.Put(leader, traffic.SparePrefix+"large", value)
		}
		require.NoError(m.t, follower.Start())
		m.AwaitProgress()
	}
}

// The last digit of a function may differ between architectures.
func (m *mixed) testResults(t *testing.T) {
	for number := range nodes {
		results := parse[struct{ Data map[string]float64 }](t, m.Quorate("events read results-%d --limit 0", number))
		require.Len(t, results, m.numbers)
		for position, result := range results {
			x := float64(position + 1)
			require.InDeltaMapValues(t, map[string]float64{
				"x": x, "ln_x": math.Log(x), "power_x": math.Pow(x, 0.37), "exp_x": math.Exp(x / 100), "sin_x": math.Sin(x),
				"spread": math.Sqrt((x*x - 1) / 12),
			}, result.Data, 1e-9)
		}
	}
}

func parse[Row any](t *testing.T, lines string) (rows []Row) {
	for line := range strings.Lines(lines) {
		var row Row
		require.NoError(t, json.Unmarshal([]byte(line), &row), line)
		rows = append(rows, row)
	}
	return rows
}
