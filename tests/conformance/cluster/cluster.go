// Package cluster runs Quorate nodes with the etcd port, as processes of the program in QUORATE_PROGRAM.
//
// The nodes die with the process that started them. The package needs Linux, and imports only the standard library,
// so that it can be copied into the module of any suite.
package cluster

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// waitTimeout limits each wait for nodes. It is long, because a busy machine must not fail a test.
const waitTimeout = time.Minute

// XDSName is in the certificate of the nodes. No DNS server knows it.
const XDSName = "xds.test"

const (
	// FeatureLevel is the level of QUORATE_PROGRAM.
	FeatureLevel = 3
	// TestLevel is the level that a build for tests supports if QUORATE_TEST_LEVEL is set.
	TestLevel = 100
)

// Options describes a cluster.
type Options struct {
	// Nodes is the number of nodes; 0 means 1.
	Nodes int
	// TLS encrypts the connections of clients, and PeerTLS those between nodes.
	TLS, PeerTLS bool
	// ClientCertificates makes nodes with TLS require a certificate of each client.
	ClientCertificates bool
	// XDS serves xDS on one port, at another address on each node. The nodes advertise it as XDSName.
	XDS bool
	// Kafka serves Kafka's protocol.
	Kafka bool
	// Flags are added to each `quorate node` command.
	Flags []string
	// Programs has the first value of each Node.Program; by default they are empty.
	Programs []string
	// Settings is the section [node] of a file that each node gets, unless it is empty.
	Settings string
	// DataDir is the existing data directory of a cluster's only node.
	DataDir string
	// Machines gives each node a network of its own, instead of ports on loopback. It needs TLS and PeerTLS.
	Machines []Machine
}

// Machine is where one node runs. The node listens on all interfaces, and has a certificate for this name only.
type Machine struct {
	Name string
	// Enter is a command that executes its further arguments on the machine, without a fork.
	Enter []string
}

// PeerPort is the port for other nodes on each Machine.
const PeerPort = 7411

func (m Machine) addresses() (addresses []string) {
	for _, port := range []int{7401, PeerPort, 7421, 7431, 7441} {
		addresses = append(addresses, fmt.Sprintf("%s:%d", m.Name, port))
	}
	return addresses
}

// Cluster is a set of nodes with a loopback address of its own.
type Cluster struct {
	Nodes []*Node
	// Dir contains the data, the logs and the certificates.
	Dir string
	// Token is the credential of the method Quorate, if it needs one.
	Token string

	clientTLS *tls.Config
}

