// Package quoratetest runs real Quorate nodes for tests, and injects faults into them.
//
// The nodes are processes on loopback, with ports that the system chooses. They never outlive the
// test's process, even if that is killed. The program is QUORATE_PROGRAM, or else quorate in PATH.
// The package needs Linux or macOS.
//
//	cluster := quoratetest.Start(t)
//	client, err := quorate.FromEnv()
//	cluster.Freeze(cluster.Leader())
package quoratetest

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// timeout bounds each wait. It is generous, because machines that run tests are often overloaded.
const timeout = 90 * time.Second

// An Option configures a cluster.
type Option func(*settings)

type settings struct {
	nodes       int
	permissions bool
	tls         bool
	mutualTLS   bool
	flags       []string
}

// WithNodes sets the number of nodes. The default is 3.
func WithNodes(count int) Option { return func(s *settings) { s.nodes = count } }

// WithPermissions enforces permissions. Clients then need a token, such as [Cluster.Token].
func WithPermissions() Option { return func(s *settings) { s.permissions = true } }

// WithTLS serves clients over TLS, with a certificate that [Cluster.TLS] trusts.
func WithTLS() Option { return func(s *settings) { s.tls = true } }

// WithMutualTLS is like [WithTLS], and requires a client certificate, which [Cluster.TLS] and [Cluster.Env] have.
func WithMutualTLS() Option { return func(s *settings) { s.tls, s.mutualTLS = true, true } }

// WithFlags adds flags to each `quorate node`.
func WithFlags(flags ...string) Option {
	return func(s *settings) { s.flags = append(s.flags, flags...) }
}

// A Cluster is a group of nodes with their data in a temporary directory.
//
// A method that fails ends the test of [Start], or panics if the cluster comes from [New].
// Inject faults from one goroutine only; for Start, that of the test.
type Cluster struct {
	program string
	dir     string
	flags   []string
	token   string
	tls     *tls.Config
	nodes   []*Node
	ports   ports
	fatal   func(...any)
}

// Start starts a cluster for one test, and waits until each node serves a read.
// If the test fails, the end of each node's log is added to its output.
//
// In a serial test it sets the variables of [Cluster.Env] until the test ends, so quorate.FromEnv reaches this
// cluster. A client that was made earlier does not. A parallel test shares its variables with others: call
// t.Parallel before Start, and pass [Cluster.Endpoints] to the code under test.
func Start(t testing.TB, options ...Option) *Cluster {
	t.Helper()
	c, err := New(options...)
	if err != nil {
		t.Fatal(err)
	}
	c.fatal = t.Fatal
	t.Cleanup(func() {
		if t.Failed() {
			for _, node := range c.nodes {
				t.Logf("log of node %d:\n%s", node.ID, node.logTail())
			}
		}
		c.Close()
	})
	if isSerial(t) {
		// These could name another cluster's credentials or settings.
		for _, name := range []string{"CONFIG", "TOKEN", "TOKEN_FILE", "TLS_CA", "TLS_CLIENT_CERT", "TLS_CLIENT_KEY"} {
			t.Setenv("QUORATE_"+name, "") // Restores it after the test.
			os.Unsetenv("QUORATE_" + name)
		}
		for _, variable := range c.variables() {
			name, value, _ := strings.Cut(variable, "=")
			t.Setenv(name, value)
		}
	}
	return c
}

// isSerial reports whether a test may set variables. The package testing tells that only by a panic.
func isSerial(t testing.TB) (may bool) {
	defer func() { may = recover() == nil }()
	t.Setenv("QUORATE_ENDPOINTS", "")
	return
}

// New is like [Start] for a TestMain or an example. The caller must call [Cluster.Close].
func New(options ...Option) (*Cluster, error) {
	s := settings{nodes: 3}
	for _, option := range options {
		option(&s)
	}
	if s.nodes < 1 {
		return nil, fmt.Errorf("quoratetest: the number of nodes is %d; use at least 1", s.nodes)
	}
	program, err := exec.LookPath(cmp.Or(os.Getenv("QUORATE_PROGRAM"), "quorate"))
	if err != nil {
		return nil, fmt.Errorf("quoratetest: %w; set QUORATE_PROGRAM, or add quorate to PATH", err)
	}
	c := &Cluster{flags: s.flags, fatal: func(args ...any) { panic(fmt.Sprint(args...)) }}
	if c.program, err = filepath.Abs(program); err == nil {
		err = c.start(s)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("quoratetest: %w", err)
	}
	return c, nil
}

