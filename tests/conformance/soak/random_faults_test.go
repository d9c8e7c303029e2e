package soak

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const faultsPerRound = 3

type soak struct {
	*traffic.Traffic
	t       *testing.T
	cluster *cluster.Cluster
}

// TestRandomFaults runs checked traffic through all listeners, while one fault follows another.
func TestRandomFaults(t *testing.T) {
	length := time.Duration(rig.Setting(t, "SOAK_MINUTES", 60)) * time.Minute
	seed := rig.Setting(t, "SOAK_SEED", rand.IntN(1e9))
	fmt.Printf("SOAK_SEED=%d SOAK_MINUTES=%.0f\n", seed, length.Minutes())
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	rig.Switch(t, "10.0.0.100/24")
	c := cluster.ForTest(t, cluster.Options{Nodes: 3, Kafka: true, Flags: []string{"--lab"}})
	s := &soak{traffic.Connect(t, c, traffic.Direct), t, c}
	s.UseBatches()
	s.Start(max(length/12, 30*time.Second))
	usage := startSampling(t, func() []process { return []process{{c.Nodes[0].Pid(), c.Nodes[0].DataDir}} })

	for number, end := 1, time.Now().Add(length); time.Now().Before(end); number++ {
		var faults []string
		verdict := s.Round(number, func() {
			for range faultsPerRound {
				faults = append(faults, s.injectFault(random))
				s.AwaitProgress()
			}
		})
		fmt.Printf("%s round %d: %s; %s; %s\n", time.Now().Format(time.TimeOnly), number, strings.Join(faults, ", "), verdict, usage.latest())
	}
	usage.stop()
	s.Finish()
	t.Run("the native traffic has used batches", s.TestBatches)
	t.Run("memory, disk and descriptors level off", func(t *testing.T) { usage.testLevel(t, length, 3, 1.15) })
}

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
