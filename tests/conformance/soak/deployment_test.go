package soak

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

const (
	proxyAddress = "10.0.0.9:7400"
	memoryBytes  = 2 << 30
	diskSize     = "16G"
)

// deployment follows docs/operations/deploy.md and proxies.md, with the scripts, files and addresses of these pages.
// The applications run in the test's own namespace, from where only the proxy leads to the nodes' client port.
type deployment struct {
	t *testing.T
	// dir is the operator's folder, with the certificates and tokens.
	dir string
	// operator has the proxy, the archiver and the command line.
	operator *rig.Namespace
	machines []*machine
}

// machine has a network, a disk and a limit of memory of its own.
type machine struct {
	*rig.Namespace
	t                    *testing.T
	number               int
	etc, disk, cgroupDir string
	node                 atomic.Pointer[rig.Process]
	logs                 []string
}

// blocks returns a page's blocks of code in one language.
func blocks(t *testing.T, page, language string) (found []string) {
	text, err := os.ReadFile(filepath.Join("../../../docs", page))
	require.NoError(t, err)
	for _, match := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		found = append(found, match[1])
	}
	return found
}

func deploy(t *testing.T) *deployment {
	own := rig.Switch(t, "10.0.0.100/24")
	own.IP("rule add ipproto tcp dport 7401 unreachable")
	d := &deployment{t: t, dir: rig.Dir(t), operator: own.Link("operator", "10.0.0.9/24")}
	for number := 1; number <= 3; number++ {
		d.machines = append(d.machines, newMachine(t, own, number))
	}
	d.issueCertificates()
	files := blocks(t, "operations/deploy.md", "toml")
	for _, m := range d.machines {
		m.configure(files[0])
		m.start("QUORATE_BOOTSTRAP=true")
	}
	for _, m := range d.machines {
		m.awaitReady()
	}
	d.write("client.toml", files[3])
	d.shell(`quorate --token-file admin.token user create operator --role admin
		quorate --token-file admin.token token create operator > operator.token`)
	d.startProxy()
	return d
}

func (d *deployment) path(name string) string { return filepath.Join(d.dir, name) }

func (d *deployment) write(name, text string) {
	require.NoError(d.t, os.WriteFile(d.path(name), []byte(text), 0o600))
}

func (d *deployment) read(name string) string {
	text, err := os.ReadFile(d.path(name))
	require.NoError(d.t, err)
	return strings.TrimSpace(string(text))
}

// command runs a script on the operator's machine.
func (d *deployment) command(script string) *exec.Cmd {
	command := d.operator.Command("bash", "-ec", `quorate() { "$program" "$@"; }; `+script)
	command.Dir = d.dir
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "QUORATE_CONFIG=client.toml", "program=" + os.Getenv("QUORATE_PROGRAM")}
	return command
}

// shell requires that a script succeeds, and returns its output.
func (d *deployment) shell(format string, args ...any) string {
	d.t.Helper()
	var messages bytes.Buffer
	command := d.command(fmt.Sprintf(format, args...))
	command.Stderr = &messages
	output, err := command.Output()
	require.NoError(d.t, err, "%s\n%s%s", command.Args[len(command.Args)-1], output, &messages)
	return strings.TrimSpace(string(output))
}

// issueCertificates also renews them.
func (d *deployment) issueCertificates() {
	script := blocks(d.t, "operations/deploy.md", "sh")[1]
	d.shell("%s\nsign server-ca proxy serverAuth IP:10.0.0.9; cat proxy-key.pem >> proxy.pem", script)
	for _, m := range d.machines {
		d.shell(`cp admin.token server-ca.pem peer-ca.pem %[1]s
			cp node-%[2]d.pem %[1]s/node.pem; cp node-%[2]d-key.pem %[1]s/node-key.pem
			cp node-%[2]d-peer.pem %[1]s/peer.pem; cp node-%[2]d-peer-key.pem %[1]s/peer-key.pem
			chmod 0640 %[1]s/*`, m.etc, m.number)
	}
}

