package operator

// The steps that adapt the pods to a platform, and the values of the chart.

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/controlplane"
	"quorate/conformance/operator/standin"
)

const (
	chart = "../../../deploy/helm/quorate-operator"

	// verbatim are fields that have the same name and value in the resource, in the chart's values and in a pod.
	verbatim = `"priorityClassName": "high", "dnsPolicy": "None",
		"dnsConfig": {"nameservers": ["10.96.0.10"], "options": [{"name": "ndots", "value": "2"}]},
		"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms":
			[{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}]}]}}}`
	adapted = verbatim + `, "podLabels": {"team": "shop"}, "podAnnotations": {"inject": "true", "owner": "shop"},
		"podSecurityContext": {"runAsUser": 1234}, "securityContext": {"readOnlyRootFilesystem": false}`
)

type fields = map[string]any

func parse(t *testing.T, text string) (parsed fields) {
	require.NoError(t, json.Unmarshal([]byte("{"+text+"}"), &parsed))
	return parsed
}

// field returns the value at a path such as "spec containers 0 name", or nil.
func field(value any, path string) any {
	for key := range strings.FieldsSeq(path) {
		if list, ok := value.([]any); ok {
			value = list[key[0]-'0']
		} else {
			object, _ := value.(fields)
			value = object[key]
		}
	}
	return value
}

// requireAdapted checks that a pod or its template has what `adapted` asks for, and still has the other defaults.
func requireAdapted(t *testing.T, pod any, inject string) {
	t.Helper()
	require.Subset(t, field(pod, "spec"), parse(t, verbatim))
	require.Equal(t, "shop", field(pod, "metadata labels team"))
	require.Subset(t, field(pod, "metadata annotations"), fields{"inject": inject, "owner": "shop"})
	require.Subset(t, field(pod, "spec securityContext"), fields{"runAsUser": 1234.0, "runAsNonRoot": true})
	require.Subset(t, field(pod, "spec containers 0 securityContext"), fields{"readOnlyRootFilesystem": false, "allowPrivilegeEscalation": false})
}

// ensure creates an object that another step may have created.
func (w *world) ensure(t *testing.T, path, body string) {
	if err := w.Call("POST", path, body, nil); !controlplane.HasCode(err, 409) {
		require.NoError(t, err)
	}
}

func (w *world) ensurePriority(t *testing.T) {
	w.ensure(t, "/apis/scheduling.k8s.io/v1/priorityclasses", `{"metadata": {"name": "high"}, "value": 1000}`)
}

func (c qc) awaitFault(t *testing.T, text string) {
	c.until(t, text+" is reported", func(r resource) bool {
		return r.is("Degraded", "True") && strings.Contains(r.Status.Conditions.Get("Degraded").Message, text)
	})
}

func (c qc) jobTemplate(t *testing.T) any {
	return field(get[any](t, c.world, "/apis/batch/v1/namespaces/team/cronjobs/"+c.name+"-backup"), "spec jobTemplate spec template")
}

