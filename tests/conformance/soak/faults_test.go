package soak

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

// injectFault applies one random fault for 1 to 6 seconds, waits until the cluster has recovered, and describes it.
// It never kills the first node, because a restart would hide a leak.
func (s *soak) injectFault(random *rand.Rand) string {
	// Each fault draws the same numbers, so a seed repeats its faults whichever node leads.
	kind, victim, atLeader := random.IntN(7), s.cluster.Nodes[random.IntN(3)], random.IntN(2) == 0
	mortal := s.cluster.Nodes[1+random.IntN(2)]
	duration := time.Second + time.Duration(random.Int64N(int64(5*time.Second)))
	leader := rig.Leader(s.t, s.cluster)
	if atLeader {
		victim = leader
	}

	var name string
	var heal func()
	switch kind {
	case 0, 1:
		if victim.ID == 1 {
			victim = mortal
		}
		name, heal = "kill", s.kill(victim)
	case 2:
		if victim.ID == 1 {
			victim = mortal
		}
		name, heal = "kill of a majority with", s.kill(s.cluster.Nodes[1:]...)
	case 3, 4:
		victim.Pause()
		name, heal = "pause", victim.Resume
	case 5:
		name, heal = "cut", s.isolate(victim, "--cut")
	case 6:
		name, heal = "silent cut", s.isolate(victim, "--drop 1")
	}
	role := "follower"
	if victim == leader {
		role = "leader"
	}
	s.Count(fmt.Sprintf("faults: %s (%s)", name, role), 1)
	description := fmt.Sprintf("%s %s %d", name, role, victim.ID)
	s.Note(victim, name)
	time.Sleep(duration)
	heal()
	s.Note(victim, "healed")
	rig.Leader(s.t, s.cluster)
	return description
}

func (s *soak) kill(nodes ...*cluster.Node) (restart func()) {
	for _, node := range nodes {
		node.Kill()
	}
	return func() {
		for _, node := range nodes {
			require.NoError(s.t, node.Start())
		}
	}
}

// isolate breaks the links between a node and its peers, and waits until the node notices. Clients still reach it.
func (s *soak) isolate(node *cluster.Node, how string) (heal func()) {
	for _, peer := range s.cluster.Nodes {
		if peer != node {
			s.Quorate("lab link --from %d --to %d --both %s --for 10m", node.ID, peer.ID, how)
		}
	}
	rig.Await(s.t, "the node is cut off", func() error {
		if node.Ready() {
			return errors.New("it is ready")
		}
		return nil
	})
	return func() { s.Quorate("lab heal") }
}
