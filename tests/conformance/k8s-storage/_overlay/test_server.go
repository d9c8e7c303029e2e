// Package testserver replaces the package of k8s.io/apiserver that starts an etcd for each test.
package testserver

import (
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"

	"k8s.io/apiserver/cluster"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// Config has those of etcd's settings that the tests change.
type Config struct {
	WatchProgressNotifyInterval time.Duration
	// QuotaBackendBytes is ignored. Only benchmarks set it, to raise it.
	QuotaBackendBytes int64
}

// NewTestConfig returns the defaults.
func NewTestConfig(testing.TB) *Config { return &Config{} }

// RunEtcd returns a client of a new Quorate node. Both end with the test.
func RunEtcd(t testing.TB, config *Config) *kubernetes.Client {
	t.Helper()
	var options cluster.Options
	if config != nil && config.WatchProgressNotifyInterval != 0 {
		interval := fmt.Sprintf("%dms", config.WatchProgressNotifyInterval.Milliseconds())
		options.Flags = []string{"--etcd-progress-interval", interval}
	}
	nodes := cluster.ForTest(t, options)
	client, err := kubernetes.New(clientv3.Config{Endpoints: nodes.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() }) // It fails if the test has closed the client.

	// Tests count the client's calls through these wrappers.
	calls := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes, client.KV = calls, storagetesting.NewKVRecorder(client.KV, calls)
	return client
}
