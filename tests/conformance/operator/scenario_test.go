// Package operator runs the operator's chart on a real control plane whose store is Quorate.
package operator

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/controlplane"
	"quorate/conformance/operator/standin"
	"quorate/conformance/rig"
)

type step struct {
	name string
	run  func(*testing.T, qc)
}

// Each step begins and ends with a settled cluster, and needs no other step.
var (
	underLoad = []step{
		{"grow", grow}, {"lose-volume", loseVolume}, {"delete-claim", deleteClaim}, {"setting", rollSetting}, {"renew", renew},
		{"shrink", shrink}, {"restart-operator", restartOperator}, {"backup", backUpAndRestore}, {"archive", runArchiver},
		{"missing-image", missImage}, {"single", runAlone}, {"delete-pods", deletePods}, {"expand", expand}, {"accounts", trustAccounts},
		{"pods", adaptPods}, {"invalid", refuseInvalid}, {"lose-quorum", loseQuorum},
		// This comes last, because it leaves the cluster on a build for tests.
		{"upgrade", upgrade},
	}
	atRest = []step{{"monitor", monitor}, {"delete", deleteAndReturn}, {"given-tls", useGivenCertificates}, {"faults", reportFaults}, {"platform", leaveIDsToThePlatform}}
)

func TestNoAcknowledgedWriteIsLostInTheLifeOfACluster(t *testing.T) {
	chosen := strings.Fields(os.Getenv("OPERATOR_STEPS"))
	for _, name := range chosen {
		known := slices.ContainsFunc(slices.Concat(underLoad, atRest), func(s step) bool { return s.name == name })
		require.True(t, known, "OPERATOR_STEPS has the unknown step %q", name)
	}
	shop := qc{newWorld(t), "shop"}
	must := func(name string, run func(*testing.T)) {
		if !t.Run(name, run) {
			t.FailNow()
		}
	}
	isChosen := func(name string) bool { return len(chosen) == 0 || slices.Contains(chosen, name) }
	runChosen := func(steps []step, after func(*testing.T)) {
		for _, s := range steps {
			if isChosen(s.name) {
				must(s.name, func(t *testing.T) { s.run(t, shop); after(t) })
			}
		}
	}

	must("create", func(t *testing.T) { create(t, shop) })
	verify := shop.bench(t)
	runChosen(underLoad, shop.awaitWrite)
	must("verify", func(t *testing.T) { shop.awaitWrite(t); verify(t) })
	runChosen(atRest, func(*testing.T) {})
}

// awaitWrite waits until the benchmark writes again.
func (c qc) awaitWrite(t *testing.T) {
	before := c.revision(t)
	await(t, "the benchmark writes", func() error { return unless(c.revision(t) > before, "the revision stays %d", before) })
}

func create(t *testing.T, c qc) {
	const version = "0.2.0"
	c.disturb(t, func() {
		require.NoError(t, c.create(fmt.Sprintf(`"size": 3, "version": %q, "storage": {"size": "1Gi"}, %s`, version, calm)))
		r := c.settle(t)
		require.Equal(t, version, r.Status.Version)
		require.Equal(t, cluster.FeatureLevel, r.Status.FeatureLevel)
	})
	require.Contains(t, fmt.Sprint(ask[any](t, c, "auth", "status")), "ENFORCE")
	await(t, "the budget allows one eviction", func() error {
		budget := get[struct {
			Status struct{ DisruptionsAllowed int }
		}](t, c.world, c.budget())
		return unless(budget.Status.DisruptionsAllowed == 1, "%+v", budget)
	})
	events := get[standin.List[any]](t, c.world, core+"events?fieldSelector=involvedObject.kind=QuorateCluster")
	require.NotEmpty(t, events.Items)
}

func (c qc) budget() string { return "/apis/policy/v1/namespaces/team/poddisruptionbudgets/" + c.name }

