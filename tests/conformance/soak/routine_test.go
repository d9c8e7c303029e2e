package soak

import (
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

// step is what an operator does or meets, at a minute of the hour. A trouble hits the leader, unless it hits all in turn.
type step struct {
	minute int
	name   string
	run    func(*week)
}

// The last third has no step, so that it shows whether the usage levels off.
var routine = []step{
	{3, "rolling restart", (*week).restartAll},
	{5, "new token", (*week).rotateToken},
	{7, "new certificates", (*week).renewCertificates},
	{9, "slow disk", (*week).slowDisk},
	{13, "full disk", (*week).fillDisk},
	{17, "new member", (*week).replaceMember},
	{20, "new view", func(w *week) { w.clicks.replaceView() }},
	{34, "rolling restart", (*week).restartAll},
	{36, "backup", (*week).backUp},
}

func (w *week) restartAll() {
	w.health.during(func() {
		for _, m := range w.machines {
			m.stop()
			m.start()
			m.awaitReady()
		}
	})
}

// rotateToken replaces the token of the applications in Python, Go and Rust.
func (w *week) rotateToken() {
	old := regexp.MustCompile(`\d+`).FindString(w.shell("quorate token list shop | tail -n 1"))
	w.shell("quorate token create shop > shop.new; mv shop.new shop.token; sleep 5; quorate token revoke shop %s", old)
}

func (w *week) renewCertificates() {
	w.issueCertificates()
	for _, m := range w.machines {
		w.awaitCertificate(m, etcdPort, "node.pem")
		w.awaitCertificate(m, peerPort, "peer.pem")
	}
}

// awaitCertificate waits until a port presents the certificate in a file of its machine.
func (w *week) awaitCertificate(m *machine, port int, name string) {
	own, err := tls.LoadX509KeyPair(filepath.Join(m.etc, name), filepath.Join(m.etc, strings.Replace(name, ".pem", "-key.pem", 1)))
	require.NoError(w.t, err)
	rig.Await(w.t, "the node presents its new "+name, func() error {
		// The comparison replaces the verification.
		config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{own}}
		connection, err := tls.Dial("tcp", fmt.Sprint(m.address(), ":", port), config)
		if err != nil {
			return err
		}
		defer connection.Close()
		return expect(connection.ConnectionState().PeerCertificates[0].Equal(own.Leaf), true)
	})
}

func (w *week) slowDisk() {
	m, _ := w.leader()
	w.health.during(func() {
		tracer := rig.Start(w.t, exec.Command("strace", "-f", "-qq", "-p", fmt.Sprint(m.node.Load().Pid),
			"-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=1s"))
		w.health.lasts("slow_disk")
		time.Sleep(namedAfter)
		tracer.Kill()
	})
}

func (w *week) fillDisk() {
	m, _ := w.leader()
	filler := filepath.Join(m.disk, "filler")
	w.health.during(func() {
		// ext4 keeps the blocks that it has allocated before it runs out. The loop also takes what the node frees.
		filling := rig.Start(w.t, exec.Command("sh", "-c", `while true; do fallocate --length $0 "$1"; sleep 1; done`, diskSize, filler))
		w.health.lasts("disk_full")
		time.Sleep(namedAfter)
		filling.Kill()
		require.NoError(w.t, os.Remove(filler))
	})
}

func (w *week) replaceMember() {
	m, id := w.leader()
	w.health.during(func() {
		m.node.Load().Kill()
		require.NoError(w.t, os.RemoveAll(m.dataDir()))
		w.health.lasts("node_down")
		w.shell("quorate cluster replace %s", id)
		m.start()
		w.shell("quorate cluster members --until-stable")
		m.awaitReady()
	})
}

func (w *week) backUp() {
	w.shell("mkdir backups; quorate backup save backups --keep 14")
	fmt.Println(w.shell("quorate backup verify backups/*.qrb"))
}
