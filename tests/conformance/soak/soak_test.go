// Package soak runs three nodes with permissions for a long time, under random faults and checked traffic.
package soak

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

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

func TestSoak(t *testing.T) {
	length := time.Duration(rig.Setting(t, "SOAK_MINUTES", 60)) * time.Minute
	seed := rig.Setting(t, "SOAK_SEED", rand.IntN(1e9))
	fmt.Printf("SOAK_SEED=%d SOAK_MINUTES=%.0f\n", seed, length.Minutes())
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	c := cluster.ForTest(t, cluster.Options{Nodes: 3, Kafka: true, Flags: []string{"--lab"}})
	s := &soak{traffic.Connect(t, c, traffic.Direct), t, c}
	s.UseBatches()
	s.Start(max(length/12, 30*time.Second))
	usage := s.startSampling()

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
	t.Run("memory and disk stay flat", func(t *testing.T) { usage.testFlat(t, length) })
}