// TB is the part of testing.TB that ForTest needs.
type TB interface {
	Helper()
	Cleanup(func())
	Failed() bool
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// ForTest starts a cluster that ends with the test. Its files are kept if the test fails.
func ForTest(t TB, options Options) *Cluster {
	t.Helper()
	c, err := Start(options)
	if err != nil {
		t.Fatalf("cannot start Quorate: %v", err)
	}
	t.Cleanup(func() {
		if err := c.Close(t.Failed()); err != nil {
			t.Errorf("%v", err)
		}
		if t.Failed() {
			t.Logf("Quorate's logs are in %s", c.Dir)
		}
	})
	return c
}

// Start creates a cluster in the folder WORK, or else among the temporary files, and waits for its leader.
func Start(options Options) (*Cluster, error) {
	if os.Getenv("QUORATE_PROGRAM") == "" {
		return nil, errors.New("QUORATE_PROGRAM is not set; set it to the absolute path of a built quorate")
	}
	dir, err := os.MkdirTemp(os.Getenv("WORK"), "cluster-")
	if err != nil {
		return nil, err
	}
	c := &Cluster{Dir: dir}
	if err := c.start(options); err != nil {
		return nil, errors.Join(fmt.Errorf("%w; see the logs in %s", err, dir), c.Close(true))
	}
	return c, nil
}

func (c *Cluster) start(options Options) error {
	// Other programs do not use this address, so a port stays free until its node binds it, also across a restart.
	part := func() byte { return byte(1 + rand.IntN(254)) }
	host := net.IPv4(127, part(), part(), part())
	size := max(options.Nodes, 1)
	addresses, err := freeAddresses(host, 5*size)
	if err != nil {
		return err
	}
	for i, machine := range options.Machines {
		copy(addresses[5*i:], machine.addresses())
	}
	secure, err := c.secure(options, host)
	if err != nil {
		return err
	}
	var members []string
	for own := range slices.Chunk(addresses, 5) {
		id := len(c.Nodes) + 1
		dir := filepath.Join(c.Dir, fmt.Sprint("node", id))
		c.Nodes = append(c.Nodes, &Node{
			ID: id, Client: own[0], Peer: own[1], Admin: own[2], Etcd: own[3],
			DataDir: cmp.Or(options.DataDir, dir), LogFile: dir + ".log", tls: options.TLS,
		})
		if options.Programs != nil {
			c.Nodes[id-1].Program = options.Programs[id-1]
		}
		if options.Kafka {
			c.Nodes[id-1].Kafka = own[4]
		}
		members = append(members, fmt.Sprintf("%d=%s", id, own[1]))
	}
	for i, node := range c.Nodes {
		if options.Machines != nil {
			node.machine, node.adminTLS = options.Machines[i], c.ClientTLS()
		}
		flags, err := secure(node.machine.Name)
		if err != nil {
			return err
		}
		node.flags = slices.Concat(node.listenFlags(), flags, []string{"--bootstrap", "--initial-cluster", strings.Join(members, ",")}, options.Flags)
		if options.Settings != "" {
			if err := node.WriteSettings(options.Settings); err != nil {
				return err
			}
			node.flags = append(node.flags, "--config", node.settingsFile())
		}
		if options.XDS {
			_, port, _ := net.SplitHostPort(addresses[0])
			own := slices.Clone(host.To4())
			own[3] = byte(1 + (int(own[3])+node.ID)%254)
			node.XDS = net.JoinHostPort(own.String(), port)
			node.flags = append(node.flags, "--xds-listen", node.XDS, "--xds-advertise", XDSName+":"+port)
		}
		if err := node.Start(); err != nil {
			return err
		}
	}
	_, err = c.WaitLeader()
	return err
}

// freeAddresses lets the system choose ports. It holds all of them at once, so that they differ.
func freeAddresses(host net.IP, count int) ([]string, error) {
	// A process that is forked meanwhile would hold the ports until it executes its program.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	var addresses []string
	for range count {
		listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: host})
		if err != nil {
			return nil, err
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

// Endpoints returns the etcd URLs of all nodes.
func (c *Cluster) Endpoints() []string {
	var urls []string
	for _, node := range c.Nodes {
		urls = append(urls, node.URL())
	}
	return urls
}

// WaitLeader returns the leader once all nodes that are neither stopped nor paused are ready and follow it.
func (c *Cluster) WaitLeader() (*Node, error) {
	deadline := time.Now().Add(waitTimeout)
	for {
		for _, node := range c.Nodes {
			if err := node.Crash(); err != nil {
				return nil, err
			}
		}
		leader, err := c.leader()
		if err == nil || time.Now().After(deadline) {
			return leader, err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (c *Cluster) leader() (*Node, error) {
	id := 0
	for _, node := range c.Nodes {
		if !node.active() {
			continue
		}
		follows, err := node.LeaderID()
		if err != nil {
			return nil, fmt.Errorf("node %d is not ready: %w", node.ID, err)
		}
		if id != 0 && follows != id {
			return nil, fmt.Errorf("the nodes follow both %d and %d", id, follows)
		}
		id = follows
	}
	if id == 0 || id > len(c.Nodes) || !c.Nodes[id-1].active() {
		return nil, errors.New("no running node leads")
	}
	return c.Nodes[id-1], nil
}

// Quorate runs the command line against the running nodes, and returns its output.
func (c *Cluster) Quorate(args ...string) ([]byte, error) {
	var endpoints []string
	for _, node := range c.Nodes {
		if node.active() {
			endpoints = append(endpoints, node.Client)
		}
	}
	var messages bytes.Buffer
	command := program(nil, "", args...)
	command.Dir = c.Dir
	command.Stderr = &messages
	command.Env = append(command.Env, "QUORATE_ENDPOINTS="+strings.Join(endpoints, ","), "QUORATE_TIMEOUT=60s")
	command.Env = append(command.Env, "QUORATE_TOKEN="+c.Token)
	if c.clientTLS != nil {
		command.Env = append(command.Env, "QUORATE_TLS_CA="+c.CAFile(),
			"QUORATE_TLS_CLIENT_CERT="+c.CertFile(), "QUORATE_TLS_CLIENT_KEY="+c.KeyFile())
	}
	output, err := command.Output()
	if err != nil {
		err = fmt.Errorf("quorate %s: %w: %s", strings.Join(args, " "), err, messages.Bytes())
	}
	return output, err
}

// Close kills the nodes, and reports those that had ended by themselves. It deletes the files, unless there was such
// a node or keep is set.
func (c *Cluster) Close(keep bool) error {
	var crashes error
	for _, node := range c.Nodes {
		node.Kill()
		crashes = errors.Join(crashes, node.Crash())
	}
	if keep || crashes != nil {
		return crashes
	}
	return os.RemoveAll(c.Dir)
}

// program returns a quorate command that inherits no settings from the environment. `enter` is as in Machine.
func program(enter []string, path string, args ...string) *exec.Cmd {
	args = slices.Concat(enter, []string{cmp.Or(path, os.Getenv("QUORATE_PROGRAM"))}, args)
	command := exec.Command(args[0], args[1:]...)
	command.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "QUORATE_")
	})
	return command
}
