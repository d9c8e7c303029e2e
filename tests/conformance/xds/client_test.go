// A client is a process that makes one call for each line of its input, "TARGET METHOD [HEADER VALUE]...". It prints
// the name of the backend that answered, or "!CODE MESSAGE". It knows nothing but its bootstrap file.

package xds

import (
	"bufio"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const method = "/test.Backend/Name"

// The status codes as a client prints them.
const deadlineExceeded, unavailable = "!4", "!14"

// shares maps each outcome to its part of the calls.
type shares map[string]float64

type client struct {
	t      *testing.T
	target string
	input  io.Writer
	output *bufio.Scanner
	kill   func()
}

// eachLanguage runs a test with a new cluster for each client.
func eachLanguage(t *testing.T, options cluster.Options, test func(mesh)) {
	options.XDS = true
	for language := range strings.FieldsSeq(os.Getenv("XDS_CLIENTS")) {
		t.Run(language, func(t *testing.T) {
			m := mesh{t, cluster.ForTest(t, options), language}
			test(m)
			m.requireNoRejection()
		})
	}
}

// client starts a client of a service. The flags are those of `quorate service xds-bootstrap`.
func (m mesh) client(service string, flags ...string) *client {
	work, dir := os.Getenv("WORK"), rig.Dir(m.t)
	var command *exec.Cmd
	switch m.language {
	case "python":
		command = exec.Command(work+"/python/bin/python", "python/client.py")
	case "go":
		command = exec.Command(work + "/go-client")
	case "java":
		command = m.java(work, dir)
	default:
		command = node(m.language, "node/client.js")
		if m.ClientTLS() != nil && os.Getenv("WITHOUT_PRELOAD") == "" {
			command = node(m.language, "--require", work+"/xds-tls.cjs", "node/client.js")
		}
	}
	// Java finds the name that the nodes advertise in a file of hosts. The others accept a DNS server in the URI.
	if m.language != "java" && !strings.Contains(strings.Join(flags, " "), "--server") {
		_, port, _ := net.SplitHostPort(m.Nodes[0].XDS)
		flags = append(flags, "--server", fmt.Sprintf("dns://%s/%s:%s", m.serveDNS(), cluster.XDSName, port))
	}
	var bootstrap []byte
	rig.Await(m.t, "a node has registered", func() (err error) {
		bootstrap, err = m.Quorate(append([]string{"service", "xds-bootstrap"}, flags...)...)
		return err
	})
	command.Env = append(command.Environ(), "GRPC_XDS_BOOTSTRAP="+m.write(string(bootstrap)), "no_proxy=*")
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	command.Stderr = os.Stderr
	input, err := command.StdinPipe()
	require.NoError(m.t, err)
	output, err := command.StdoutPipe()
	require.NoError(m.t, err)
	require.NoError(m.t, command.Start())
	kill := func() { _ = command.Process.Kill() } // It fails only if the process has ended.
	m.t.Cleanup(func() {
		kill()
		_ = command.Wait()
	})
	return &client{m.t, m.target(service), input, bufio.NewScanner(output), kill}
}

func (m mesh) java(work, dir string) *exec.Cmd {
	hosts := "127.0.0.1 localhost\n"
	for _, node := range m.Nodes {
		host, _, _ := net.SplitHostPort(node.XDS)
		hosts += host + " " + cluster.XDSName + "\n"
	}
	args := []string{"-XX:TieredStopAtLevel=1", "-Djdk.net.hosts.file=" + m.write(hosts)}
	if m.ClientTLS() != nil {
		// Java ignores the files that the bootstrap names.
		store, password := filepath.Join(dir, "trust.p12"), "changeit"
		output, err := exec.Command("keytool", "-importcert", "-noprompt", "-file", m.CAFile(),
			"-keystore", store, "-storepass", password).CombinedOutput()
		require.NoError(m.t, err, "%s", output)
		args = append(args, "-Djavax.net.ssl.trustStore="+store, "-Djavax.net.ssl.trustStorePassword="+password)
	}
	return exec.Command("java", append(args, "-cp", work+"/java:"+work+"/java/*", "Client")...)
}

// serveDNS answers each query for IPv4 addresses with those of all nodes, and returns its own address.
func (m mesh) serveDNS() string {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(m.t, err)
	m.t.Cleanup(func() { socket.Close() })
	go func() {
		for buffer := make([]byte, 1500); ; {
			size, from, err := socket.ReadFrom(buffer)
			var message dnsmessage.Message
			if err != nil || message.Unpack(buffer[:size]) != nil {
				return
			}
			message.Response, message.RecursionAvailable = true, true
			for _, node := range m.Nodes {
				if question := message.Questions[0]; question.Type == dnsmessage.TypeA {
					host, _, _ := net.SplitHostPort(node.XDS)
					message.Answers = append(message.Answers, dnsmessage.Resource{
						Header: dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class},
						Body:   &dnsmessage.AResource{A: [4]byte(net.ParseIP(host).To4())},
					})
				}
			}
			// The client repeats a query that gets no answer.
			answer, _ := message.Pack()
			_, _ = socket.WriteTo(answer, from)
		}
	}()
	return socket.LocalAddr().String()
}

// call makes one call with headers as names and values, and returns the client's line.
func (c *client) call(method string, headers ...string) string {
	defer time.AfterFunc(rig.Timeout, c.kill).Stop()
	fmt.Fprintln(c.input, strings.Join(append([]string{c.target, method}, headers...), " "))
	if !c.output.Scan() {
		return "! the client has ended, or ignored its deadline"
	}
	return c.output.Text()
}

// expect waits until 400 calls have exactly these outcomes, in about these shares. No other call may fail meanwhile.
func (c *client) expect(expected shares, headers ...string) {
	c.t.Helper()
	const calls, tolerance = 400, 0.04
	rig.Await(c.t, fmt.Sprint("the calls go to ", expected), func() error {
		counts := map[string]int{}
		for range calls {
			line := c.call(method, headers...)
			outcome, _, _ := strings.Cut(line, " ")
			require.False(c.t, strings.HasPrefix(line, "!") && expected[outcome] == 0, "a call failed: %s", line)
			counts[outcome]++
		}
		for outcome, share := range expected {
			if len(counts) != len(expected) || math.Abs(float64(counts[outcome])/calls-share) > tolerance {
				return fmt.Errorf("they go to %v", counts)
			}
		}
		c.t.Log(counts)
		return nil
	})
}

// await waits until a call has an outcome. Others may fail.
func (c *client) await(outcome, method string, headers ...string) {
	c.t.Helper()
	rig.Await(c.t, "a call ends with "+outcome, func() error {
		if line := c.call(method, headers...); !strings.HasPrefix(line+" ", outcome+" ") {
			return fmt.Errorf("it ends with %s", line)
		}
		return nil
	})
}

// during calls without a pause while an action runs. No call may fail.
func (c *client) during(action func()) {
	c.t.Helper()
	done := make(chan struct{})
	var caller sync.WaitGroup
	defer caller.Wait()
	defer close(done)
	caller.Go(func() {
		for {
			if line := c.call(method, "delay", "2ms"); strings.HasPrefix(line, "!") {
				c.t.Errorf("a call failed: %s", line)
				return
			}
			select {
			case <-done:
				return
			default:
			}
		}
	})
	action()
}
