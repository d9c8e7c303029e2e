package operator

// A real Prometheus scrapes the nodes as the chart's PodMonitor says, and evaluates the chart's rules.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"gopkg.in/yaml.v3"

	"quorate/conformance/operator/standin"
	"quorate/conformance/rig"
)

type mapping = map[string]any

// podMonitor has the fields that the test can translate. The chart may use no other.
type podMonitor struct {
	NamespaceSelector struct{ Any bool }
	Selector          struct {
		MatchExpressions []struct{ Key, Operator string }
	}
	PodMetricsEndpoints []struct {
		Port, Scheme, Path string
		Relabelings        []struct {
			SourceLabels                        []string
			TargetLabel, Replacement, Separator string
		}
	}
}

// monitoringSpecs returns the specifications of the chart's objects as JSON, by their kinds.
func monitoringSpecs(t *testing.T) map[string][]byte {
	command := exec.Command("helm", "template", "../../../deploy/helm/quorate-operator",
		"--set", "prometheusRule.enabled=true", "--show-only", "templates/prometheus.yaml")
	command.Env = []string{"HOME=" + filepath.Join(os.Getenv("WORK"), "helm")}
	output, err := command.Output()
	require.NoError(t, err)
	specs := map[string][]byte{}
	for decoder := yaml.NewDecoder(bytes.NewReader(output)); ; {
		var object struct {
			Kind string
			Spec mapping
		}
		if err = decoder.Decode(&object); err == io.EOF {
			return specs
		}
		require.NoError(t, err)
		specs[object.Kind], err = json.Marshal(object.Spec)
		require.NoError(t, err)
	}
}

// scrapeConfig does the work of the Prometheus operator and of the discovery of pods.
func scrapeConfig(t *testing.T, c qc, spec []byte) mapping {
	var monitor podMonitor
	decoder := json.NewDecoder(bytes.NewReader(spec))
	decoder.DisallowUnknownFields()
	require.NoError(t, decoder.Decode(&monitor))
	require.True(t, monitor.NamespaceSelector.Any)
	require.Len(t, monitor.PodMetricsEndpoints, 1)
	endpoint := monitor.PodMetricsEndpoints[0]

	var required []string
	for _, expression := range monitor.Selector.MatchExpressions {
		require.Equal(t, "Exists", expression.Operator)
		required = append(required, expression.Key)
	}
	var targets, relabelings []mapping
	for _, pod := range get[standin.List[standin.Pod]](t, c.world, "/api/v1/pods?labelSelector="+url.QueryEscape(strings.Join(required, ","))).Items {
		labels := mapping{
			"job": "operator/quorate-operator", "namespace": pod.Metadata.Namespace, "pod": pod.Metadata.Name,
			"__meta_kubernetes_namespace": pod.Metadata.Namespace, "__meta_kubernetes_pod_name": pod.Metadata.Name,
		}
		for key, value := range pod.Metadata.Labels {
			labels["__meta_kubernetes_pod_label_"+regexp.MustCompile(`\W`).ReplaceAllString(key, "_")] = value
		}
		for _, port := range pod.Spec.Containers[0].Ports {
			if port.Name == endpoint.Port {
				address := net.JoinHostPort(pod.Status.PodIP, fmt.Sprint(port.ContainerPort))
				targets = append(targets, mapping{"targets": []string{address}, "labels": labels})
			}
		}
	}
	for _, rule := range endpoint.Relabelings {
		relabelings = append(relabelings, mapping{
			"source_labels": rule.SourceLabels, "target_label": rule.TargetLabel,
			"replacement": cmp.Or(rule.Replacement, "$1"), "separator": cmp.Or(rule.Separator, ";"),
		})
	}
	return mapping{
		"job_name": "podMonitor", "scheme": cmp.Or(endpoint.Scheme, "http"), "metrics_path": cmp.Or(endpoint.Path, "/metrics"),
		"static_configs": targets, "relabel_configs": relabelings,
	}
}

// startPrometheus returns a function that counts the series of a query.
func startPrometheus(t *testing.T, rules []byte, scrape mapping) func(query string) (int, error) {
	dir, address := rig.Dir(t), rig.Address(t)
	config, err := json.Marshal(mapping{
		"global":     mapping{"scrape_interval": "3s", "evaluation_interval": "3s"},
		"rule_files": []string{"rules.yml"}, "scrape_configs": []mapping{scrape},
	})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), config, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "rules.yml"), rules, 0o600))
	command := exec.Command("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+address)
	command.Dir = dir
	rig.Start(t, command)
	return func(query string) (int, error) {
		response, err := http.PostForm("http://"+address+"/api/v1/query", url.Values{"query": {query}})
		if err != nil {
			return 0, err
		}
		defer response.Body.Close()
		var body struct {
			Error string
			Data  struct{ Result []any }
		}
		err = json.NewDecoder(response.Body).Decode(&body)
		return len(body.Data.Result), cmp.Or(err, unless(body.Error == "", "%s", body.Error))
	}
}

// monitor checks that the alerts notice a tenant's problems, and that Prometheus does not learn its name.
func monitor(t *testing.T, c qc) {
	specs := monitoringSpecs(t)
	count := startPrometheus(t, specs["PrometheusRule"], scrapeConfig(t, c, specs["PodMonitor"]))
	expect := func(series int, query string) {
		await(t, query, func() error {
			found, err := count(query)
			return cmp.Or(err, unless(found == series, "%d series instead of %d", found, series))
		})
	}
	for _, line := range []string{
		"namespace create secret --keys 1", "kv put secret/key value",
		// Any file will do for events, and the command's sandbox has this one.
		"events append secret/orders --type Line --format csv /ca.crt", "events groups create secret/mail --stream secret/orders",
	} {
		ask[any](t, c, strings.Fields(line)...)
	}

	const ours = `job="quorate", cluster="team/shop"`
	size := c.resource(t).Spec.Size
	expect(size, `up{`+ours+`, instance=~"shop-[0-9]"} == 1`)
	for _, code := range []string{"group_lagging", "namespace_near_quota"} {
		expect(1, fmt.Sprintf(`ALERTS{%s, code=%q}`, ours, code))
	}
	expect(size, `quorate_tls_expiry_timestamp_seconds{listener="peer", file="certificate"} > time()`)
	expect(0, `{group=~".+"} or {exported_namespace=~".+"}`)

	for _, name := range regexp.MustCompile(`\bquorate_\w+`).FindAllString(string(specs["PrometheusRule"]), -1) {
		expect(1, fmt.Sprintf(`count(%s{%s})`, name, ours))
	}
}

// requireBackupIsReported checks that a node has the time from which the problem backup_overdue counts.
func requireBackupIsReported(t *testing.T, c qc) {
	var pages []byte
	for _, pod := range c.pods(t) {
		response, err := http.Get("http://" + net.JoinHostPort(pod.Status.PodIP, "7421") + "/metrics")
		require.NoError(t, err)
		page, err := io.ReadAll(response.Body)
		require.NoError(t, cmp.Or(err, response.Body.Close()))
		pages = append(pages, page...)
	}
	require.True(t, regexp.MustCompile(`\nquorate_backup_sent_timestamp_seconds [1-9]`).Match(pages), "no node reports the backup")
}
