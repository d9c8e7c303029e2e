package cluster

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Node is one member of a cluster. Its addresses stay the same across restarts.
type Node struct {
	// ID is the node's position in Cluster.Nodes, plus one.
	ID int
	// The listeners, as HOST:PORT.
	Client, Peer, Admin, Etcd, Kafka, XDS string
	DataDir, LogFile                      string
	// Program is what Start runs instead of QUORATE_PROGRAM, unless it is empty.
	Program string

	tls      bool
	flags    []string
	machine  Machine
	adminTLS *tls.Config // nil if the admin port has no TLS

	mutex   sync.Mutex
	process *os.Process   // nil unless the node runs
	ended   chan struct{} // closed when that process has ended
	ending  bool          // whether it was asked to end
	paused  bool
	crashed error
}

func (n *Node) listenFlags() (flags []string) {
	for _, listener := range [][2]string{{"--", n.Client}, {"--peer-", n.Peer}, {"--admin-", n.Admin}, {"--etcd-", n.Etcd}, {"--kafka-", n.Kafka}} {
		if address := listener[1]; address != "" {
			if n.machine.Name != "" {
				address = strings.Replace(address, n.machine.Name, "0.0.0.0", 1)
			}
			flags = append(flags, listener[0]+"listen", address)
		}
	}
	if n.machine.Name != "" {
		flags = append(flags, "--advertise", n.Client, "--admin-tls")
	}
	return flags
}

// Get requests a path from the admin port. It does not use a proxy from the environment.
func (n *Node) Get(path string) (*http.Response, error) {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: n.adminTLS}}
	if n.adminTLS != nil {
		return client.Get("https://" + n.Admin + path)
	}
	return client.Get("http://" + n.Admin + path)
}

// URL returns the address for etcd's clients.
func (n *Node) URL() string {
	if n.tls {
		return "https://" + n.Etcd
	}
	return "http://" + n.Etcd
}

func (n *Node) settingsFile() string { return n.DataDir + ".toml" }

// WriteSettings replaces the file of Options.Settings. A running node never reads a part of it.
func (n *Node) WriteSettings(settings string) error {
	if err := os.WriteFile(n.settingsFile()+".new", []byte("[node]\n"+settings), 0o644); err != nil {
		return err
	}
	return os.Rename(n.settingsFile()+".new", n.settingsFile())
}

// Command returns what Start runs.
func (n *Node) Command() *exec.Cmd {
	return program(n.machine.Enter, n.Program, append([]string{"node", "--id", fmt.Sprint(n.ID), "--data-dir", n.DataDir}, n.flags...)...)
}

// Start starts the process. It does not wait until the node is ready: Cluster.WaitLeader does.
func (n *Node) Start() error {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.process != nil {
		return fmt.Errorf("node %d is already running", n.ID)
	}
	log, err := os.OpenFile(n.LogFile, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	command := n.Command()
	command.Stdout, command.Stderr = log, log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	started, ended := make(chan error), make(chan struct{})
	go func() {
		// Linux sends Pdeathsig when the parent's thread ends, so this goroutine keeps its thread.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := command.Start()
		started <- err
		if err != nil {
			return
		}
		_ = command.Wait()
		n.mutex.Lock()
		defer n.mutex.Unlock()
		if !n.ending {
			n.crashed = fmt.Errorf("node %d ended by itself (%v); see %s", n.ID, command.ProcessState, n.LogFile)
		}
		n.process = nil
		close(ended)
	}()
	if err := <-started; err != nil {
		return err
	}
	n.process, n.ended, n.ending, n.paused = command.Process, ended, false, false
	return nil
}

// Stop lets the node drain, and waits for its end. It kills a node that does not end.
func (n *Node) Stop() {
	n.Resume()
	defer time.AfterFunc(waitTimeout, n.Kill).Stop()
	n.end(syscall.SIGTERM)
}

// Kill ends the node at once, as a crash does.
func (n *Node) Kill() { n.end(syscall.SIGKILL) }

func (n *Node) end(signal syscall.Signal) {
	n.mutex.Lock()
	process, ended := n.process, n.ended
	n.ending = true
	n.mutex.Unlock()
	if process != nil {
		_ = process.Signal(signal) // It fails only if the process has ended.
		<-ended
	}
}

// Pause freezes the process. Its connections stay open.
func (n *Node) Pause() { n.setPaused(true, syscall.SIGSTOP) }

// Resume ends a pause.
func (n *Node) Resume() { n.setPaused(false, syscall.SIGCONT) }

func (n *Node) setPaused(paused bool, signal syscall.Signal) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.process != nil {
		n.paused = paused
		_ = n.process.Signal(signal) // It fails only if the process has ended.
	}
}

// Pid returns the id of the process, or 0 if there is none.
func (n *Node) Pid() int {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.process == nil {
		return 0
	}
	return n.process.Pid
}

// Running reports whether the node has a process, which may be paused.
func (n *Node) Running() bool { return n.Pid() != 0 }

func (n *Node) active() bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.process != nil && !n.paused && !n.ending
}

// Crash returns an error if the node has ever ended by itself.
func (n *Node) Crash() error {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.crashed
}

// Ready reports whether the node answers that it can serve.
func (n *Node) Ready() bool {
	_, err := n.LeaderID()
	return err == nil
}

// LeaderID returns the leader that the node follows, or an error if the node is not ready.
func (n *Node) LeaderID() (int, error) {
	response, err := n.Get("/readyz")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	var readiness struct {
		Ready    bool   `json:"ready"`
		Reason   string `json:"reason"`
		LeaderID int    `json:"leader_id"`
	}
	if err := json.NewDecoder(response.Body).Decode(&readiness); err != nil {
		return 0, err
	}
	if !readiness.Ready {
		return 0, errors.New(readiness.Reason)
	}
	return readiness.LeaderID, nil
}