func (d *deployment) startProxy() {
	config := blocks(d.t, "operations/proxies.md", "haproxy")[0]
	for line := range strings.Lines(blocks(d.t, "operations/proxies.md", "text")[0]) {
		config = regexp.MustCompile(" *"+strings.Fields(line)[0]+" .*\n").ReplaceAllLiteralString(config, line)
	}
	d.write("haproxy.cfg", regexp.MustCompile(`node-(\d):`).ReplaceAllString(config, "10.0.0.$1:"))
	rig.Start(d.t, d.command("exec haproxy -db -f haproxy.cfg"))
	rig.Await(d.t, "the proxy serves", func() error { return d.command("quorate --endpoints " + proxyAddress + " auth status").Run() })
}

// addresses returns a port of each machine.
func (d *deployment) addresses(port int) (addresses []string) {
	for _, m := range d.machines {
		addresses = append(addresses, fmt.Sprintf("%s:%d", m.address(), port))
	}
	return addresses
}

// leader returns the leader's machine and its id, which differs from the machine's number after a replacement.
func (d *deployment) leader() (*machine, string) {
	found := regexp.MustCompile(`(?m)^(\d+) +leader .* 10\.0\.0\.(\d):7401`).FindStringSubmatch(d.shell("quorate status"))
	require.NotNil(d.t, found, "no node leads")
	return d.machines[found[2][0]-'1'], found[1]
}

func newMachine(t *testing.T, own *rig.Namespace, number int) *machine {
	m := &machine{t: t, number: number, etc: rig.Dir(t), disk: rig.Dir(t), cgroupDir: limitMemory(t)}
	m.Namespace = own.Link(fmt.Sprint("machine", number), m.address()+"/24")
	image := filepath.Join(rig.Dir(t), "image")
	own.Run("", "mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init=1", image, diskSize)
	own.Run("", "mount", "-o", "loop,noinit_itable", image, m.disk)
	t.Cleanup(func() { own.Run("", "umount", "--lazy", m.disk) })
	return m
}

// limitMemory returns a new cgroup, of version 1 or 2.
func limitMemory(t *testing.T) string {
	memberships, err := os.ReadFile("/proc/self/cgroup")
	require.NoError(t, err)
	parent, limit := "/sys/fs/cgroup", "memory.max"
	if own := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(memberships); own != nil {
		parent, limit = "/sys/fs/cgroup/memory"+string(own[1]), "memory.limit_in_bytes"
	}
	dir, err := os.MkdirTemp(parent, "quorate-soak-")
	require.NoError(t, err)
	t.Cleanup(func() { os.Remove(dir) })
	require.NoError(t, os.WriteFile(filepath.Join(dir, limit), fmt.Append(nil, memoryBytes), 0))
	return dir
}

func (m *machine) address() string      { return fmt.Sprint("10.0.0.", m.number) }
func (m *machine) dataDir() string      { return filepath.Join(m.disk, "quorate") }
func (m *machine) settingsFile() string { return filepath.Join(m.etc, "quorate.toml") }

// configure adapts the file of node 1, and enables the ports for the clients of etcd and Kafka.
func (m *machine) configure(file string) {
	file += "etcd_listen = \"10.0.0.1:7431\"\nkafka_listen = \"10.0.0.1:7441\"\n"
	file = strings.NewReplacer(`"10.0.0.1:`, `"`+m.address()+":", "/etc/quorate", m.etc, "/var/lib/quorate", m.dataDir()).Replace(file)
	require.NoError(m.t, os.WriteFile(m.settingsFile(), []byte(file), 0o640))
}

func (m *machine) start(variables ...string) {
	command := m.Command("sh", "-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, m.cgroupDir,
		os.Getenv("QUORATE_PROGRAM"), "node", "--config", m.settingsFile())
	command.Env = append([]string{"PATH=" + os.Getenv("PATH")}, variables...)
	node := rig.Start(m.t, command)
	m.node.Store(node)
	m.logs = append(m.logs, node.Log)
}

func (m *machine) awaitReady() {
	rig.Await(m.t, "the node is ready", func() error {
		require.True(m.t, m.node.Load().Running(), "see %s", m.node.Load().Log)
		return m.Command("curl", "-sf", "--noproxy", "*", "http://127.0.0.1:7421/readyz").Run()
	})
}

func (m *machine) stop() {
	node := m.node.Load()
	require.NoError(m.t, node.Signal(syscall.SIGTERM), "see %s", node.Log)
	rig.Await(m.t, "the node has stopped", func() error {
		if node.Running() {
			return fmt.Errorf("see %s", node.Log)
		}
		return nil
	})
}
