package operator

// One QuorateCluster as its user sees it: through Kubernetes, and with the command line.

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/operator/standin"
)

// calm are settings with which a busy machine causes no election, so that the tests know the leader. Only the
// step `pods` waits for a shutdown delay.
const calm = `"settings": {"heartbeat_interval": "250ms", "election_timeout_min": "3s", "election_timeout_max": "5s", "shutdown_delay": "0s"}`

type resource struct {
	Metadata standin.Metadata
	Spec     struct {
		Size    int
		Storage struct{ Size string }
	}
	Status struct {
		ObservedGeneration, FeatureLevel, ReadyMembers int
		ClusterID, Version, Leader, Step               string
		Members                                        []struct {
			Pod, State string
			ID         int
		}
		Conditions standin.Conditions
	}
}

func (r resource) is(condition, status string) bool {
	return r.Status.ObservedGeneration == r.Metadata.Generation && r.Status.Conditions.Get(condition).Status == status
}

// ids returns the members' ids by pod.
func (r resource) ids() map[string]int {
	ids := map[string]int{}
	for _, member := range r.Status.Members {
		ids[member.Pod] = member.ID
	}
	return ids
}

// qc is a QuorateCluster in the namespace team.
type qc struct {
	*world
	name string
}

func (c qc) path() string         { return clusters + "/" + c.name }
func (c qc) pod(index int) string { return fmt.Sprint(c.name, "-", index) }
func (c qc) host(pod string) string {
	return pod + "." + c.name + "-nodes.team.svc"
}

func (c qc) create(spec string) error {
	return c.Call("POST", clusters+"?fieldValidation=Strict", fmt.Sprintf(
		`{"apiVersion": "quorate.dev/v1alpha1", "kind": "QuorateCluster", "metadata": {"name": %q}, "spec": {%s}}`, c.name, spec), nil)
}

func (c qc) patch(spec string) error {
	return c.Call("PATCH", c.path()+"?fieldValidation=Strict", `{"spec": {`+spec+`}}`, nil)
}

func (c qc) resource(t *testing.T) resource { return get[resource](t, c.world, c.path()) }

func (c qc) pods(t *testing.T) []standin.Pod {
	return slices.DeleteFunc(get[standin.List[standin.Pod]](t, c.world, core+"pods").Items, func(pod standin.Pod) bool {
		return pod.Spec.Subdomain != c.name+"-nodes"
	})
}

// folder returns the volume of a claim.
func (w *world) folder(t *testing.T, claim string) string {
	return w.kubelet.Folder(get[standin.Claim](t, w, core+"persistentvolumeclaims/"+claim))
}

// until waits for a state of the resource.
func (c qc) until(t *testing.T, what string, holds func(resource) bool) (r resource) {
	t.Helper()
	await(t, what, func() error {
		if r = c.resource(t); holds(r) {
			return nil
		}
		return fmt.Errorf("%+v%s", r.Status, describe(c.pods(t)))
	})
	return r
}

// settle waits until the operator reports that it has finished, in a state for which all further conditions hold. It
// then checks that report against the cluster.
func (c qc) settle(t *testing.T, further ...func(resource) bool) resource {
	t.Helper()
	r := c.until(t, c.name+" has settled", func(r resource) bool {
		pods := c.pods(t)
		return r.is("Ready", "True") && r.is("Progressing", "False") && r.is("Degraded", "False") && r.is("SpecValid", "True") &&
			r.Status.ReadyMembers == r.Spec.Size && len(pods) == r.Spec.Size &&
			!slices.ContainsFunc(pods, func(pod standin.Pod) bool { return !pod.IsReady() }) &&
			!slices.ContainsFunc(further, func(holds func(resource) bool) bool { return !holds(r) })
	})
	voters := map[string]int{}
	for _, member := range ask[struct{ Members []node }](t, c, "cluster", "members").Members {
		require.Equal(t, "MEMBER_STATE_VOTER", member.State, "%+v", member)
		voters[member.pod()] = member.NodeID
	}
	require.Len(t, voters, r.Spec.Size)
	require.Equal(t, voters, r.ids())
	require.Equal(t, c.status(t).ClusterID, r.Status.ClusterID)
	return r
}

// change patches the specification, and waits until the cluster has settled.
func (c qc) change(t *testing.T, spec string, further ...func(resource) bool) resource {
	t.Helper()
	require.NoError(t, c.patch(spec))
	return c.settle(t, further...)
}

// node is a member in the output of `quorate status` or `quorate cluster members`.
type node struct {
	NodeID, FeatureLevel, AllowedFeatureLevel, SupportedFeatureLevel int
	State, PeerAddress                                               string
}

func (n node) pod() string { return strings.Split(n.PeerAddress, ".")[0] }

type status struct {
	ClusterID string
	LeaderID  int
	Nodes     []node
}

func (c qc) status(t *testing.T) status { return ask[status](t, c, "status") }

// lead makes a pod the leader.
func (c qc) lead(t *testing.T, pod string) {
	id := c.resource(t).ids()[pod]
	await(t, pod+" leads", func() error {
		if c.status(t).LeaderID == id {
			return nil
		}
		_, err := c.quorate(t, "cluster", "transfer", "--to", fmt.Sprint(id))
		return fmt.Errorf("it did not; transfer: %v", err)
	})
}

