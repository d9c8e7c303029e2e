package soak

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// Caches, and the request ids of 10 minutes, must have reached their level before the parts that are compared.
const shortestChecked = 30 * time.Minute

type process struct {
	pid     int
	dataDir string
}

// series has a node's usage in each second. Memory and disk are in megabytes.
type series struct{ memory, disk, descriptors []float64 }

type usage struct {
	stop  func()
	mutex sync.Mutex
	nodes []series
}

func startSampling(t *testing.T, processes func() []process) *usage {
	ctx, cancel := context.WithCancel(t.Context())
	var sampler sync.WaitGroup
	u := &usage{stop: func() { cancel(); sampler.Wait() }, nodes: make([]series, len(processes()))}
	t.Cleanup(u.stop)
	sampler.Go(func() {
		for start, second := time.Now(), 1; ctx.Err() == nil; second++ {
			for i, p := range processes() {
				u.sample(&u.nodes[i], p)
			}
			time.Sleep(time.Until(start.Add(time.Duration(second) * time.Second)))
		}
	})
	return u
}

// sample records zeros for a process that has ended.
func (u *usage) sample(node *series, p process) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.pid))
	descriptors, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.pid))
	var kibibytes float64
	_, resident, _ := strings.Cut(string(status), "VmRSS:")
	_, _ = fmt.Sscan(resident, &kibibytes)
	disk := megabytesIn(p.dataDir)

	u.mutex.Lock()
	defer u.mutex.Unlock()
	node.memory = append(node.memory, kibibytes*1024/1e6)
	node.disk = append(node.disk, disk)
	node.descriptors = append(node.descriptors, float64(len(descriptors)))
}

func (u *usage) latest() string {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	var nodes []string
	for _, node := range u.nodes {
		if last := len(node.memory) - 1; last >= 0 {
			nodes = append(nodes, fmt.Sprintf("%.0f MB resident, %.0f MB on disk", node.memory[last], node.disk[last]))
		}
	}
	return strings.Join(nodes, "; ")
}

// testLevel divides the run into equal parts. The last may exceed the one before by the factor `tolerance`.
func (u *usage) testLevel(t *testing.T, length time.Duration, parts int, tolerance float64) {
	growth := func(values []float64, summary func([]float64) float64) float64 {
		return summary(part(values, parts-1, parts)) / summary(part(values, parts-2, parts))
	}
	leaking := slices.Clone(u.nodes[0].memory)
	for i := range leaking {
		// In each part, it leaks two thirds of the mean.
		leaking[i] += mean(u.nodes[0].memory) * 2 / 3 * float64(parts*i) / float64(len(leaking))
	}
	if length >= shortestChecked {
		assert.Greater(t, growth(leaking, mean), tolerance, "the checker accepts a leak")
	}

	for i, node := range u.nodes {
		// The log grows and shrinks by whole files, so a mean of the disk would depend on where a part begins.
		memory, disk, descriptors := growth(node.memory, mean), growth(node.disk, slices.Max), growth(node.descriptors, mean)
		fmt.Printf("machine %d, last of %d parts to the one before: memory %.3f, disk %.3f, descriptors %.3f\n", i+1, parts, memory, disk, descriptors)
		if length >= shortestChecked {
			assert.LessOrEqual(t, memory, tolerance, "the memory grows")
			assert.LessOrEqual(t, disk, tolerance, "the disk grows")
			assert.LessOrEqual(t, descriptors, tolerance, "the descriptors grow")
		}
	}
	if length < shortestChecked {
		fmt.Printf("NOT CHECKED: caches are still filling in less than %.0f minutes\n", shortestChecked.Minutes())
	}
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
