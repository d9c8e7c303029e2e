// What the client and the server for Node.js need.

package xds

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
)

func (m mesh) isNode() bool { return strings.HasPrefix(m.language, "node") }

// target is what the client calls for a service, as the guide describes it.
func (m mesh) target(service string) string {
	if m.isNode() {
		service = strings.ReplaceAll(service, "/", "~")
	}
	return "xds:///" + service
}

// node runs Node.js with the packages of a client.
func node(client string, args ...string) *exec.Cmd {
	command := exec.Command("node", args...)
	// Only the alternative resolver accepts a DNS server in the URI.
	command.Env = append(os.Environ(), "GRPC_NODE_USE_ALTERNATIVE_RESOLVER=true",
		fmt.Sprintf("NODE_PATH=%s/%s/node_modules", os.Getenv("WORK"), client))
	return command
}

// nodeBackend starts and registers an instance that runs in Node.js.
func (m mesh) nodeBackend(service, version string) {
	command := node("node", "node/server.js", version)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	command.Stderr = os.Stderr
	output, err := command.StdoutPipe()
	require.NoError(m.t, err)
	require.NoError(m.t, command.Start())
	m.t.Cleanup(func() {
		_ = command.Process.Kill() // It fails only if the process has ended.
		_ = command.Wait()
	})
	var port int
	_, err = fmt.Fscan(output, &port)
	require.NoError(m.t, err)
	m.quorate("service register %s --as %s --service-version %[2]s --address 127.0.0.1:%d", service, version, port)
}

func TestNodeServers(t *testing.T) {
	eachLanguage(t, cluster.Options{}, func(m mesh) {
		m.nodeBackend("team/web", "v1")
		m.nodeBackend("team/web", "v2")
		m.run("a_namespace_and_splits_with_any_sum", func(m mesh) {
			c := m.client("team/web")
			c.expect(shares{"v1": 0.5, "v2": 0.5})
			c.during(func() { m.publish("team/web", "routes: [{split: {v2: 1}}]") })
			c.expect(shares{"v2": 1})
			c.during(func() { m.publish("team/web", "routes: [{split: {v1: 900, v2: 100}}]") })
			c.expect(shares{"v1": 0.9, "v2": 0.1})
			c.during(func() { m.publish("team/web", "routes: [{split: {v1: 1, v2: 3}}]") })
			c.expect(shares{"v1": 0.25, "v2": 0.75})
		})
		if m.isNode() {
			// If this fails, the client has improved: shorten the guide.
			m.run("the_client_sends_a_slash_in_the_authority", func(m mesh) {
				c := m.client("team/web")
				c.target = "xds:///team/web"
				require.Contains(m.t, c.call(method), "RST_STREAM")
			})
		}
	})
}
