package network

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const (
	repairsMetric, snapshotsMetric = "quorate_repairs_total", "quorate_snapshot_installed_total"
	// Only every third row is damaged, and each is larger than a block. So no two damaged ranges touch.
	targets, targetSpacing, targetBytes = 16, 3, 8 << 10
	targetsPerNode                      = 2
	// A leader keeps up to 16 MiB in memory for a member that lags, whatever its settings.
	lagBytes, lagValueBytes, lagBytesMax = 24 << 20, 256 << 10, 200 << 20
)

func targetKey(row int) string    { return fmt.Sprintf("%starget/%02d", traffic.SparePrefix, row) }
func targetMarker(row int) string { return fmt.Sprintf("<the middle of target %02d>", row) }

func targetValue(row int) string {
	half := strings.Repeat(".", targetBytes/2)
	return half + targetMarker(row) + half
}

// writeTargets writes the rows in which bits flip. They are never written again, so only a repair can restore them.
func (n *network) writeTargets() {
	for row := range targets * targetSpacing {
		n.Put(n.cluster.Nodes[0], targetKey(row), targetValue(row))
	}
}

// readTargets requires the right values from these nodes' own states, through both listeners for keys.
func (n *network) readTargets(t *testing.T, nodes []*cluster.Node) {
	for row := range targets * targetSpacing {
		for _, node := range nodes {
			rig.Await(t, fmt.Sprintf("node %d returns %s", node.ID, targetKey(row)), func() error {
				values, err := n.readTarget(node, row)
				if err == nil {
					require.Equal(t, []string{targetValue(row)}, values, "%s at node %d", targetKey(row), node.ID)
				} else {
					require.True(t, traffic.IsTransient(err), "%s at node %d: %v", targetKey(row), node.ID, err)
				}
				return err
			})
		}
	}
}

func (n *network) readTarget(node *cluster.Node, row int) (values []string, err error) {
	if row%2 == 0 {
		got, err := n.Call(node, traffic.KVService, "Range", traffic.Fields{"key": []byte(targetKey(row)), "stale": true})
		for _, kv := range got.Kvs {
			values = append(values, string(kv.Value))
		}
		return values, err
	}
	ctx, cancel := context.WithTimeout(n.t.Context(), rig.Timeout/10)
	defer cancel()
	got, err := n.Etcd(node).Get(ctx, targetKey(row), clientv3.WithSerializable())
	if err != nil {
		return nil, err
	}
	for _, kv := range got.Kvs {
		values = append(values, string(kv.Value))
	}
	return values, nil
}

// flipBits damages rows of its own on each member, and one more row on all members but one. Then it cuts a node off, so
// that the others repair themselves without it. Either readers or the scrub meet the damage first.
func (f *fault) flipBits() {
	rows, keeper, before := f.random.Perm(targets), f.others()[0], f.repairs()
	damage := func(nodes []*cluster.Node) {
		for _, node := range nodes {
			for _, row := range rows[1+(node.ID-1)*targetsPerNode:][:targetsPerNode] {
				f.flip(node, row*targetSpacing)
			}
			if node != keeper {
				f.flip(node, rows[0]*targetSpacing)
			}
		}
	}
	damage(f.nodes)
	f.filter.add(f.isolation()...)
	if f.random.IntN(2) == 0 {
		f.readTargets(f.t, f.others())
		f.report("read during the cut")
	}
	f.expect(f.others(), []*cluster.Node{f.victim})
	f.heal()
	rig.Await(f.t, "each member has repaired itself, and the scrub finds nothing", func() error {
		if _, err := f.cluster.Quorate("cluster", "scrub"); err != nil {
			return err
		}
		// A snapshot may have replaced the damaged rows unnoticed, or a merge had copied them just before.
		if nodes := f.withoutRepair(before); len(nodes) > 0 {
			damage(nodes[:1])
			return fmt.Errorf("%s have counted no repair", ids(nodes))
		}
		return nil
	})
	f.readTargets(f.t, f.nodes)
	for node, count := range f.repairs() {
		f.Count(fmt.Sprint("repairs counted by node ", node.ID), count-before[node])
	}
	f.report("all repaired")
}

// flip changes one bit in each intact copy of a row in a running node's file. It waits until there is one.
func (f *fault) flip(node *cluster.Node, row int) {
	marker, path := []byte(targetMarker(row)), filepath.Join(node.DataDir, "state", "rows")
	rig.Await(f.t, fmt.Sprintf("%s has %s", path, marker), func() error {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		file, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer file.Close()
		// The node must not reuse a page between the second look and the write.
		node.Pause()
		defer node.Resume()
		err = os.ErrNotExist
		for offset, found := 0, make([]byte, len(marker)); ; offset++ {
			distance := bytes.Index(content[offset:], marker)
			if distance < 0 {
				return err
			}
			offset += distance
			if _, failure := file.ReadAt(found, int64(offset)); failure == nil && bytes.Equal(found, marker) {
				found[f.random.IntN(len(found))] ^= 1 << f.random.IntN(8)
				_, err = file.WriteAt(found, int64(offset))
				require.NoError(f.t, err)
				f.Count("bits flipped", 1)
			}
		}
	})
}

func (n *network) repairs() map[*cluster.Node]int {
	counts := map[*cluster.Node]int{}
	for _, node := range n.cluster.Nodes {
		counts[node] = n.Metric(node, repairsMetric)
	}
	return counts
}

func (n *network) withoutRepair(before map[*cluster.Node]int) (nodes []*cluster.Node) {
	for node, count := range n.repairs() {
		if count == before[node] {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// lag cuts a node off while the others write more than their logs keep.
func (f *fault) lag() {
	before, value := f.Metric(f.victim, snapshotsMetric), strings.Repeat(".", lagValueBytes)
	for size := lagBytes; f.Metric(f.victim, snapshotsMetric) == before; size *= 2 {
		require.Less(f.t, size, lagBytesMax, "node %d has never needed a snapshot", f.victim.ID)
		f.filter.add(f.isolation()...)
		f.expect(f.others(), []*cluster.Node{f.victim})
		for range size / lagValueBytes {
			f.Put(f.others()[0], traffic.SparePrefix+"large", value)
		}
		f.report("%d MiB written", size>>20)
		f.heal()
		f.AwaitProgress()
	}
	f.report("%d has installed a snapshot", f.victim.ID)
	f.Count("snapshots installed after a lag", 1)
}
