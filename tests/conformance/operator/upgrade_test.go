package operator

// The operator upgrades a cluster to the next release, as docs/operations/kubernetes.md says.

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/operator/standin"
)

func upgrade(t *testing.T, c qc) {
	const earlier, later = `"version": "0.2.0"`, `"version": "0.3.0"`
	const old, next = cluster.FeatureLevel, cluster.TestLevel
	confirmation := fmt.Sprint(`"featureLevel": `, next)
	c.awaitLevels(t, old, old, old)
	backUpByHand(t, c)

	// The level is held, so the version can be set back.
	require.Equal(t, "0.3.0", c.roll(t, later).Status.Version)
	c.awaitRound(t)
	c.awaitLevels(t, old, old, next)
	require.Equal(t, "0.2.0", c.roll(t, earlier).Status.Version)
	c.awaitLevels(t, old, old, old)
	require.Equal(t, "0.3.0", c.roll(t, later).Status.Version)
	c.awaitRound(t)
	c.awaitLevels(t, old, old, next)

	events := c.disturb(t, func() {
		c.change(t, confirmation, func(r resource) bool { return r.Status.FeatureLevel == next })
	})
	require.Empty(t, pods(events, standin.Stopping))
	c.awaitLevels(t, next, next, next)
	c.refuses(t, earlier, later, "version")
	c.refuses(t, fmt.Sprint(`"featureLevel": `, old), confirmation, "featureLevel")
}

// awaitLevels waits until each node reports its current, allowed and supported feature level. The last one identifies its release.
func (c qc) awaitLevels(t *testing.T, levels ...int) {
	size := c.resource(t).Spec.Size
	await(t, fmt.Sprint("all nodes have the levels ", levels), func() error {
		nodes := c.status(t).Nodes
		return unless(len(nodes) == size && !slices.ContainsFunc(nodes, func(n node) bool {
			return !slices.Equal(levels, []int{n.FeatureLevel, n.AllowedFeatureLevel, n.SupportedFeatureLevel})
		}), "%+v", nodes)
	})
}

// backUpByHand does what `kubectl create job --from=cronjob/..` does, and verifies the file.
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
	output, err := exec.Command(release.Program, "backup", "verify", files[0]).CombinedOutput()
	require.NoError(t, err, "%s", output)
}
