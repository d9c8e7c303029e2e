// Package archive runs quorate-archive against SeaweedFS's S3, as its users do. It prints times, but judges none.
package archive

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const faultsPerRound, restoredIndexes = 4, 20

// site has a cluster under traffic, its two archivers and its standby.
type site struct {
	archive
	*traffic.Traffic
	t          *testing.T
	random     *rand.Rand
	archivers  [2]*rig.Process
	standby    *rig.Process
	standbyDir string
}

func TestDisaster(t *testing.T) {
	seed := rig.Setting(t, "ARCHIVE_SEED", rand.IntN(1e9))
	fmt.Printf("ARCHIVE_SEED=%d\n", seed)
	b, c := startBucket(t), cluster.ForTest(t, cluster.Options{Nodes: 3, Kafka: true})
	s := &site{archive: newArchive(t, b, c, "disaster"), t: t, random: rand.New(rand.NewPCG(uint64(seed), 0)), standbyDir: rig.Dir(t)}
	s.Traffic = traffic.Connect(t, c, traffic.Direct)
	s.Start(30 * time.Second)
	journal := s.StartJournal()
	s.restartArchivers(0, 1)
	s.awaitArchived(t)
	s.standby = s.startStandby(t, s.standbyDir)

	stopSampling := s.sampleStates()
	s.injectFaults()
	samples := stopSampling()
	s.Finish()
	archived := time.Now()
	require.Positive(t, awaitStandby(t, s.standby, s.awaitArchived(t).Index).HashesChecked)
	// Only the journal still writes. The disaster must not follow the archivers' rhythm.
	time.Sleep(time.Duration(s.random.Int64N(int64(2 * time.Second))))
	destroyed := s.destroy()
	journal.Stop()

	stop(t, s.standby)
	b.proxy.Close() // It waits for the archivers' last requests.
	var promoted moment
	began := time.Now()
	s.read(t, "promote", "--data-dir", s.standbyDir).into(t, &promoted)
	successor := cluster.ForTest(t, cluster.Options{Kafka: true, DataDir: s.standbyDir})
	fmt.Printf("promoted at index %d, and ready after %.1f s\n", promoted.Index, time.Since(began).Seconds())

	var contents traffic.Contents
	t.Run("the promoted standby has one prefix of the writes of all protocols", func(t *testing.T) {
		contents = journal.Read(t, successor)
		lost := journal.RequirePrefix(t, contents, archived)
		first := slices.MinFunc(append(lost, destroyed), time.Time.Compare)
		fmt.Printf("lost %d acknowledged writes, of the last %.2f s\n", len(lost), destroyed.Sub(first).Seconds())
	})
	t.Run("a cluster from the last moment has the same", func(t *testing.T) {
		file, at := s.restore(t)
		require.Equal(t, promoted, at)
		require.Equal(t, contents, journal.Read(t, cluster.ForTest(t, cluster.Options{Nodes: 3, Kafka: true, Flags: []string{"--restore", file}})))
	})
	t.Run("the archive is complete and has the hashes that it recorded", func(t *testing.T) {
		found := s.verify(t)
		fmt.Printf("%+v\n", found)
		require.True(t, found.Gaps == 0 && found.Hashes > 1 && found.Bases > 1, "%+v", found)
	})
	t.Run("the backups of 20 random indexes have the hashes that the cluster had there", func(t *testing.T) {
		indexes := slices.Sorted(maps.Keys(samples))
		for _, position := range s.random.Perm(len(indexes))[:restoredIndexes] {
			s.requireState(t, samples[indexes[position]])
		}
	})
}

// sampleStates collects the nodes' hashes at random times, until the returned function is called and there are enough.
func (s *site) sampleStates() func() map[int64]state {
	samples, stopped := map[int64]state{}, make(chan struct{})
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for {
			// A node may be down. Finish compares the nodes with each other.
			all, _ := states(s.archive.cluster)
			for _, one := range all {
				samples[one.Index] = one
			}
			enough := stopped
			if len(samples) < restoredIndexes {
				enough = nil
			}
			select {
			case <-enough:
				return
			case <-s.t.Context().Done():
				return
			case <-time.After(rand.N(10 * time.Second)):
			}
		}
	})
	s.t.Cleanup(sampler.Wait)
	return func() map[int64]state {
		close(stopped)
		sampler.Wait()
		return samples
	}
}

