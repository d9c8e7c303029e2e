package network

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	nodeCount, quorum = 5, 3
	// The clients' hosts have numbers from here on.
	firstClient = 101
)

func TestMain(m *testing.M) { rig.Isolated(m) }

// host is a network namespace with one link to the bridge. Its addresses are 10.59.NUMBER.*, one at a time.
type host struct {
	*rig.Namespace
	t         *testing.T
	number    int
	moves     atomic.Int64
	hostsFile string // Its /etc/hosts, if it has a node.
}

// hosts are linked by a bridge in the test's own namespace. No fault affects the test's own probes and commands.
type hosts struct {
	own *host
	// nodes and clients have the order of the cluster's nodes. One more host has Kafka's clients.
	nodes, clients []*host
}

func newHosts(t *testing.T) *hosts {
	dir := rig.Dir(t)
	h := &hosts{own: &host{t: t, hostsFile: filepath.Join(dir, "hosts")}}
	h.own.Namespace = rig.Switch(t, h.own.address()+"/16")
	for i := range nodeCount {
		h.nodes = append(h.nodes, h.add(1+i))
		h.nodes[i].hostsFile = filepath.Join(dir, fmt.Sprint("hosts-", 1+i))
	}
	for i := range nodeCount + 1 {
		h.clients = append(h.clients, h.add(firstClient+i))
	}
	h.publish(h.nodes...)
	require.NoError(t, unix.Mount(h.own.hostsFile, "/etc/hosts", "", unix.MS_BIND, ""))
	return h
}

func (h *hosts) add(number int) *host {
	added := &host{t: h.own.t, number: number}
	added.Namespace = h.own.Link(fmt.Sprint("port", number), added.address()+"/16")
	return added
}

func (h *hosts) all() []*host { return slices.Concat([]*host{h.own}, h.nodes, h.clients) }

func (h *hosts) machines() (machines []cluster.Machine) {
	for _, node := range h.nodes {
		machines = append(machines, cluster.Machine{Name: node.name(), Enter: node.withHostsFile()})
	}
	return machines
}

// publish makes the test and these nodes resolve all names to the current addresses.
func (h *hosts) publish(readers ...*host) {
	text := "127.0.0.1 localhost\n"
	for _, node := range h.nodes {
		text += fmt.Sprintf("%-15s %s\n", node.address(), node.name())
	}
	for _, reader := range slices.Concat(readers, []*host{h.own}) {
		// A mounted file cannot be replaced. Its length stays the same, so no reader finds it empty.
		file, err := os.OpenFile(reader.hostsFile, os.O_CREATE|os.O_WRONLY, 0o644)
		require.NoError(h.own.t, err)
		_, err = file.WriteString(text)
		require.NoError(h.own.t, err)
		require.NoError(h.own.t, file.Close())
	}
}

// dial is a traffic.Dial. Clients always know a node's current address.
func (h *hosts) dial(ctx context.Context, position int, address string) (net.Conn, error) {
	name, port, _ := net.SplitHostPort(address)
	at := slices.IndexFunc(h.nodes, func(node *host) bool { return node.name() == name })
	if at < 0 {
		return nil, fmt.Errorf("%s is no node", address)
	}
	return h.clients[position].dial(ctx, net.JoinHostPort(h.nodes[at].address(), port))
}

func (h *hosts) testIsolation(t *testing.T) {
	for _, host := range h.all() {
		require.Equal(t, []string{"10.59.0.0/16"}, column(host.Run("", "ip", "-4", "route"), 0), "the routes of host %d", host.number)
		// Without a route, this sends nothing. The address is reserved for documentation.
		_, err := host.dial(t.Context(), "192.0.2.1:9")
		require.ErrorIs(t, err, unix.ENETUNREACH)
	}
}

func (h *host) name() string    { return fmt.Sprintf("node%d.test", h.number) }
func (h *host) subnet() string  { return fmt.Sprintf("10.59.%d.0/24", h.number) }
func (h *host) address() string { return fmt.Sprintf("10.59.%d.%d", h.number, 1+h.moves.Load()%250) }

// move gives the host a new address. Its open connections fall silent.
func (h *host) move() {
	old := h.address()
	h.moves.Add(1)
	h.IP("address delete "+old+"/16 dev eth0", "address add "+h.address()+"/16 dev eth0")
}

// withHostsFile returns the start of a command that resolves names as this host does.
func (h *host) withHostsFile() []string {
	return []string{"nsenter", "--net=" + h.Path(), "unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, h.hostsFile}
}

func (h *host) resolve(name string) []string {
	return column(h.Run("", append(h.withHostsFile(), "getent", "hosts", name)...), 0)
}

// dial needs an IP address: for a name, Go would open the socket on another thread.
func (h *host) dial(ctx context.Context, address string) (connection net.Conn, err error) {
	err = h.Enter(func() (err error) {
		connection, err = new(net.Dialer).DialContext(ctx, "tcp", address)
		return err
	})
	return connection, err
}

// column returns one word of each line.
func column(text string, index int) (words []string) {
	for line := range strings.Lines(text) {
		words = append(words, strings.Fields(line)[index])
	}
	return words
}