func grow(t *testing.T, c qc) {
	before := c.resource(t).ids()
	events := c.disturb(t, func() { require.Subset(t, c.change(t, `"size": 5`).ids(), before) })
	require.Empty(t, pods(events, standin.Stopping))
}

func shrink(t *testing.T, c qc) {
	kept := c.change(t, `"size": 5`).ids()
	delete(kept, c.pod(3))
	delete(kept, c.pod(4))
	c.lead(t, c.pod(4))
	claims := uids(t, c.world, core+"persistentvolumeclaims")
	events := c.disturb(t, func() { require.Equal(t, kept, c.change(t, `"size": 3`).ids()) })
	require.Subset(t, []string{c.pod(3), c.pod(4)}, pods(events, standin.Stopping))
	require.Equal(t, claims, uids(t, c.world, core+"persistentvolumeclaims"))
}

// runAlone shrinks to one node, restarts it, and grows again on the claims that still have the data of removed members.
func runAlone(t *testing.T, c qc) {
	before := c.resource(t)
	c.disturb(t, func() {
		c.change(t, `"size": 1`)
		events := c.record(func() { c.change(t, `"settings": {"calls_max": 2345}`) })
		require.Equal(t, []string{c.pod(0)}, pods(events, standin.Stopping))
		after := c.change(t, fmt.Sprint(`"size": `, before.Spec.Size))
		require.Equal(t, before.ids()[c.pod(0)], after.ids()[c.pod(0)])
		require.NotEqual(t, before.ids()[c.pod(1)], after.ids()[c.pod(1)])
	})
}

// deletePods deletes all pods at once, so that every node gets a new address.
func deletePods(t *testing.T, c qc) {
	before := c.resource(t).ids()
	c.disturb(t, func() {
		c.must(t, "DELETE", core+"pods?labelSelector=quorate.dev/cluster="+c.name, "")
		require.Equal(t, before, c.settle(t).ids())
	})
}

// expand checks only the requests of the claims, because the stand-in's folders have no size.
func expand(t *testing.T, c qc) {
	events := c.record(func() {
		for pod := range c.change(t, `"storage": {"size": "2Gi"}`).ids() {
			claim := get[standin.Claim](t, c.world, core+"persistentvolumeclaims/data-"+pod)
			require.Equal(t, "2Gi", claim.Spec.Resources.Requests["storage"])
		}
	})
	require.Empty(t, pods(events, standin.Stopping))
}

// loseVolume empties the disk of pod 0, which has founded the cluster and now leads it.
func loseVolume(t *testing.T, c qc) {
	c.lead(t, c.pod(0))
	before := c.resource(t).ids()
	c.swapVolume(t, 0, rig.Dir(t))
	r := c.until(t, "the fault is reported", func(r resource) bool { return r.is("Degraded", "True") && r.is("Ready", "True") })
	require.Contains(t, r.Status.Conditions.Get("Degraded").Message, c.pod(0))
	require.Equal(t, before, r.ids())
	c.replace(t, 0)
}

// deleteClaim takes the volume from a member that works.
func deleteClaim(t *testing.T, c qc) { c.replace(t, 1) }

// replace deletes the claim of a pod, and checks that only this pod gets a new member.
func (c qc) replace(t *testing.T, index int) {
	pod, ids := c.pod(index), c.resource(t).ids()
	events := c.disturb(t, func() {
		c.must(t, "DELETE", core+"persistentvolumeclaims/data-"+pod, "")
		r := c.settle(t, func(r resource) bool { return r.ids()[pod] != ids[pod] })
		ids[pod] = r.ids()[pod]
		require.Equal(t, ids, r.ids())
	})
	require.Subset(t, []string{pod}, pods(events, standin.Stopping))
}

// swapVolume puts a folder in the place of a pod's volume, and kills the node.
func (c qc) swapVolume(t *testing.T, index int, folder string) {
	volume := c.folder(t, "data-"+c.pod(index))
	require.NoError(t, os.Rename(volume, filepath.Join(rig.Dir(t), "volume")))
	require.NoError(t, os.Rename(folder, volume))
	c.kubelet.Kill(get[standin.Pod](t, c.world, core+"pods/"+c.pod(index)))
}

