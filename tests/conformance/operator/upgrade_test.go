package operator

// The operator runs the real release 0.1.0, and upgrades it as docs/operations/kubernetes.md says.

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/operator/standin"
)

func upgrade(t *testing.T, c qc) {
	const earlier, later, confirmation = `"version": "0.1.0"`, `"version": "0.2.0"`, `"featureLevel": 2`
	c.awaitLevels(t, 1, 1, 1)
	c.replace(t, 1)
	c.refuses(t, `"serviceAccounts": {"audience": "shop"}`, `"serviceAccounts": null`, "serviceAccounts needs version 0.2.0")
	backUpByHand(t, c)

	// The level is held, so the version can be set back.
	require.Equal(t, "0.2.0", c.roll(t, later).Status.Version)
	c.awaitRound(t)
	c.awaitLevels(t, 1, 1, 2)
	require.Equal(t, "0.1.0", c.roll(t, earlier).Status.Version)
	c.awaitLevels(t, 1, 1, 1)
	require.Equal(t, "0.2.0", c.roll(t, later+", "+calm).Status.Version)
	c.awaitRound(t)
	c.awaitLevels(t, 1, 1, 2)

	events := c.disturb(t, func() {
		c.change(t, confirmation, func(r resource) bool { return r.Status.FeatureLevel == 2 })
	})
	require.Empty(t, pods(events, standin.Stopping))
	c.awaitLevels(t, 2, 2, 2)
	c.refuses(t, earlier, later, "version")
	c.refuses(t, `"featureLevel": 1`, confirmation, "featureLevel")
}

// awaitLevels waits until each node reports its current, allowed and supported feature level. The last one identifies its release.
func (c qc) awaitLevels(t *testing.T, levels ...int) {
	await(t, fmt.Sprint("all nodes have the levels ", levels), func() error {
		nodes := c.status(t).Nodes
		return unless(len(nodes) == 3 && !slices.ContainsFunc(nodes, func(n node) bool {
			return !slices.Equal(levels, []int{n.FeatureLevel, n.AllowedFeatureLevel, n.SupportedFeatureLevel})
		}), "%+v", nodes)
	})
}

// backUpByHand does what `kubectl create job --from=cronjob/..` does, and verifies the file with both releases.
func backUpByHand(t *testing.T, c qc) {
	const jobs, name = "/apis/batch/v1/namespaces/team/jobs", "before-upgrade"
	c.must(t, "POST", core+"persistentvolumeclaims", `{"metadata": {"name": "before-upgrade"},
		"spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}}`)
	c.change(t, `"backup": {"schedule": "0 0 29 2 *", "claimName": "before-upgrade"}`)
	job, err := json.Marshal(fields{"metadata": fields{"name": name}, "spec": fields{"template": c.jobTemplate(t)}})
	require.NoError(t, err)
	c.must(t, "POST", jobs, string(job))
	await(t, "the backup has succeeded", func() error {
		status := field(get[any](t, c.world, jobs+"/"+name), "status")
		return unless(field(status, "succeeded") == 1.0, "%v", status)
	})
	c.must(t, "DELETE", jobs+"/"+name+"?propagationPolicy=Background", "")
	c.change(t, `"backup": null`)

	files, err := filepath.Glob(filepath.Join(c.folder(t, name), c.name, "*.qrb"))
	require.NoError(t, err)
	require.Len(t, files, 1)
	for _, program := range []string{os.Getenv("QUORATE_PREVIOUS_PROGRAM"), release.Program} {
		output, err := exec.Command(program, "backup", "verify", files[0]).CombinedOutput()
		require.NoError(t, err, "%s", output)
	}
}
