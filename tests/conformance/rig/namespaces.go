package rig

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const isolatedVariable = "TEST_IS_ISOLATED"

// The first thread runs only the main goroutine. So it never enters another namespace, and never ends, which would send
// Pdeathsig to its children.
func init() { runtime.LockOSThread() }

// Isolated runs the tests as the first process of new namespaces for the network, mounts and processes. So they cannot
// reach or change the machine's network, and the kernel removes all that they made when they end, however that happens.
// They also end with each process in TEST_OWNERS. Call it from TestMain.
func Isolated(m *testing.M) {
	var err error
	if os.Getenv(isolatedVariable) == "" || os.Getpid() != 1 {
		err = runIsolated()
	} else if err = unix.Mount("proc", "/proc", "proc", 0, ""); err == nil {
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runIsolated() error {
	command := exec.Command("/proc/self/exe", os.Args[1:]...)
	command.Stdout, command.Stderr, command.Env = os.Stdout, os.Stderr, append(os.Environ(), isolatedVariable+"=1")
	// With CLONE_NEWNS among the Unshareflags, Go also makes all mounts private.
	attributes := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWPID, Unshareflags: unix.CLONE_NEWNS, Pdeathsig: unix.SIGKILL}
	if os.Getuid() != 0 {
		attributes.Cloneflags |= unix.CLONE_NEWUSER
		attributes.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
		attributes.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}
	command.SysProcAttr = attributes
	if err := exitWith(append(strings.Fields(os.Getenv("TEST_OWNERS")), fmt.Sprint(os.Getppid()))); err != nil {
		return err
	}
	if err := command.Start(); err != nil {
		return fmt.Errorf("cannot create namespaces: %w; run this as root, or allow unprivileged user namespaces", err)
	}
	return command.Wait()
}

// exitWith ends this process as soon as one of the given ones ends. SIGKILL gives them no chance to do that.
func exitWith(pids []string) error {
	var owners []unix.PollFd
	for _, text := range pids {
		pid, err := strconv.Atoi(text)
		if err != nil {
			return err
		}
		owner, err := unix.PidfdOpen(pid, 0)
		if err != nil {
			return fmt.Errorf("cannot watch process %d: %w", pid, err)
		}
		owners = append(owners, unix.PollFd{Fd: int32(owner), Events: unix.POLLIN})
	}
	go func() {
		for {
			if _, err := unix.Poll(owners, -1); !errors.Is(err, unix.EINTR) {
				os.Exit(1)
			}
		}
	}()
	return nil
}

// Namespace is a network namespace within [Isolated].
type Namespace struct {
	t    *testing.T
	file *os.File
}

// Switch returns the test's own namespace, after giving it a bridge with an address such as 10.0.0.100/24.
func Switch(t *testing.T, address string) *Namespace {
	file, err := os.Open("/proc/self/ns/net")
	require.NoError(t, err)
	own := &Namespace{t, file}
	own.IP("link set lo up", "link add switch type bridge", "address add "+address+" dev switch", "link set switch up")
	return own
}

// Link creates a namespace whose device eth0 has an address, and leads to a new port of this [Switch].
func (n *Namespace) Link(port, address string) *Namespace {
	added := &Namespace{t: n.t}
	require.NoError(n.t, n.Enter(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
			added.file, err = os.Open("/proc/thread-self/ns/net")
		}
		return err
	}))
	n.IP("link add "+port+" type veth peer name eth0 netns "+added.Path(), "link set "+port+" master switch up")
	added.IP("link set lo up", "address add "+address+" dev eth0", "link set eth0 up")
	return added
}

// Path names the namespace for other programs.
func (n *Namespace) Path() string { return fmt.Sprintf("/proc/1/fd/%d", n.file.Fd()) }

// Enter calls a function on a thread in this namespace. The sockets and devices that it opens stay there.
func (n *Namespace) Enter(function func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // Never unlocked, so the thread ends with this goroutine.
		err := unix.Setns(int(n.file.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			err = function()
		}
		result <- err
	}()
	return <-result
}

// Command returns a command that runs in this namespace, without a fork.
func (n *Namespace) Command(args ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"--net=" + n.Path()}, args...)...)
}

// Run requires that a command succeeds, and returns its output.
func (n *Namespace) Run(input string, args ...string) string {
	n.t.Helper()
	command := n.Command(args...)
	command.Stdin = strings.NewReader(input)
	output, err := command.CombinedOutput()
	require.NoError(n.t, err, "%s: %s\n%s", args, output, input)
	return string(output)
}

// IP runs commands of the program ip.
func (n *Namespace) IP(commands ...string) {
	n.t.Helper()
	n.Run(strings.Join(commands, "\n")+"\n", "ip", "-batch", "-")
}