// roll changes the specification, and checks that each pod restarts once, alone, and the leader last.
func (c qc) roll(t *testing.T, spec string) resource {
	// This pod is neither the first nor the last by its name.
	leader, before := c.pod(1), c.resource(t).ids()
	c.lead(t, leader)
	events := c.disturb(t, func() { require.Equal(t, before, c.change(t, spec).ids()) })
	stopped := pods(events, standin.Stopping)
	require.ElementsMatch(t, slices.Collect(maps.Keys(before)), stopped)
	require.Equal(t, leader, stopped[len(stopped)-1])
	down := ""
	for _, e := range events {
		if e.kind == standin.Stopping {
			require.Empty(t, down, "%s was stopped before this pod was ready again", e.pod)
			down = e.pod
		} else if e == (event{standin.Ready, down}) {
			down = ""
		}
	}
	return c.resource(t)
}

func rollSetting(t *testing.T, c qc) {
	type setting struct{ Name, Value string }
	for pod := range c.roll(t, `"settings": {"calls_max": 1234}, "listeners": ["etcd", "kafka", "xds", "flagd", "http"]`).ids() {
		settings := ask[struct{ Settings []setting }](t, c, "cluster", "settings", "--endpoints", c.host(pod)+":7401").Settings
		address := get[standin.Pod](t, c.world, core+"pods/"+pod).Status.PodIP
		require.Subset(t, settings, []setting{{"calls_max", "1234"}, {"etcd_listen", address + ":7431"}})
	}
	type port struct{ Port int }
	service := get[struct{ Spec struct{ Ports []port } }](t, c.world, core+"services/"+c.name)
	require.ElementsMatch(t, []port{{7401}, {7431}, {7441}, {7461}, {7471}, {7481}}, service.Spec.Ports)
}

// trustAccounts logs in with the token of a service account, until its binding is removed.
func trustAccounts(t *testing.T, c qc) {
	ask[any](t, c, "namespace", "create", "pods")
	c.must(t, "POST", core+"serviceaccounts", `{"metadata": {"name": "web"}}`)
	var request struct{ Status struct{ Token string } }
	require.NoError(t, c.Call("POST", core+"serviceaccounts/web/token", `{"spec": {"audiences": ["shop"]}}`, &request))
	put := func() error {
		_, wait := c.startAs(t, request.Status.Token, "kv", "put", "pods/key", "value")
		_, err := wait()
		return err
	}
	c.roll(t, `"serviceAccounts": {"audience": "shop", "bindings": [{"namespace": "team", "name": "web", "roles": ["pods/writer"]}]}`)
	await(t, "the service account writes", put)
	require.Empty(t, pods(c.record(func() { c.change(t, `"serviceAccounts": {"bindings": []}`) }), standin.Stopping))
	require.ErrorContains(t, put(), "exit code")
	c.roll(t, `"serviceAccounts": null`)
	require.Empty(t, ask[struct{ Issuers []any }](t, c, "issuer", "list").Issuers)
}

// missImage checks that a rollout stops at the first pod that does not start, and that it can be undone.
func missImage(t *testing.T, c qc) {
	before := c.objects(t)
	var stuck string
	require.NoError(t, c.patch(`"image": "node:missing"`))
	c.until(t, "a pod waits for its image", func(r resource) bool {
		for _, pod := range c.pods(t) {
			if s := pod.Status.ContainerStatuses; len(s) > 0 && s[0].State["waiting"].Reason == "ImagePullBackOff" {
				stuck = pod.Metadata.Name
			}
		}
		return stuck != "" && r.is("Degraded", "True") && r.is("Ready", "True")
	})
	c.awaitRound(t)
	c.change(t, `"image": null`)
	delete(before, stuck)
	delete(before, c.name)
	require.Subset(t, c.objects(t), before)
}

