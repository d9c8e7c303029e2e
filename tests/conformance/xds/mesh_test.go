// The cluster and the backends of a test.

package xds

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

type mesh struct {
	t *testing.T
	*cluster.Cluster
	language string
}

// backend answers each method with its name, after the time in the header `delay`.
type backend struct {
	*grpc.Server
	address string
	broken  atomic.Bool
	refused atomic.Int64
}

func (m mesh) run(name string, test func(mesh)) {
	m.t.Run(name, func(t *testing.T) { test(mesh{t, m.Cluster, m.language}) })
}

// quorate runs a command whose arguments have no blanks.
func (m mesh) quorate(format string, args ...any) string {
	m.t.Helper()
	output, err := m.Quorate(strings.Fields(fmt.Sprintf(format, args...))...)
	require.NoError(m.t, err)
	return string(output)
}

// write returns the path of a new file.
func (m mesh) write(content string) string {
	path := filepath.Join(rig.Dir(m.t), "file")
	require.NoError(m.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func (m mesh) publish(service, policy string) {
	m.t.Helper()
	prefix, name := filepath.Split(service)
	m.quorate("config publish %sxds/%s %s --format yaml", prefix, name, m.write(policy))
}

// backend starts and registers an instance. The flags are those of `quorate service register`.
func (m mesh) backend(service, name, flags string) *backend {
	m.t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(m.t, err)
	b := &backend{address: listener.Addr().String()}
	b.Server = grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		// As a generated handler does. grpc-go fails a retry with EOF if the answer overtakes the request.
		if err := stream.RecvMsg(new(wrapperspb.StringValue)); err != nil {
			return err
		}
		if b.broken.Load() {
			b.refused.Add(1)
			return status.Error(codes.Unavailable, name+" is broken")
		}
		for _, text := range metadata.ValueFromIncomingContext(stream.Context(), "delay") {
			delay, _ := time.ParseDuration(text)
			time.Sleep(delay)
		}
		return stream.SendMsg(wrapperspb.String(name))
	}))
	go b.Serve(listener)
	m.t.Cleanup(b.Stop)
	m.quorate("service register %s --as %s --address %s %s", service, name, b.address, flags)
	return b
}

// metric returns the sum of the series that begin with a regular expression, and whether there is one.
func (m mesh) metric(node *cluster.Node, prefix string) (sum float64, found bool) {
	response, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + node.Admin + "/metrics")
	require.NoError(m.t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	require.NoError(m.t, err)
	series := regexp.MustCompile(`(?m)^`+prefix+`.* (\S+)$`).FindAllSubmatch(page, -1)
	for _, match := range series {
		value, err := strconv.ParseFloat(string(match[1]), 64)
		require.NoError(m.t, err)
		sum += value
	}
	return sum, len(series) > 0
}

func (m mesh) hasClients(node *cluster.Node) bool {
	streams, _ := m.metric(node, "quorate_grpc_open_requests.*StreamAggregatedResources")
	return streams > 0
}

// connected returns the node that serves the only client.
func (m mesh) connected() *cluster.Node {
	var nodes []*cluster.Node
	rig.Await(m.t, "one node serves the client", func() error {
		nodes = nil
		for _, node := range m.Nodes {
			if node.Running() && m.hasClients(node) {
				nodes = append(nodes, node)
			}
		}
		if len(nodes) != 1 {
			return fmt.Errorf("%d do", len(nodes))
		}
		return nil
	})
	return nodes[0]
}

func (m mesh) awaitNoClients(node *cluster.Node) {
	rig.Await(m.t, "the node has ended its streams", func() error {
		if m.hasClients(node) {
			return fmt.Errorf("node %d has some", node.ID)
		}
		return nil
	})
}

// restart starts the nodes that are down, and waits for all.
func (m mesh) restart() {
	for _, node := range m.Nodes {
		if !node.Running() {
			require.NoError(m.t, node.Start())
		}
	}
	_, err := m.WaitLeader()
	require.NoError(m.t, err)
}

// requireNoRejection checks the counters of the running nodes. Call it before a node ends.
func (m mesh) requireNoRejection() {
	m.t.Helper()
	for _, node := range m.Nodes {
		if node.Running() {
			rejections, found := m.metric(node, "quorate_xds_rejections_total")
			require.True(m.t, found)
			require.Zero(m.t, rejections, "a client rejected an update; see %s", node.LogFile)
		}
	}
}