// awaitCurrent waits until the archive has all that is acknowledged. Unlike awaitArchived, it makes no node hash its state.
func (s *site) awaitCurrent() {
	client := s.Etcd(rig.Leader(s.t, s.archive.cluster))
	ctx, cancel := context.WithTimeout(s.t.Context(), rig.Timeout)
	defer cancel()
	status, err := client.Status(ctx, client.Endpoints()[0])
	require.NoError(s.t, err)
	s.awaitIndex(s.t, int64(status.RaftAppliedIndex))
}

// wait lets a fault last. Some last longer than the time limit of a write to the bucket. The clients must not notice.
func (s *site) wait() {
	time.Sleep(time.Duration(s.random.Int64N(int64(7 * time.Second))))
	s.AwaitProgress()
}

func (s *site) killArchivers(numbers ...int) {
	for _, number := range numbers {
		requireRunning(s.t, s.archivers[number])
		s.archivers[number].Kill()
	}
}

func (s *site) restartArchivers(numbers ...int) {
	for _, number := range numbers {
		s.archivers[number] = s.startArchiver(s.t, "--base-every", "30s", "--hash-every", "10s")
	}
}

func (s *site) faults() map[string]func(one int) {
	faults := map[string]func(int){
		"an archiver is killed": func(one int) {
			s.killArchivers(one)
			s.awaitCurrent()
			s.restartArchivers(one)
		},
		"both archivers are killed": func(int) {
			s.killArchivers(0, 1)
			s.wait()
			s.restartArchivers(0, 1)
		},
		"an archiver is frozen, and then the only one": func(one int) {
			require.NoError(s.t, s.archivers[one].Signal(syscall.SIGSTOP))
			s.wait()
			s.awaitCurrent()
			require.NoError(s.t, s.archivers[one].Signal(syscall.SIGCONT))
			s.killArchivers(1 - one)
			s.awaitCurrent()
			s.restartArchivers(1 - one)
		},
		"the standby is killed": func(int) {
			s.standby.Kill()
			s.wait()
			s.standby = s.startStandby(s.t, s.standbyDir)
		},
		"the leader is killed": func(int) {
			leader := rig.Leader(s.t, s.archive.cluster)
			leader.Kill()
			rig.Leader(s.t, s.archive.cluster)
			require.NoError(s.t, leader.Start())
			rig.Leader(s.t, s.archive.cluster)
		},
		"the archivers are killed while their writes hang": func(int) {
			s.bucket.fail(s.t, "hangs, with late effects", func() {
				s.killArchivers(0, 1)
				s.restartArchivers(0, 1)
				s.wait()
			})
		},
	}
	for name := range bucketFaults {
		faults["the bucket has "+name] = func(int) { s.bucket.fail(s.t, name, s.wait) }
	}
	return faults
}

func (s *site) injectFaults() {
	faults := s.faults()
	maps.DeleteFunc(faults, func(name string, _ func(int)) bool { return !strings.Contains(name, os.Getenv("ARCHIVE_FAULTS")) })
	require.NotEmpty(s.t, faults, "ARCHIVE_FAULTS is in the name of no fault")
	var rounds [][]string
	for range rig.Setting(s.t, "ARCHIVE_ROUNDS", 1) {
		names := slices.Sorted(maps.Keys(faults))
		s.random.Shuffle(len(names), func(one, other int) { names[one], names[other] = names[other], names[one] })
		rounds = slices.AppendSeq(rounds, slices.Chunk(names, faultsPerRound))
	}
	for number, round := range rounds {
		verdict := s.Round(number+1, func() {
			for _, name := range round {
				faults[name](s.random.IntN(len(s.archivers)))
				ended := time.Now()
				s.awaitCurrent()
				requireRunning(s.t, s.archivers[0], s.archivers[1], s.standby)
				fmt.Printf("%s %s: the archive was current %.1f s later\n", ended.Format(time.TimeOnly), name, time.Since(ended).Seconds())
				s.AwaitProgress()
			}
		})
		fmt.Printf("round %d: %s\n", number+1, verdict)
	}
}

// destroy kills the nodes and the archivers at once, and deletes the nodes' disks.
func (s *site) destroy() time.Time {
	requireRunning(s.t, s.archivers[:]...)
	var kills sync.WaitGroup
	now := time.Now()
	for _, archiver := range s.archivers {
		kills.Go(archiver.Kill)
	}
	for _, node := range s.archive.cluster.Nodes {
		kills.Go(node.Kill)
	}
	kills.Wait()
	for _, node := range s.archive.cluster.Nodes {
		require.NoError(s.t, os.RemoveAll(node.DataDir))
	}
	return now
}