// awaitRound waits until the operator has acted, and reported again after that. It proves that the operator had the
// occasion for something that it must not do.
func (c qc) awaitRound(t *testing.T) {
	c.must(t, "DELETE", c.budget(), "")
	get[any](t, c.world, c.budget())
	for _, paused := range []bool{true, false} {
		require.NoError(t, c.patch(fmt.Sprint(`"paused": `, paused)))
		c.until(t, "the operator reports", func(r resource) bool { return r.is("SpecValid", "True") })
	}
}

func renew(t *testing.T, c qc) {
	renewed := func(cause func()) {
		old := c.certificates(t)
		cause()
		await(t, "all pods serve a new certificate", func() error {
			serials := c.certificates(t)
			return unless(!slices.ContainsFunc(serials, func(s string) bool { return slices.Contains(old, s) }), "%v", serials)
		})
	}
	events := c.disturb(t, func() {
		renewed(func() { c.must(t, "PATCH", c.path(), `{"metadata": {"annotations": {"quorate.dev/renew": "now"}}}`) })
		// With less than 14 days, `quorate status` would report a problem.
		renewed(func() { c.change(t, `"tls": {"validity": "3000h"}`) })
		renewed(func() { c.backdate(t, 2000*time.Hour) })
	})
	require.Empty(t, pods(events, standin.Starting))
}

// backdate makes the certificate older in the operator's record. A short validity instead would expire on a busy machine.
func (c qc) backdate(t *testing.T, age time.Duration) {
	const annotation = "quorate.dev/issued"
	path := core + "secrets/" + c.name + "-tls"
	issued := get[struct{ Metadata standin.Metadata }](t, c.world, path).Metadata.Annotations[annotation]
	issued = regexp.MustCompile(`"issued":\d+`).ReplaceAllString(issued, fmt.Sprint(`"issued":`, time.Now().Add(-age).Unix()))
	c.must(t, "PATCH", path, fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, annotation, issued))
}

// refuses checks that the schema refuses a change or a condition reports it, with the field's name, and that nothing happens.
func (c qc) refuses(t *testing.T, change, undo, field string) {
	before := c.objects(t)
	if err := c.patch(change); err != nil {
		require.True(t, controlplane.HasCode(err, 422), "%s: %v", change, err)
		require.ErrorContains(t, err, field)
		return
	}
	r := c.until(t, change+" is reported", func(r resource) bool { return r.is("SpecValid", "False") })
	require.Contains(t, r.Status.Conditions.Get("SpecValid").Message, field)
	c.change(t, undo)
	require.Equal(t, before, c.objects(t), change)
}

func refuseInvalid(t *testing.T, c qc) {
	r := c.resource(t)
	size, version := fmt.Sprint(`"size": `, r.Spec.Size), fmt.Sprintf(`"version": %q`, r.Status.Version)
	c.refuses(t, `"size": 0`, size, "size")
	c.refuses(t, `"size": 4`, size, "size")
	c.refuses(t, `"storage": {"size": "600Mi"}`, fmt.Sprintf(`"storage": {"size": %q}`, r.Spec.Storage.Size), "size")
	c.refuses(t, `"version": "0.4.0"`, version, "version")
	c.refuses(t, `"version": "latest"`, version, "version")
	c.refuses(t, `"listeners": ["smtp"]`, `"listeners": null`, "listeners")
	c.refuses(t, `"settings": {"data_dir": "/other"}`, `"settings": {"data_dir": null}`, "data_dir")
	require.ErrorContains(t, c.patch(`"settings": {"nested": [[1]]}`), "settings.nested")
	require.ErrorContains(t, c.patch(`"settings": {"nested": {"a": 1}}`), "settings.nested")
	c.refuses(t, `"backup": {"schedule": "@daily", "claimName": "../other"}`, `"backup": null`, "claimName")
	c.refuses(t, `"tls": {"validity": "1s"}`, `"tls": {"validity": null}`, "validity")
	c.refuses(t, `"restore": {"claimName": "backups", "path": "old.qrb"}`, `"restore": null`, "restore")
}

