package xds

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

// gRPC pings its xDS server after five minutes, which no setting changes. The C core then waits for another minute.
const cutPauseMax, frozenPauseMax = 15 * time.Second, 7 * time.Minute

// TestOutages measures how long a client keeps an old policy after a fault of its node. A frozen node takes minutes,
// and is tested only with XDS_FREEZE=1.
func TestOutages(t *testing.T) {
	faults := []string{"cut", "mute", "deaf"}
	if os.Getenv("XDS_FREEZE") != "" {
		faults = append(faults, "freeze")
	}
	eachLanguage(t, cluster.Options{Nodes: 3, Flags: []string{"--lab"}}, func(m mesh) {
		m.backend("web", "v1", "--service-version v1")
		m.backend("web", "v2", "--service-version v2")
		for _, fault := range faults {
			for _, role := range []string{"leader", "follower"} {
				m.run(role+"_"+fault, func(m mesh) { m.leavesItsNode(role, fault) })
			}
		}
	})
}

func (m mesh) leavesItsNode(role, fault string) {
	m.publish("web", "routes: [{split: {v1: 100}}]")
	if m.language == "java" && fault == "freeze" {
		// Otherwise it connects to the frozen node again, and waits for that.
		m.t.Setenv("GRPC_EXPERIMENTAL_ENABLE_NEW_PICK_FIRST", "true")
		m.t.Setenv("GRPC_PF_USE_HAPPY_EYEBALLS", "true")
	}
	c := m.client("web")
	c.await("v1", method)
	node := m.connected()
	other := m.Nodes[node.ID%len(m.Nodes)]
	rig.Await(m.t, "the client's node is the "+role, func() error {
		leader, err := m.WaitLeader()
		if err != nil || (leader == node) == (role == "leader") {
			return err
		}
		next := map[string]int{"leader": node.ID, "follower": other.ID}[role]
		_, err = m.Quorate("cluster", "transfer", "--to", fmt.Sprint(next))
		return fmt.Errorf("it is not; the transfer: %v", err)
	})
	start, limit := time.Now(), cutPauseMax
	if fault == "freeze" {
		limit = frozenPauseMax
		node.Pause()
		defer node.Resume()
	} else {
		defer m.quorate("lab heal")
		for _, peer := range m.Nodes {
			links := map[string]string{"cut": "--from %[1]d --to %[2]d --both", "mute": "--from %[1]d --to %[2]d", "deaf": "--from %[2]d --to %[1]d"}
			if peer != node {
				m.quorate("lab link "+links[fault]+" --drop 1 --for 10m", node.ID, peer.ID)
			}
		}
		// A node that only receives would still pass the new policy on.
		m.awaitNoClients(node)
	}
	m.publish("web", "routes: [{split: {v2: 100}}]")
	for line := ""; line != "v2"; line = c.call(method) {
		require.False(m.t, strings.HasPrefix(line, "!"), "a call failed: %s", line)
		require.Less(m.t, time.Since(start), limit)
		time.Sleep(100 * time.Millisecond)
	}
	m.t.Logf("the client has the new policy after %.1f s", time.Since(start).Seconds())
}