func (c qc) admin(t *testing.T) map[string][]byte {
	return get[standin.Secret](t, c.world, core+"secrets/"+c.name+"-admin").Data
}

// start runs the command line with what a user has: the Service and the administrator's Secret. The function that it
// returns waits for the output.
func (c qc) start(t *testing.T, args ...string) (*standin.Process, func() ([]byte, error)) {
	return c.startAs(t, string(c.admin(t)["token"]), args...)
}

// startAs is start with another token.
func (c qc) startAs(t *testing.T, token string, args ...string) (*standin.Process, func() ([]byte, error)) {
	admin, ca := c.admin(t), filepath.Join(t.TempDir(), "ca.crt")
	require.NoError(t, os.WriteFile(ca, admin["ca.crt"], 0o600))
	var output, messages bytes.Buffer
	process, err := c.kubelet.Run(standin.Sandbox{
		Image: release, Args: args, Options: []string{"--ro-bind", ca, "/ca.crt"}, Stdout: &output, Stderr: &messages,
		Env: []string{
			"QUORATE_ENDPOINTS=" + c.name + ".team.svc:7401", "QUORATE_TLS_CA=/ca.crt", "QUORATE_TOKEN=" + token,
			"QUORATE_TIMEOUT=30s", "QUORATE_OUTPUT=json",
		},
	})
	require.NoError(t, err)
	return process, func() ([]byte, error) {
		<-process.Ended
		return output.Bytes(), unless(process.Code == 0, "quorate %v: exit code %d: %s%s", args, process.Code, &output, &messages)
	}
}

func (c qc) quorate(t *testing.T, args ...string) ([]byte, error) {
	_, wait := c.start(t, args...)
	return wait()
}

// ask repeats a command until it succeeds, and decodes its output.
func ask[T any](t *testing.T, c qc, args ...string) (result T) {
	t.Helper()
	var output []byte
	await(t, "a command succeeds", func() (err error) {
		output, err = c.quorate(t, args...)
		return err
	})
	require.NoError(t, json.Unmarshal(output, &result), "%s", output)
	return result
}

type key struct {
	Key, Value           string
	ModRevision, Version int
}

func (c qc) keys(t *testing.T) (keys []key) {
	output, err := c.quorate(t, "kv", "list", "--limit=0", "--output=jsonl")
	require.NoError(t, err)
	for line := range bytes.Lines(output) {
		var k key
		require.NoError(t, json.Unmarshal(line, &k))
		keys = append(keys, k)
	}
	return keys
}

func (c qc) revision(t *testing.T) int {
	return ask[struct{ Revision int }](t, c, "kv", "list", "--limit=1").Revision
}

// bench starts writing. The function that it returns ends that, and checks each acknowledged write.
func (c qc) bench(t *testing.T) (verify func(*testing.T)) {
	process, wait := c.start(t, "bench", "put", "--verify", "--clients=1", "--value-size=16", "--duration=1h")
	return func(t *testing.T) {
		require.True(t, process.Signal(syscall.SIGINT), "the benchmark has ended early")
		output, err := wait()
		require.NoError(t, err)
		var report struct {
			Checks, ErrorsByReason map[string]int
			LongestPauseMillis     int
		}
		require.NoError(t, json.Unmarshal(output, &report))
		t.Logf("%+v", report)
		require.Positive(t, report.Checks["acknowledged"])
		require.Subset(t, report.Checks, map[string]int{"missing": 0, "twice": 0})
	}
}

// certificates returns the serial numbers that the pods serve to clients and peers, verified with the administrator's CA.
func (c qc) certificates(t *testing.T) (serials []string) {
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM(c.admin(t)["ca.crt"]))
	for _, pod := range c.pods(t) {
		for _, port := range []string{":7401", ":7411"} {
			// With TLS 1.3, the handshake ends before a node misses the certificate of its peer.
			connection, err := tls.Dial("tcp", pod.Status.PodIP+port, &tls.Config{RootCAs: roots, ServerName: c.host(pod.Metadata.Name)})
			require.NoError(t, err)
			serials = append(serials, connection.ConnectionState().PeerCertificates[0].SerialNumber.String())
			connection.Close()
		}
	}
	return serials
}

// objects returns what identifies the cluster's pods, claims and StatefulSet, and changes if one is replaced or edited.
func (c qc) objects(t *testing.T) map[string]string {
	all := uids(t, c.world, core+"persistentvolumeclaims")
	maps.DeleteFunc(all, func(name, _ string) bool { return !strings.HasPrefix(name, "data-"+c.name+"-") })
	for _, pod := range c.pods(t) {
		all[pod.Metadata.Name] = pod.Metadata.UID + pod.Metadata.DeletionTimestamp
	}
	set := get[struct{ Metadata standin.Metadata }](t, c.world, "/apis/apps/v1/namespaces/team/statefulsets/"+c.name).Metadata
	all[c.name] = fmt.Sprint(set.UID, " ", set.Generation)
	return all
}