// restartOperator also limits the operator to one namespace, so that the later steps test the rights of that mode.
func restartOperator(t *testing.T, c qc) {
	before := c.objects(t)
	events := c.record(func() {
		c.helm(t, "upgrade", "--set", "watchNamespace=team")
		c.awaitRound(t)
		c.settle(t)
	})
	require.Equal(t, before, c.objects(t))
	require.Empty(t, pods(events, standin.Starting))
}

// loseQuorum takes the volumes of a majority away, and later gives them back.
func loseQuorum(t *testing.T, c qc) {
	before, volumes := c.resource(t), map[int]string{}
	// The nodes stop while the operator is paused. Otherwise it may replace the first while the second still votes.
	require.NoError(t, c.patch(`"paused": true`))
	c.until(t, "the operator pauses", func(r resource) bool { return r.is("SpecValid", "True") })
	for index := range before.Spec.Size/2 + 1 {
		volumes[index] = c.folder(t, "data-"+c.pod(index))
		c.must(t, "DELETE", core+"persistentvolumeclaims/data-"+c.pod(index), "")
		c.must(t, "DELETE", core+"pods/"+c.pod(index), "")
	}
	await(t, "the pods run on empty volumes", func() error {
		all := c.pods(t)
		runs := func(index int) bool {
			return all[index].Status.Phase == "Running" && c.folder(t, "data-"+c.pod(index)) != volumes[index]
		}
		ok := len(all) == before.Spec.Size && !slices.ContainsFunc(slices.Collect(maps.Keys(volumes)), func(i int) bool { return !runs(i) })
		return unless(ok, "%s", describe(all))
	})
	objects := c.objects(t)
	require.NoError(t, c.patch(`"paused": false`))
	isReported := func(r resource) bool {
		return r.is("Ready", "False") && r.is("Degraded", "True") && r.Status.Conditions.Get("Degraded").Reason == "NoQuorum"
	}
	c.until(t, "the loss is reported", isReported)
	c.awaitRound(t)
	require.Contains(t, c.until(t, "the loss is still reported", isReported).Status.Conditions.Get("Degraded").Message, "restore")
	require.Equal(t, objects, c.objects(t))
	require.False(t, slices.ContainsFunc(c.pods(t)[:len(volumes)], standin.Pod.IsReady), "a node has founded a cluster")

	for index, volume := range volumes {
		c.swapVolume(t, index, volume)
	}
	after := c.settle(t)
	require.Equal(t, before.Status.ClusterID, after.Status.ClusterID)
}

// remove deletes the resource, and waits until its pods are gone.
func (c qc) remove(t *testing.T) {
	c.must(t, "DELETE", c.path(), "")
	await(t, "the pods are gone", func() error { return unless(len(c.pods(t)) == 0, "%s", describe(c.pods(t))) })
}

// deleteAndReturn checks that a new resource of the same name continues with the claims of the deleted one.
func deleteAndReturn(t *testing.T, c qc) {
	before, keys := c.resource(t), c.keys(t)
	claims := uids(t, c.world, core+"persistentvolumeclaims")
	c.remove(t)
	require.Equal(t, claims, uids(t, c.world, core+"persistentvolumeclaims"))
	require.NoError(t, c.create(fmt.Sprintf(`"size": %d, "version": %q, "storage": {"size": %q}, %s`,
		before.Spec.Size, before.Status.Version, before.Spec.Storage.Size, calm)))
	after := c.settle(t)
	require.Equal(t, before.Status.ClusterID, after.Status.ClusterID)
	require.Equal(t, before.ids(), after.ids())
	requireSame(t, keys, c.keys(t))
}

// requireSame compares long lists, and prints only the first difference.
func requireSame(t *testing.T, expected, actual []key) {
	require.NotEmpty(t, expected)
	for i := range min(len(expected), len(actual)) {
		require.Equal(t, expected[i], actual[i])
	}
	require.Equal(t, len(expected), len(actual))
}
