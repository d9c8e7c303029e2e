package operator

// Starts Kubernetes and the operator, records what happens to pods, and kills the operator.

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/controlplane"
	"quorate/conformance/operator/standin"
	"quorate/conformance/rig"
)

const (
	// The operator and the clusters are in different namespaces.
	operatorPods = "/api/v1/namespaces/operator/pods"
	core         = "/api/v1/namespaces/team/"
	clusters     = "/apis/quorate.dev/v1alpha1/namespaces/team/quorateclusters"

	// waitTimeout limits each wait for the operator, whose operations restart several pods.
	waitTimeout = 2 * rig.Timeout
)

var release = standin.Image{
	Program: os.Getenv("QUORATE_PROGRAM"), Path: "/usr/local/bin/quorate", Env: []string{"TMPDIR=/var/lib/quorate"},
	Files: map[string]string{"/usr/local/bin/quorate-archive": os.Getenv("ARCHIVE_PROGRAM"), "/etc/ssl/certs/ca-certificates.crt": "/etc/ssl/certs/ca-certificates.crt"},
}

// nextRelease is this version with the feature level for tests.
var nextRelease = standin.Image{
	Program: os.Getenv("SIMULATED_PROGRAM"), Path: release.Path, Env: append([]string{"QUORATE_TEST_LEVEL=1"}, release.Env...),
}

type event struct {
	kind standin.Kind
	pod  string
}

type world struct {
	*controlplane.Plane
	kubelet *standin.StandIn

	mutex    sync.Mutex
	operator standin.Pod
	// events are those of the nodes' pods.
	events []event
	// Unless fatal is nil, each event that is not yet in it kills the operator. Its pods are UIDs.
	fatal map[event]bool
}

func newWorld(t *testing.T) *world {
	w := &world{Plane: controlplane.New(t)}
	w.StartAPIServer(t, rig.Quorate(t, 1).Endpoints())
	// The controllers of endpoints would only report that they refuse loopback addresses.
	w.StartControllers(t, "--leader-elect=false", "--controllers=*,-endpoints-controller,-endpointslice-controller")
	w.StartScheduler(t)
	w.kubelet = standin.Start(t, w.Plane, map[string]standin.Image{
		"operator:test": {Program: os.Getenv("OPERATOR_PROGRAM"), Path: "/usr/local/bin/quorate-operator"},
		"node:0.2.0":    release,
		"node:0.3.0":    nextRelease,
	}, w.observe)
	for _, name := range []string{"operator", "team"} {
		w.must(t, "POST", "/api/v1/namespaces", fmt.Sprintf(
			`{"metadata": {"name": %q, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}`, name))
	}
	w.helm(t, "install")
	return w
}

// helm installs or upgrades the chart, and waits until only the new operator runs.
func (w *world) helm(t *testing.T, verb string, flags ...string) {
	command := exec.Command("helm", append([]string{
		verb, "quorate-operator", chart, "--kubeconfig", w.Kubeconfig(), "--namespace", "operator",
		"--set", "image.repository=operator,image.tag=test,nodeImage.repository=node",
	}, flags...)...)
	command.Env = []string{"HOME=" + filepath.Join(os.Getenv("WORK"), "helm")}
	before := uids(t, w, operatorPods)
	output, err := command.CombinedOutput()
	require.NoError(t, err, "%s", output)
	await(t, "a new operator is ready", func() error {
		pods := get[standin.List[standin.Pod]](t, w, operatorPods).Items
		return unless(len(pods) == 1 && pods[0].IsReady() && before[pods[0].Metadata.Name] == "", "%s", describe(pods))
	})
}

func (w *world) observe(kind standin.Kind, pod standin.Pod) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if pod.Metadata.Namespace == "operator" && kind == standin.Starting {
		w.operator = pod
	}
	if pod.Spec.Subdomain == "" {
		return
	}
	w.events = append(w.events, event{kind, pod.Metadata.Name})
	// A node that restarts in a loop must not keep the operator down.
	if e := (event{kind, pod.Metadata.UID}); w.fatal != nil && !w.fatal[e] && w.kubelet.Kill(w.operator) {
		w.fatal[e] = true
	}
}

// record returns the events during an operation.
func (w *world) record(operation func()) []event {
	w.mutex.Lock()
	start := len(w.events)
	w.mutex.Unlock()
	operation()
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return slices.Clone(w.events[start:])
}

// disturb is like record, but sends SIGKILL to the operator whenever a node starts, becomes ready, gets new files or
// stops. The pod waits for the kill, so that the kill is in the middle of the operation on any machine.
func (w *world) disturb(t *testing.T, operation func()) []event {
	set := func(fatal map[event]bool) (kills int) {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		kills, w.fatal = len(w.fatal), fatal
		return kills
	}
	set(map[event]bool{})
	events := w.record(operation)
	kills := set(nil)
	t.Logf("killed the operator %d times: %v", kills, events)
	require.Positive(t, kills)
	return events
}

// pods returns the pods with an event of one kind, in their order.
func pods(events []event, kind standin.Kind) (names []string) {
	for _, e := range events {
		if e.kind == kind {
			names = append(names, e.pod)
		}
	}
	return names
}

func (w *world) must(t *testing.T, method, path, body string) {
	t.Helper()
	require.NoError(t, w.Call(method, path, body, nil))
}

func get[T any](t *testing.T, w *world, path string) (result T) {
	t.Helper()
	await(t, path+" exists", func() error { return w.Call("GET", path, "", &result) })
	return result
}

// uids returns the identities of the objects in a collection that are not being deleted, by name.
func uids(t *testing.T, w *world, path string) map[string]string {
	all := map[string]string{}
	for _, item := range get[standin.List[struct{ Metadata standin.Metadata }]](t, w, path).Items {
		if item.Metadata.DeletionTimestamp == "" {
			all[item.Metadata.Name] = item.Metadata.UID
		}
	}
	return all
}

func describe(pods []standin.Pod) string {
	var text strings.Builder
	for _, pod := range pods {
		fmt.Fprintf(&text, "\n%s %+v", pod.Metadata.Name, pod.Status)
	}
	return text.String()
}

// await is rig.Await with a longer timeout and fewer attempts.
func await(t *testing.T, what string, attempt func() error) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for err := attempt(); err != nil; err = attempt() {
		if time.Now().After(deadline) {
			t.Fatalf("gave up waiting until %s: %v", what, err)
		}
		time.Sleep(300 * time.Millisecond)
	}
}

func unless(holds bool, format string, args ...any) error {
	if holds {
		return nil
	}
	return fmt.Errorf(format, args...)
}
