package standin

// Runs a program as a container runtime would: as process 1 and user 65532, in a read-only root that is nearly empty.

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
)

// Sandbox describes a process that resolves the cluster's names.
type Sandbox struct {
	Image     Image
	Args, Env []string
	// Options are further options of bubblewrap, such as mounts.
	Options        []string
	Stdout, Stderr io.Writer
}

// Process is a running sandbox.
type Process struct {
	program *os.Process
	// Ended is closed when Code is known.
	Ended chan struct{}
	Code  int
}

// Run starts a sandbox, which ends with the test at the latest.
func (s *StandIn) Run(box Sandbox) (*Process, error) {
	options := []string{
		"--die-with-parent", "--unshare-user", "--uid", "65532", "--gid", "65532", "--unshare-pid", "--as-pid-1", "--unshare-uts",
		"--info-fd", "3", "--proc", "/proc", "--dev", "/dev", "--chdir", "/", "--ro-bind", box.Image.Program, box.Image.Path,
		"--ro-bind", filepath.Join(s.dir, "hosts"), "/etc/hosts", "--ro-bind", filepath.Join(s.dir, "host.conf"), "/etc/host.conf",
		// The programs of the real images are static; those of a test may need the C library.
		"--ro-bind", "/lib", "/lib", "--ro-bind-try", "/lib64", "/lib64",
	}
	for path, file := range box.Image.Files {
		options = append(options, "--ro-bind", file, path)
	}
	command := exec.CommandContext(s.t.Context(), "bwrap",
		slices.Concat(options, box.Options, []string{"--remount-ro", "/", "--", box.Image.Path}, box.Args)...)
	command.Env = append(slices.Concat(box.Image.Env, box.Env), "HOME=/")
	command.Stdout, command.Stderr = box.Stdout, box.Stderr
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	command.ExtraFiles = []*os.File{writer}
	err = command.Start()
	writer.Close()
	if err != nil {
		return nil, err
	}
	var info struct {
		Pid int `json:"child-pid"`
	}
	if json.NewDecoder(reader).Decode(&info) != nil {
		return nil, fmt.Errorf("bubblewrap cannot create a sandbox: %w", command.Wait())
	}
	p := &Process{Ended: make(chan struct{})}
	p.program, _ = os.FindProcess(info.Pid) // It never fails on Linux.
	go func() {
		_ = command.Wait() // The code has the reason.
		p.Code = command.ProcessState.ExitCode()
		close(p.Ended)
	}()
	return p, nil
}

// Signal sends a signal, and reports whether the program was running.
func (p *Process) Signal(signal syscall.Signal) bool { return p.program.Signal(signal) == nil }

// Kill ends the program at once, and reports whether it was running.
func (p *Process) Kill() bool {
	killed := p.Signal(syscall.SIGKILL)
	<-p.Ended
	return killed
}
