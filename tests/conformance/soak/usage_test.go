package soak

import (
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"quorate/conformance/rig"
)

const (
	// The last third may exceed the middle third by this factor. A leak from an empty start gives up to 1.67.
	tolerance = 1.15
	// Request ids are remembered for 10 minutes, and must have reached their level in the first third.
	shortestChecked = 30 * time.Minute
)

// usage samples the node that is never killed once a second, in megabytes.
type usage struct {
	stop         func()
	mutex        sync.Mutex
	memory, disk []float64
}

func (s *soak) startSampling() *usage {
	node := s.cluster.Nodes[0]
	pid := node.Pid()
	ctx, cancel := context.WithCancel(s.t.Context())
	var sampler sync.WaitGroup
	u := &usage{stop: func() { cancel(); sampler.Wait() }}
	s.t.Cleanup(u.stop)
	sampler.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			_, resident := rig.Usage(s.t, pid)
			u.mutex.Lock()
			u.memory, u.disk = append(u.memory, resident), append(u.disk, megabytesIn(node.DataDir))
			u.mutex.Unlock()
		}
	})
	return u
}

func (u *usage) latest() string {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	return fmt.Sprintf("node 1 has %.1f MB resident, %.0f MB on disk", u.memory[len(u.memory)-1], u.disk[len(u.disk)-1])
}

func (u *usage) testFlat(t *testing.T, length time.Duration) {
	const rows = 12
	fmt.Println("| minute | mean resident, MB | largest on disk, MB |\n|--:|--:|--:|")
	for row := range rows {
		fmt.Printf("| %.1f | %.1f | %.0f |\n", length.Minutes()*float64(row+1)/rows, mean(part(u.memory, row, rows)), slices.Max(part(u.disk, row, rows)))
	}
	// The log grows and shrinks by whole files, so a mean of the disk would depend on where a third begins.
	memory, disk := growth(u.memory, mean), growth(u.disk, slices.Max)
	fmt.Printf("last third / middle third: memory %.3f, disk %.3f; the limit is %.2f\n", memory, disk, tolerance)

	leaking := slices.Clone(u.memory)
	for i := range leaking {
		leaking[i] += 2 * mean(u.memory) * float64(i) / float64(len(leaking))
	}
	assert.Greater(t, growth(leaking, mean), tolerance, "the checker accepts a leak")
	if length < shortestChecked {
		fmt.Printf("NOT CHECKED: caches are still filling in less than %.0f minutes\n", shortestChecked.Minutes())
		return
	}
	assert.LessOrEqual(t, memory, tolerance, "the memory grows")
	assert.LessOrEqual(t, disk, tolerance, "the disk grows")
}

func growth(series []float64, summary func([]float64) float64) float64 {
	return summary(part(series, 2, 3)) / summary(part(series, 1, 3))
}

func part(series []float64, index, parts int) []float64 {
	return series[len(series)*index/parts : len(series)*(index+1)/parts]
}

func mean(series []float64) (result float64) {
	for _, value := range series {
		result += value / float64(len(series))
	}
	return result
}

func megabytesIn(dir string) (megabytes float64) {
	// A file may be deleted meanwhile.
	_ = filepath.Walk(dir, func(_ string, file fs.FileInfo, err error) error {
		if err == nil {
			megabytes += float64(file.Size()) / 1e6
		}
		return nil
	})
	return megabytes
}
