package rig

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/conformance/cluster"
)

// Etcd starts a cluster of the program in ETCD_PROGRAM, with default settings, and waits until each member serves.
func Etcd(t *testing.T, size int) (urls []string, pids []int) {
	t.Helper()
	var peers, members []string
	for i := range size {
		urls = append(urls, "http://"+Address(t))
		peers = append(peers, "http://"+Address(t))
		members = append(members, fmt.Sprintf("m%d=%s", i, peers[i]))
	}
	for i, url := range urls {
		command := exec.Command(os.Getenv("ETCD_PROGRAM"), "--name", fmt.Sprint("m", i), "--data-dir", Dir(t),
			"--listen-client-urls", url, "--advertise-client-urls", url,
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--initial-cluster", strings.Join(members, ","))
		command.Env = []string{} // etcd reads each variable that begins with ETCD_.
		pids = append(pids, Start(t, command).Pid)
	}
	for _, url := range urls {
		client := Client(t, url)
		Await(t, "etcd serves", func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := client.Get(ctx, "key")
			return err
		})
	}
	return urls, pids
}

// Quorate starts a cluster that keeps history until a client compacts it, as etcd does.
func Quorate(t *testing.T, size int, flags ...string) *cluster.Cluster {
	t.Helper()
	c := cluster.ForTest(t, cluster.Options{Nodes: size, Flags: flags})
	_, err := c.Quorate("kv", "retention", "--manual")
	require.NoError(t, err)
	return c
}

// Leader waits until the running nodes agree on a leader.
func Leader(t *testing.T, c *cluster.Cluster) *cluster.Node {
	t.Helper()
	leader, err := c.WaitLeader()
	require.NoError(t, err)
	return leader
}

// Pids returns the process ids of the nodes.
func Pids(c *cluster.Cluster) (pids []int) {
	for _, node := range c.Nodes {
		pids = append(pids, node.Pid())
	}
	return pids
}

// Client returns etcd's own client, which ends with the test.
func Client(t *testing.T, urls ...string) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: urls, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}
