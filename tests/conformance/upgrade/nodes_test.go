package upgrade

// What the person who upgrades does with the nodes, and sees of them.

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

type status struct{ FirstIndex, LastIndex int }

func (u *upgrade) status(node *cluster.Node) status {
	return ask[status](u.t, u, "cluster", "describe", fmt.Sprint(node.ID))
}

func (u *upgrade) log(node *cluster.Node) string {
	text, err := os.ReadFile(node.LogFile)
	require.NoError(u.t, err)
	return string(text)
}

// allow sets `feature_level_max` in the node's file.
func (u *upgrade) allow(node *cluster.Node, level int) {
	require.NoError(u.t, node.WriteSettings(fmt.Sprintf("%sfeature_level_max = %d\n", settings, level)))
}

// restart stops a node with SIGTERM, starts a program with the same flags, and waits until it is ready. An upgraded node
// holds the level.
func (u *upgrade) restart(node *cluster.Node, program string, meanwhile func()) {
	u.Note(node, "stops")
	node.Stop()
	if node.Program == earlier && program == later {
		u.allow(node, cluster.FeatureLevel)
	}
	if meanwhile != nil {
		meanwhile()
	}
	node.Program = program
	require.NoError(u.t, node.Start())
	rig.Leader(u.t, u.cluster)
	u.awaitProgress()
}

func (u *upgrade) lead(node *cluster.Node) {
	rig.Await(u.t, fmt.Sprint("node ", node.ID, " leads"), func() error {
		if rig.Leader(u.t, u.cluster) == node {
			return nil
		}
		_, err := u.cluster.Quorate("cluster", "transfer", "--to", fmt.Sprint(node.ID))
		return fmt.Errorf("it does not; transfer: %v", err)
	})
}

// catchUp restarts a follower after the leader has dropped the entries that it needs. Then a new member of its release visits.
func (u *upgrade) catchUp(node *cluster.Node, program string, leader *cluster.Node) {
	u.lead(leader)
	var logged int
	u.restart(node, program, func() {
		last, value := u.status(leader).LastIndex, make([]byte, 512<<10)
		rig.Await(u.t, "the log is cut", func() error {
			rand.Read(value)
			_, err := u.Call(leader, traffic.KVService, "Put", traffic.Fields{"key": []byte(traffic.SparePrefix + "bulk"), "value": value})
			first := u.status(leader).FirstIndex
			return unless(first > last+1, "it begins at %d, not after %d; put: %v", first, last, err)
		})
		logged = len(u.log(node))
	})
	require.Contains(u.t, u.log(node)[logged:], "installed a snapshot")
	u.visit(program, leader)
	require.Equal(u.t, leader.ID, rig.Leader(u.t, u.cluster).ID, "the other release may have sent a snapshot")
}

// visit adds a learner with an empty disk, which gets a full snapshot. It is compared with the others, and removed.
func (u *upgrade) visit(program string, leader *cluster.Node) {
	u.visitors++
	id, peer, learner := fmt.Sprint(len(u.cluster.Nodes)+u.visitors), rig.Address(u.t), &cluster.Node{Admin: rig.Address(u.t)}
	u.Quorate("cluster add %s --learner --id %s", peer, id)
	command := exec.Command(program, "node", "--id", id, "--join", leader.Peer, "--data-dir", rig.Dir(u.t),
		"--peer-listen", peer, "--listen", rig.Address(u.t), "--admin-listen", learner.Admin)
	command.Env = []string{}
	process := rig.Start(u.t, command)
	rig.Await(u.t, "the learner is ready", func() error { return unless(learner.Ready(), "it is not") })
	require.Contains(u.t, u.Quorate("cluster scrub"), "nodes 1, 2, 3, "+id+" have the same state")
	u.Quorate("cluster remove %s", id)
	process.Kill()
	log, err := os.ReadFile(process.Log)
	require.NoError(u.t, err)
	require.Contains(u.t, string(log), "installed a snapshot")
}

var levelRow, hashField = regexp.MustCompile(`(?m)^feature level +(.*)$`), regexp.MustCompile(`"hash":"\w+"`)

// awaitLevels waits for the values in the guide's table.
func (u *upgrade) awaitLevels(levels []string) {
	for i, level := range levels {
		rig.Await(u.t, fmt.Sprintf("node %d has the level %q", i+1, level), func() error {
			output, err := u.cluster.Quorate("cluster", "describe", fmt.Sprint(i+1))
			row := levelRow.FindSubmatch(output)
			return unless(row != nil && string(row[1]) == level, "%s%v", output, err)
		})
	}
}

// compareStates requires equal hashes and equal rows of all three nodes.
func (u *upgrade) compareStates() error {
	output, err := u.cluster.Quorate("cluster", "hash", "--output=json")
	hashes := hashField.FindAllString(string(output), -1)
	if err != nil || len(hashes) != 3 || len(slices.Compact(hashes)) != 1 {
		return fmt.Errorf("%s%v", output, err)
	}
	output, err = u.cluster.Quorate("cluster", "scrub")
	return unless(err == nil && strings.Contains(string(output), "nodes 1, 2, 3 have the same state"), "%s%v", output, err)
}

// requireRefusal starts the earlier program on the directory of a stopped node.
func (u *upgrade) requireRefusal(node *cluster.Node) {
	node.Program = earlier
	process := rig.Start(u.t, node.Command())
	rig.Await(u.t, "the earlier program exits", func() error { return unless(!process.Running(), "it runs") })
	output, err := os.ReadFile(process.Log)
	require.NoError(u.t, err)
	require.Contains(u.t, string(output), "newer version of Quorate")
}
