package network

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

	"golang.org/x/sys/unix"
)

const isolatedVariable = "NETWORK_IS_ISOLATED"

// The first thread runs only the main goroutine. So it never enters another namespace, and never ends, which would send
// Pdeathsig to its children.
func init() { runtime.LockOSThread() }

// TestMain runs the tests as the first process of new namespaces for the network, mounts and processes. So they cannot
// reach or change the machine's network, and the kernel removes all that they made when they end, however that happens.
func TestMain(m *testing.M) {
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
	if err := exitWith(append(strings.Fields(os.Getenv("NETWORK_OWNERS")), fmt.Sprint(os.Getppid()))); err != nil {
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