func adaptPods(t *testing.T, c qc) {
	for change, name := range map[string]string{
		`"podLables": {"a": "b"}`:                                "podLables",
		`"podLabels": {"quorate.dev/cluster": "other"}`:          "podLabels",
		`"podLabels": {"controller-revision-hash": "a"}`:         "podLabels",
		`"podAnnotations": {"quorate.dev/revision": "a"}`:        "podAnnotations",
		`"jobs": {"podLabels": {"quorate.dev/cluster": "shop"}}`: "jobs.podLabels",
		`"jobs": {"securityContext": {"fsGroup": 1}}`:            "fsGroup",
		`"dnsPolicy": "ClusterFrist"`:                            "dnsPolicy",
		`"affinity": {"podAntiAffinity": {"required": []}}`:      "podAntiAffinity.required",
	} {
		require.ErrorContains(t, c.patch(change), name)
	}

	// A pod that Kubernetes would refuse is reported before any node stops.
	c.ensurePriority(t)
	before := c.objects(t)
	require.NoError(t, c.patch(`"priorityClassName": "hihg"`))
	c.awaitFault(t, "hihg")
	require.NoError(t, c.patch(`"priorityClassName": null, "serviceAccountName": "nodes"`))
	c.awaitFault(t, `"nodes" not found`)
	c.change(t, `"serviceAccountName": null`)
	require.Equal(t, before, c.objects(t))

	c.must(t, "POST", core+"serviceaccounts", `{"metadata": {"name": "nodes"}}`)
	c.roll(t, adapted+`, "serviceAccountName": "nodes", "settings": {"shutdown_delay": null},
		"topologySpreadConstraints": [{"topologyKey": "kubernetes.io/hostname", "maxSkew": 2, "whenUnsatisfiable": "DoNotSchedule"}]`)
	pod := get[any](t, c.world, core+"pods/"+c.pod(0))
	requireAdapted(t, pod, "true")
	require.Subset(t, field(pod, "spec"), fields{"serviceAccountName": "nodes", "terminationGracePeriodSeconds": 25.0})
	require.Subset(t, field(pod, "spec topologySpreadConstraints 0"),
		parse(t, `"maxSkew": 2, "labelSelector": {"matchLabels": {"quorate.dev/cluster": "shop"}}`))

	before = c.objects(t)
	require.NoError(t, c.patch(`"backup": {"schedule": "0 0 29 2 *", "claimName": "backups"}, "jobs": {"serviceAccountName": "missing"}`))
	c.awaitFault(t, `"missing" not found`)
	c.change(t, `"jobs": {"serviceAccountName": null, "podAnnotations": {"inject": "false"}}`)
	requireAdapted(t, c.jobTemplate(t), "false")
	require.Equal(t, fields{"team": "shop"}, field(c.jobTemplate(t), "metadata labels"))
	require.Equal(t, before, c.objects(t))

	// A stopping node is not ready, and still answers.
	stopping := get[standin.Pod](t, c.world, core+"pods/"+c.pod(2))
	c.must(t, "DELETE", core+"pods/"+c.pod(2), "")
	await(t, "the stopping node answers", func() error {
		response, err := http.Get("http://" + stopping.Status.PodIP + ":7421/readyz")
		require.NoError(t, err)
		response.Body.Close()
		return unless(response.StatusCode == 503, "it is ready")
	})
	c.settle(t)

	removal := `"backup": null, "jobs": null, "serviceAccountName": null, "topologySpreadConstraints": null, ` + calm
	for name := range parse(t, adapted) {
		removal += fmt.Sprintf(", %q: null", name)
	}
	c.roll(t, removal)
	pod = get[any](t, c.world, core+"pods/"+c.pod(0))
	for _, path := range []string{"metadata labels team", "metadata annotations owner", "spec affinity", "spec dnsConfig", "spec priorityClassName"} {
		require.Nil(t, field(pod, path), path)
	}
	require.Equal(t, "default", field(pod, "spec serviceAccountName"))
}

// leaveIDsToThePlatform plays OpenShift with its API group, and with a policy that refuses the ids of the images.
func leaveIDsToThePlatform(t *testing.T, shop qc) {
	const policies = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolic"
	const definitions, constraints = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "constraints.security.openshift.io"
	c, before := qc{shop.world, "ranged"}, uids(t, shop.world, core+"pods")
	c.must(t, "POST", definitions, `{"metadata": {"name": "`+constraints+`"}, "spec": {"group": "security.openshift.io",
		"scope": "Cluster", "names": {"kind": "Constraint", "plural": "constraints"},
		"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}}`)
	c.must(t, "POST", policies+"ies", `{"metadata": {"name": "ids"}, "spec": {
		"matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}]},
		"validations": [{"expression": "!['runAsUser', 'runAsGroup', 'fsGroup'].exists(id, id in object.spec.securityContext)"}]}}`)
	c.must(t, "POST", policies+"ybindings", `{"metadata": {"name": "ids"}, "spec": {"policyName": "ids", "validationActions": ["Deny"]}}`)
	await(t, "the policy refuses a fixed user", func() error {
		err := c.Call("POST", "/api/v1/namespaces/default/pods?dryRun=All",
			`{"metadata": {"name": "a"}, "spec": {"securityContext": {"runAsUser": 1}, "containers": [{"name": "a", "image": "a"}]}}`, nil)
		return unless(controlplane.HasCode(err, 422), "%v", err)
	})
	get[any](t, c.world, "/apis/security.openshift.io/v1")

	c.ensurePriority(t)
	values := filepath.Join(t.TempDir(), "values.json")
	require.NoError(t, os.WriteFile(values, []byte("{"+verbatim+`, "serviceAccount": {"name": "other"}}`), 0o600))
	c.helm(t, "upgrade", "--values", values)
	require.NoError(t, c.create(`"size": 1, "version": "0.2.0", "storage": {"size": "1Gi", "whenDeleted": "Delete"},
		"backup": {"schedule": "0 0 29 2 *", "claimName": "backups"}, `+calm))
	c.settle(t)
	require.Nil(t, field(c.jobTemplate(t), "spec securityContext fsGroup"))
	require.Subset(t, uids(t, c.world, core+"pods"), before)

	// No pod of this cluster is ready now, and a drain still evicts it.
	require.NoError(t, c.patch(`"settings": {"log_levle": "debug"}`))
	var failing standin.Pod
	await(t, "the pod fails", func() error {
		failing = get[standin.Pod](t, c.world, core+"pods/"+c.pod(0))
		statuses := failing.Status.ContainerStatuses
		return unless(len(statuses) > 0 && statuses[0].State["waiting"].Reason == "CrashLoopBackOff", "%+v", failing.Status)
	})
	// With one pod and maxUnavailable 1, no healthy pod is desired, and only the policy allows this eviction.
	c.must(t, "POST", core+"pods/"+c.pod(0)+"/eviction", `{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "ranged-0"}}`)
	require.NoError(t, c.patch(`"nodeSelector": {"disk": "none"}`))
	c.until(t, "the pod cannot be scheduled", func(r resource) bool { return strings.Contains(fmt.Sprint(r.Status.Conditions), "fits no machine") })

	c.remove(t)
	c.must(t, "DELETE", policies+"ybindings/ids", "")
	c.must(t, "DELETE", definitions+"/"+constraints, "")
	c.helm(t, "upgrade", "--set", "userIds=fixed")
}

