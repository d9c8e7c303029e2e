// Package rig runs the programs around Quorate in a test, such as etcd, and measures processes. It needs Linux.
package rig

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Timeout limits each wait. It is long, because a busy machine must not fail a test.
const Timeout = 2 * time.Minute

// Process is a program that ends with its test.
type Process struct {
	*os.Process
	// Log is the file with its output.
	Log   string
	ended chan struct{}
}

// Start runs a command, with its output in a new log file in the folder WORK.
func Start(t *testing.T, command *exec.Cmd) *Process {
	t.Helper()
	log, err := os.CreateTemp(os.Getenv("WORK"), filepath.Base(command.Path)+"-*.log")
	require.NoError(t, err)
	defer log.Close()
	command.Stdout, command.Stderr = log, log
	if command.SysProcAttr == nil {
		command.SysProcAttr = &syscall.SysProcAttr{}
	}
	command.SysProcAttr.Pdeathsig = syscall.SIGKILL
	require.NoError(t, command.Start())
	p := &Process{command.Process, log.Name(), make(chan struct{})}
	go func() {
		_ = command.Wait() // The log has the reason.
		close(p.ended)
	}()
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("see %s", log.Name())
		}
	})
	return p
}

// Kill ends the process at once, and waits for that.
func (p *Process) Kill() {
	_ = p.Process.Kill() // It fails only if the process has ended.
	<-p.ended
}

// Running reports whether the process has not ended.
func (p *Process) Running() bool {
	select {
	case <-p.ended:
		return false
	default:
		return true
	}
}

// Address returns a free HOST:PORT on a random loopback address, where no outgoing connection takes the port.
func Address(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", fmt.Sprintf("127.%d.%d.1:0", 1+rand.IntN(254), 1+rand.IntN(254)))
	require.NoError(t, err)
	defer listener.Close()
	return listener.Addr().String()
}

// Dir returns a folder in WORK that ends with the test. The system's temporary folder may be in memory.
func Dir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp(os.Getenv("WORK"), "data-")
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// Await repeats an attempt until it succeeds.
func Await(t *testing.T, what string, attempt func() error) {
	t.Helper()
	deadline := time.Now().Add(Timeout)
	for err := attempt(); err != nil; err = attempt() {
		if time.Now().After(deadline) {
			t.Fatalf("gave up waiting until %s: %v", what, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// Setting returns the number in an environment variable, or a default.
func Setting(t *testing.T, name string, otherwise int) int {
	t.Helper()
	if os.Getenv(name) == "" {
		return otherwise
	}
	number, err := strconv.Atoi(os.Getenv(name))
	require.NoError(t, err, name)
	return number
}

// Usage returns the processor time of all given processes, and the resident megabytes of the largest.
func Usage(t *testing.T, pids ...int) (processor time.Duration, megabytes float64) {
	t.Helper()
	for _, pid := range pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		require.NoError(t, err)
		// The numbers are those of proc(5). The second field is a name in parentheses, which may contain spaces.
		fields := strings.Fields(string(stat)[strings.LastIndex(string(stat), ")")+1:])
		field := func(number int) int {
			value, err := strconv.Atoi(fields[number-3])
			require.NoError(t, err)
			return value
		}
		processor += time.Duration(field(14)+field(15)) * 10 * time.Millisecond
		megabytes = max(megabytes, float64(field(24)*os.Getpagesize())/1e6)
	}
	return processor, megabytes
}

// TakePeaks returns the most resident memory of each process since the last call, in MiB.
func TakePeaks(t *testing.T, pids ...int) (peaks []int) {
	t.Helper()
	for _, pid := range pids {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		require.NoError(t, err)
		_, rest, _ := strings.Cut(string(status), "VmHWM:")
		var kibibytes int
		_, err = fmt.Sscan(rest, &kibibytes)
		require.NoError(t, err)
		peaks = append(peaks, kibibytes>>10)
		// This resets the peak; see proc(5).
		require.NoError(t, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0))
	}
	return peaks
}