func (c *Cluster) start(s settings) (err error) {
	if c.dir, err = os.MkdirTemp("", "quorate-"); err != nil {
		return err
	}
	if s.permissions {
		secret := make([]byte, 32)
		rand.Read(secret)
		c.token = "qt_" + base64.RawURLEncoding.EncodeToString(secret)
		if err := os.WriteFile(c.path("admin.token"), []byte(c.token), 0o600); err != nil {
			return err
		}
		c.flags = append(c.flags, "--admin-token-file="+c.path("admin.token"))
	}
	if s.tls {
		if c.tls, err = writeCertificates(c.dir); err != nil {
			return err
		}
		c.flags = append(c.flags, "--tls-cert="+c.path(certFile), "--tls-key="+c.path(keyFile))
	}
	if s.mutualTLS {
		pair, err := tls.LoadX509KeyPair(c.path(certFile), c.path(keyFile))
		if err != nil {
			return err
		}
		c.tls.Certificates = []tls.Certificate{pair}
		c.flags = append(c.flags, "--tls-client-ca="+c.path(caFile))
	}
	var members []string
	for id := range uint64(s.nodes) {
		node := &Node{ID: id + 1, cluster: c}
		for _, address := range []*string{&node.Address, &node.peerAddress, &node.adminAddress} {
			if *address, err = c.ports.reserve(); err != nil {
				return err
			}
		}
		c.nodes = append(c.nodes, node)
		members = append(members, fmt.Sprintf("%d=%s", node.ID, node.peerAddress))
	}
	c.ports.share()
	c.flags = append(c.flags, "--initial-cluster="+strings.Join(members, ","))
	return c.heal()
}

// Close kills the nodes and deletes their data.
func (c *Cluster) Close() {
	for _, node := range c.nodes {
		c.Kill(node)
	}
	c.ports.release()
	os.RemoveAll(c.dir)
}

// Nodes returns all nodes in the order of their ids, including killed ones.
func (c *Cluster) Nodes() []*Node { return slices.Clone(c.nodes) }

// Endpoints returns the address of each node, in the order of [Cluster.Nodes].
func (c *Cluster) Endpoints() []string {
	var endpoints []string
	for _, node := range c.nodes {
		endpoints = append(endpoints, node.Address)
	}
	return endpoints
}

// Token returns the administrator's token. It is empty without [WithPermissions].
func (c *Cluster) Token() string { return c.token }

// TLS returns a client's configuration that trusts the nodes. It is nil without [WithTLS].
func (c *Cluster) TLS() *tls.Config { return c.tls.Clone() }

// Env returns the environment for a child process: that of this process, in which the cluster's
// endpoints, administrator's token and certificates replace all variables that start with QUORATE_.
func (c *Cluster) Env() []string { return append(foreignEnv(), c.variables()...) }

func (c *Cluster) variables() []string {
	env := []string{
		"QUORATE_ENDPOINTS=" + strings.Join(c.Endpoints(), ","),
		fmt.Sprintf("QUORATE_TIMEOUT=%.0fs", timeout.Seconds()),
	}
	if c.token != "" {
		env = append(env, "QUORATE_TOKEN="+c.token)
	}
	if c.tls != nil {
		env = append(env, "QUORATE_TLS_CA="+c.path(caFile))
		if len(c.tls.Certificates) > 0 {
			env = append(env, "QUORATE_TLS_CLIENT_CERT="+c.path(certFile), "QUORATE_TLS_CLIENT_KEY="+c.path(keyFile))
		}
	}
	return env
}

// Run runs `quorate ARGS` as the administrator, and returns its trimmed standard output.
func (c *Cluster) Run(args ...string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 2*timeout)
	defer cancel()
	var stderr strings.Builder
	command := exec.CommandContext(ctx, c.program, args...)
	command.Env, command.Dir, command.Stderr = c.Env(), c.dir, &stderr
	output, err := command.Output()
	if err != nil {
		c.check(fmt.Errorf("quorate %s: %w\n%s", strings.Join(args, " "), err, &stderr))
	}
	return strings.TrimSpace(string(output))
}

// Backup saves the cluster's state, and returns the file. [Cluster.Close] deletes it.
func (c *Cluster) Backup() string {
	file := c.path("backup-" + rand.Text() + ".qrb")
	c.Run("backup", "save", file)
	return file
}

// Restore replaces the cluster with a new one from the backup, at the same addresses.
// Unlike in production, the new cluster grants locks at once.
func (c *Cluster) Restore(backup string) {
	for _, node := range c.nodes {
		c.Kill(node)
		c.check(os.RemoveAll(node.dataDir()))
	}
	c.check(c.heal("--restore="+backup, "--restore-lock-wait=0s"))
}

// Eventually polls the condition until it holds. It ends the test after 90 seconds, with the
// description of what it has waited for.
func Eventually(t testing.TB, description string, condition func() bool) {
	t.Helper()
	if !poll(condition) {
		t.Fatalf("waited %v until %s", timeout, description)
	}
}

func poll(condition func() bool) bool {
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(25 * time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

func (c *Cluster) check(err error) {
	if err != nil {
		c.fatal("quoratetest: ", err)
	}
}

func (c *Cluster) path(name string) string { return filepath.Join(c.dir, name) }

// foreignEnv returns the environment without the variables that would configure a node or client.
func foreignEnv() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "QUORATE_") })
}
