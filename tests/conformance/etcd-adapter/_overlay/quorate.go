// This file joins a copy of etcd's package framework/integration, and makes its members Quorate nodes. copy.sh renames
// the functions that it replaces. Member.Server stays nil, so a test that reaches into etcd's server panics.

package integration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	quorate "go.etcd.io/etcd/tests/v3/cluster"
	framecfg "go.etcd.io/etcd/tests/v3/framework/config"
)

// quorateNode is embedded in Member.
type quorateNode struct {
	tb    testutil.TB
	nodes *quorate.Cluster
	node  *quorate.Node
}

func init() {
	// Tests compute from this how long a node may still believe in its leader. It is the default of
	// --election-timeout-max.
	ElectionTicks = int(600 * time.Millisecond / framecfg.TickDuration)
}

// NewCluster ignores the settings that Quorate lacks. The tests that depend on one are omitted.
func NewCluster(t testutil.TB, wanted *ClusterConfig) *Cluster {
	t.Helper()
	cfg := *wanted
	progress := cfg.WatchProgressNotifyInterval
	if progress == 0 {
		progress = v3rpc.GetProgressReportInterval() // Some tests set it there.
	}
	// etcd's tests use the lowest cost of bcrypt too.
	flags := []string{"--lab", "--etcd-password-iterations", "1000", "--etcd-progress-interval", fmt.Sprintf("%dms", progress.Milliseconds())}
	if _, ttl, found := strings.Cut(cfg.AuthToken, ",ttl="); found {
		flags = append(flags, "--etcd-token-ttl", ttl)
	}
	nodes := quorate.ForTest(t, quorate.Options{
		Nodes:              cfg.Size,
		TLS:                cfg.ClientTLS != nil,
		ClientCertificates: cfg.ClientTLS != nil && cfg.ClientTLS.ClientCertAuth,
		PeerTLS:            cfg.PeerTLS != nil,
		Flags:              flags,
	})
	if cfg.ClientTLS != nil {
		files := &transport.TLSInfo{TrustedCAFile: nodes.CAFile()}
		if cfg.ClientTLS.ClientCertAuth {
			files.CertFile, files.KeyFile = nodes.CertFile(), nodes.KeyFile()
		}
		cfg.ClientTLS = files
	}

	c := &Cluster{Cfg: &cfg}
	for _, node := range nodes.Nodes {
		m := &Member{
			quorateNode:              quorateNode{tb: t, nodes: nodes, node: node},
			GRPCURL:                  node.URL(),
			ClientTLSInfo:            cfg.ClientTLS,
			ClientMaxCallSendMsgSize: cfg.ClientMaxCallSendMsgSize,
			ClientMaxCallRecvMsgSize: cfg.ClientMaxCallRecvMsgSize,
			UseBridge:                cfg.UseBridge,
			Closed:                   true, // Otherwise Close verifies etcd's data files.
		}
		m.Name, m.ElectionTicks = fmt.Sprint("node", node.ID), ElectionTicks
		m.Logger = zaptest.NewLogger(t, zaptest.Level(zapcore.WarnLevel)).Named(m.Name)
		if err := m.Launch(); err != nil {
			t.Fatal(err)
		}
		c.Members = append(c.Members, m)
	}
	return c
}

// Launch is also the last step of Restart. Like etcd's, it waits for the port, not for a leader.
func (m *Member) Launch() (err error) {
	if m.node == nil {
		return errors.New("only NewCluster creates Quorate nodes")
	}
	if !m.node.Running() {
		if err := m.node.Start(); err != nil {
			return err
		}
	}
	m.ServerClosers = []func(){m.node.Kill}

	port := dialer{network: "tcp", addr: m.node.Etcd}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(framecfg.TickDuration) {
		var connection net.Conn
		if connection, err = port.Dial(); err == nil {
			connection.Close()
			break
		}
		if time.Now().After(deadline) {
			return err
		}
	}
	if m.UseBridge {
		socket := "localhost:" + m.Name // A file in the test's own working directory.
		listener, err := transport.NewUnixListener(socket)
		if err != nil {
			return err
		}
		m.GRPCBridge, m.GRPCURL = newBridge(port, listener), "unix://"+socket
	}
	if m.Client == nil {
		m.Client, err = NewClientV3(m)
	}
	return err
}

func (m *Member) WaitOK(t testutil.TB) { m.waitLeader(t) }

func (c *Cluster) waitMembersForLeader(_ context.Context, tb testing.TB, members []*Member) int {
	leader := members[0].waitLeader(tb)
	return slices.IndexFunc(members, func(m *Member) bool { return m.node == leader })
}

func (m *Member) waitLeader(t testutil.TB) *quorate.Node {
	leader, err := m.nodes.WaitLeader()
	if err != nil {
		t.Fatal(err)
	}
	return leader
}

// Pause separates the member from its peers. Clients still reach it.
func (m *Member) Pause() {
	for _, other := range m.nodes.Nodes {
		if other != m.node {
			m.separateFrom(other)
		}
	}
}

func (m *Member) Resume() { m.lab("heal") }

func (m *Member) InjectPartition(_ testutil.TB, others ...*Member) {
	for _, other := range others {
		m.separateFrom(other.node)
	}
}

// RecoverPartition heals all links. No test that runs has two partitions at once.
func (m *Member) RecoverPartition(testutil.TB, ...*Member) { m.lab("heal") }

func (m *Member) separateFrom(other *quorate.Node) {
	m.lab("link", "--from", fmt.Sprint(m.node.ID), "--to", fmt.Sprint(other.ID), "--both", "--drop", "1", "--for", "5m")
}

func (m *Member) lab(args ...string) {
	if _, err := m.nodes.Quorate(append([]string{"lab"}, args...)...); err != nil {
		m.tb.Fatal(err)
	}
}
