package archive

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

func TestAfterALongAbsenceTheArchiveTakesANewBaseAndNamesTheGap(t *testing.T) {
	c := cluster.ForTest(t, cluster.Options{Flags: []string{"--retained-log-bytes", "1MiB"}})
	a, standbyDir := newArchive(t, startBucket(t), c, "gap"), rig.Dir(t)
	before := a.record(t, 1)[0]
	standby := a.startStandby(t, standbyDir)
	awaitStandby(t, standby, before.Index)
	_, last := a.restore(t)

	a.mark(t)
	missed := a.mark(t)
	a.quorate(t, "kv", "put", "in-the-gap", "kept")
	// The node must take these writes, and drop the log that the archive lacks.
	rig.Await(t, "the status shows the gap", func() error {
		a.quorate(t, "bench", "put", "--clients", "1", "--count", "32", "--keys", "1", "--value-size", "262144")
		// The exit code depends on the problems.
		if status, err := c.Quorate("status", "-o", "json"); !strings.Contains(strings.ToLower(string(status)), "archive_gap") {
			return fmt.Errorf("%s %v", status, err)
		}
		return nil
	})

	after := a.record(t, 1)[0]
	a.requireState(t, before)
	a.requireState(t, after)
	messages := a.refuses(t, "--until", fmt.Sprint(missed.Index), "--allow-damage")
	require.Contains(t, messages, fmt.Sprintf("(index %d), and from", last.Index))
	require.Contains(t, a.quorate(t, "archive", "list", "-o", "jsonl"), fmt.Sprintf(`"afterIndex":%d`, last.Index))
	require.Equal(t, 1, a.verify(t).Gaps)

	awaitStandby(t, standby, after.Index)
	stop(t, standby)
	a.read(t, "promote", "--data-dir", standbyDir).into(t, new(moment))
	a.cluster = cluster.ForTest(t, cluster.Options{DataDir: standbyDir})
	require.Contains(t, a.quorate(t, "kv", "get", "in-the-gap"), "kept")
}