// renderWith returns the output of `helm template`, which needs no Kubernetes.
func renderWith(t *testing.T, chart, values string) (string, error) {
	command := exec.Command("helm", "template", "test", chart, "--values=-")
	command.Env, command.Stdin = []string{"HOME=" + t.TempDir()}, strings.NewReader("{"+values+"}")
	output, err := command.CombinedOutput()
	return string(output), err
}

func TestTheChartRefusesUnknownNamesAndWrongTypes(t *testing.T) {
	for values, name := range map[string]string{
		`"watchNamespaces": "shop"`:                          "watchNamespaces",
		`"watchNamespace": null`:                             "watchNamespace",
		`"podSecurityContext": {"runAsUser": 0}`:             "runAsNonRoot",
		`"securityContext": {"runAsUser": 0}`:                "runAsNonRoot",
		`"resources": {"limits": {"memory": "256m"}}`:        "limits.memory",
		`"watchNamespace": false`:                            "watchNamespace",
		`"watchNamespace": ["shop"]`:                         "watchNamespace",
		`"image": {"tags": "1"}`:                             "tags",
		`"prometheusRule": {"enabled": "no"}`:                "enabled",
		`"resources": {"limits": {"memroy": "1Gi"}}`:         "memroy",
		`"tolerations": [{"efect": "NoSchedule"}]`:           "efect",
		`"affinity": {"nodeAffinity": {"required": {}}}`:     "required",
		`"podLabels": {"app.kubernetes.io/instance": "any"}`: "instance",
	} {
		output, err := renderWith(t, chart, values)
		require.Error(t, err, values)
		require.Contains(t, output, name)
	}
}

func TestTheChartAdaptsTheOperatorAlsoAsASubchart(t *testing.T) {
	parent := t.TempDir()
	own, err := filepath.Abs(chart)
	require.NoError(t, err)
	require.NoError(t, os.Mkdir(filepath.Join(parent, "charts"), 0o700))
	require.NoError(t, os.Symlink(own, filepath.Join(parent, "charts", "quorate-operator")))
	require.NoError(t, os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte("{apiVersion: v2, name: parent, version: 1.0.0}"), 0o600))
	output, err := renderWith(t, parent, `"global": {"any": 1}, "quorate-operator": {`+adapted+`}`)
	require.NoError(t, err, output)
	for _, text := range []string{
		"team: shop", `"inject":"true"`, `priorityClassName: "high"`, "ndots", "nodeAffinity", `"kubernetes.io/os":"linux"`,
		`"runAsNonRoot":true,"runAsUser":1234`, `"readOnlyRootFilesystem":false`, `"drop":["ALL"]`,
	} {
		require.Contains(t, output, text)
	}
}

func TestTheChartKeepsNumbersAndOmitsWhatIsUnset(t *testing.T) {
	output, err := renderWith(t, chart, `"image": {"tag": 20261231}, "watchNamespace": 1234567, "prometheusRule": {"enabled": true},
		"podSecurityContext": {"runAsUser": null}, "nodeSelector": {"kubernetes.io/os": null}`)
	require.NoError(t, err, output)
	require.Contains(t, output, "quorate-operator:20261231")
	for _, text := range []string{"e+06", "runAsUser", "kubernetes.io/os", "kubernetes.io/arch", "ClusterRole"} {
		require.NotContains(t, output, text)
	}
}
