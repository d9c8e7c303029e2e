// Package speed gives three nodes of Quorate and of etcd the same work, in alternating turns. Only one cluster runs at a
// time. It fails if a request fails, but never because of a number.
package speed

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

type system struct {
	urls []string
	pids []int
}

// A load sends so many requests, at a rate or, with 0, as fast as it can. It returns the rate that it has reached, and
// the 99th percentile in seconds.
type load func(t *testing.T, s system, total, offered int) (rate, p99 float64)

type workload struct {
	name string
	load load
	// total is the number of requests at full speed, and offered the rate of the run for the percentile; 0 omits it.
	total, offered int
}

// A transaction of txn-mixed counts all keys, so it runs while there are only those of the warm-up.
var workloads = []workload{
	{"txn-mixed", tool("txn-mixed", "--key-space-size=1000", "--val-size=256", "--limit=10"), 10_000, 500},
	{"put", tool("put", "--key-space-size=10000", "--val-size=256"), 30_000, 1000},
	{"range", tool("range", "key"), 40_000, 1000},
	{"watch", watch, 100_000, 10_000},
	{"lease-keepalive", keepAlive, 20_000, 0},
}

const pacedSeconds = 3

// figures has one value for each round.
type figures map[string][]float64

func TestSpeed(t *testing.T) {
	quorate, etcd := figures{}, figures{}
	turns := []func(*testing.T){
		func(t *testing.T) {
			c := rig.Quorate(t, 3)
			measure(t, system{urls: c.Endpoints(), pids: rig.Pids(c)}, quorate)
		},
		func(t *testing.T) {
			urls, pids := rig.Etcd(t, 3)
			measure(t, system{urls: urls, pids: pids}, etcd)
		},
	}
	rounds := rig.Setting(t, "SPEED_ROUNDS", 3)
	for round := range rounds {
		for _, turn := range []int{round % 2, 1 - round%2} {
			require.True(t, t.Run([]string{"quorate", "etcd"}[turn], turns[turn]))
		}
	}

	fmt.Printf("\nMedians of %d rounds with %d clients. Ratios are Quorate to etcd, within a round.\n\n", rounds, clients)
	fmt.Println("| | Quorate, per s | etcd | ratio | Quorate, processor µs each | etcd | ratio | offered per s | Quorate, p99 ms | etcd | ratio |")
	fmt.Println("|---" + strings.Repeat("|--:", 10) + "|")
	for _, w := range workloads {
		of := func(format, figure string) string { return cells(format, quorate[w.name+figure], etcd[w.name+figure]) }
		paced := "| | |"
		if w.offered != 0 {
			paced = fmt.Sprintf("%d | %s", w.offered, of("%.1f", " p99"))
		}
		fmt.Printf("| %s | %s | %s | %s |\n", w.name, of("%.0f", " rate"), of("%.0f", " processor"), paced)
	}
	fmt.Println("\n| resident MB of the largest node | Quorate | etcd | ratio |\n|---|--:|--:|--:|")
	for _, when := range []string{"after the warm-up", "after put", "after watch"} {
		fmt.Printf("| %s | %s |\n", when, cells("%.0f", quorate[when], etcd[when]))
	}
}

func measure(t *testing.T, s system, f figures) {
	add := func(name string, value float64) { f[name] = append(f[name], value) }
	_, err := rig.Client(t, s.urls...).Put(t.Context(), "key", strings.Repeat("x", 256))
	require.NoError(t, err)
	tool("put", "--key-space-size=1000", "--sequential-keys", "--val-size=256")(t, s, 3000, 0)
	_, resident := rig.Usage(t, s.pids...)
	add("after the warm-up", resident)

	for _, w := range workloads {
		before, _ := rig.Usage(t, s.pids...)
		rate, _ := w.load(t, s, w.total, 0)
		after, resident := rig.Usage(t, s.pids...)
		processor := float64((after - before).Microseconds()) / float64(w.total)
		t.Logf("%s: %.0f/s, %.0f µs each, %.0f MB", w.name, rate, processor, resident)
		add(w.name+" rate", rate)
		add(w.name+" processor", processor)
		add("after "+w.name, resident)
		if w.offered == 0 {
			continue
		}
		// The kernel would write what earlier work has left, and delay the syncs of this run.
		syscall.Sync()
		time.Sleep(time.Second)
		reached, p99 := w.load(t, s, w.offered*pacedSeconds, w.offered)
		// A percentile at a lower load is not comparable.
		if reached < 0.9*float64(w.offered) {
			p99 = math.NaN()
		}
		t.Logf("%s: at %.0f/s p99 %.1f ms", w.name, reached, p99*1000)
		add(w.name+" p99", p99*1000)
	}
}

// cells returns the medians of both systems and of their ratios.
func cells(format string, quorate, etcd []float64) string {
	var ratios []float64
	for round := range quorate {
		ratios = append(ratios, quorate[round]/etcd[round])
	}
	median := func(format string, values []float64) string {
		if slices.ContainsFunc(values, math.IsNaN) {
			return "load not reached"
		}
		sorted := slices.Sorted(slices.Values(values))
		return fmt.Sprintf(format, (sorted[(len(sorted)-1)/2]+sorted[len(sorted)/2])/2)
	}
	return median(format, quorate) + " | " + median(format, etcd) + " | " + median("%.2f", ratios)
}
