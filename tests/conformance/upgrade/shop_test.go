package upgrade

// Starts shop.py, and calls its methods.

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
)

type shop struct {
	requests  *json.Encoder
	responses *json.Decoder
}

// startShop runs the application as the administrator of one namespace.
func startShop(t *testing.T, c *cluster.Cluster, token string) shop {
	var endpoints []string
	for _, node := range c.Nodes {
		endpoints = append(endpoints, node.Client)
	}
	command := exec.Command(filepath.Join(os.Getenv("WORK"), "python/bin/python"), "-B", "shop.py", token)
	command.Env = []string{"QUORATE_ENDPOINTS=" + strings.Join(endpoints, ",")}
	command.Stderr, command.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	input, err := command.StdinPipe()
	require.NoError(t, err)
	output, err := command.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, command.Start())
	t.Cleanup(func() {
		_ = command.Process.Kill() // It fails only if the process has ended.
		_ = command.Wait()
	})
	return shop{json.NewEncoder(input), json.NewDecoder(output)}
}

// call runs a method with its arguments, and returns its result.
func (s shop) call(t *testing.T, request ...string) map[string]int {
	t.Helper()
	require.NoError(t, s.requests.Encode(request))
	var response struct {
		Result map[string]int
		Error  string
	}
	require.NoError(t, s.responses.Decode(&response))
	if response.Error != "" {
		t.Fatalf("%v: %s", request, response.Error)
	}
	return response.Result
}
