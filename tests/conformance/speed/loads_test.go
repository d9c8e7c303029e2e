package speed

// etcd's tool sends all loads. It has no locks; benches/rivals measures those.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

const clients, connections = 64, 9

// benchmark runs the tool. Of its reports after the skipped ones, it returns the sum of the rates and the highest percentile.
func benchmark(t *testing.T, s system, skip int, args ...string) (perSecond, p99 float64) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*rig.Timeout)
	defer cancel()
	var progress strings.Builder
	command := exec.CommandContext(ctx, os.Getenv("BENCHMARK_PROGRAM"), slices.Concat(args, []string{
		"--precise", "--endpoints=" + strings.Join(s.urls, ","), fmt.Sprint("--clients=", clients), fmt.Sprint("--conns=", connections),
	})...)
	command.Stderr = &progress
	output, err := command.Output()
	require.NoError(t, err, "%v: %s", args, &progress)
	require.NotContains(t, string(output), "Error distribution")
	number := func(report, label string) float64 {
		match := regexp.MustCompile(label + `\s+(\S+)`).FindStringSubmatch(report)
		require.NotNil(t, match, "no %q in %s", label, output)
		value, err := strconv.ParseFloat(match[1], 64)
		require.NoError(t, err)
		return value
	}
	reports := strings.Split(string(output), "\nSummary:")
	require.Greater(t, len(reports), 1+skip, "%s", output)
	for _, report := range reports[1+skip:] {
		perSecond += number(report, "Requests/sec:")
		// The tool omits a percentile of 0.
		p99 = max(p99, number(report+" 99% in 0", " 99% in"))
	}
	return perSecond, p99
}

func tool(args ...string) load {
	return func(t *testing.T, s system, total, offered int) (float64, float64) {
		return benchmark(t, s, 0, slices.Concat(args, []string{fmt.Sprint("--total=", total), fmt.Sprint("--rate=", offered)})...)
	}
}

// watch counts events. At full speed, each of 100 keys has 10 watches. The percentile is that of `watch-latency`: from
// the response to a put until its event, at 100 watches of one key.
func watch(t *testing.T, s system, total, offered int) (float64, float64) {
	if offered == 0 {
		return benchmark(t, s, 1, "watch", "--streams=10", "--watch-per-stream=100", "--watched-key-total=100",
			"--key-space-size=100", "--sequential-keys", fmt.Sprint("--put-total=", total/10))
	}
	return benchmark(t, s, 1, "watch-latency", "--streams=10", "--watchers-per-stream=10",
		fmt.Sprint("--put-total=", total/100), fmt.Sprint("--put-rate=", offered/100))
}

// keepAlive has no percentile, because the tool cannot pace the renewal of leases.
func keepAlive(t *testing.T, s system, total, _ int) (float64, float64) {
	return benchmark(t, s, 0, "lease-keepalive", fmt.Sprint("--total=", total))
}
