// Package soak runs three nodes for an hour: through the routine of an ordinary week, or under random faults.
package soak

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	quorate "quorate.example/client"
	"quorate/conformance/rig"
)

const peerPort, etcdPort, kafkaPort = 7411, 7431, 7441

func TestMain(m *testing.M) { rig.Isolated(m) }

type week struct {
	*deployment
	length time.Duration
	health *health
	clicks *clicks
	// programs must run until the end.
	programs []*rig.Process
	// progress has a number for each busy application, which must rise after each step.
	progress map[string]func() int64

	// working ends when the busy applications are to stop. They then complete their last write, and leave `workers`.
	working context.Context
	workers sync.WaitGroup
}

func TestWeek(t *testing.T) {
	start := time.Now()
	w := &week{deployment: deploy(t), length: time.Duration(rig.Setting(t, "SOAK_MINUTES", 60)) * time.Minute, progress: map[string]func() int64{}}
	w.health = watchHealth(w.deployment)
	w.health.endTrouble(start) // The first node to start misses the others.
	working, stopWork := context.WithCancel(t.Context())
	w.working = working
	t.Cleanup(w.workers.Wait)

	w.createUsers()
	w.programs = append(w.programs, rig.Start(t, w.command(`exec "`+os.Getenv("ARCHIVE_PROGRAM")+`" run --to archive`)))
	shop, waiters, etcd := w.startShop(), w.startWaiters(), w.startEtcd()
	w.startBank()
	w.clicks = w.startClicks()
	kafka := w.startKafka()
	start = time.Now()
	usage := startSampling(t, func() (processes []process) {
		for _, m := range w.machines {
			processes = append(processes, process{m.node.Load().Pid, m.dataDir()})
		}
		return processes
	})

	var marks []mark
	for _, step := range routine {
		time.Sleep(time.Until(start.Add(w.length / 60 * time.Duration(step.minute))))
		fmt.Printf("%s %s, after %d clicks; %s\n", time.Now().Format(time.TimeOnly), step.name, w.clicks.acknowledged.Load(), usage.latest())
		marks = append(marks, mark{time.Since(start), step.name})
		step.run(w)
		w.awaitProgress()
	}
	if w.length >= shortestChecked {
		assert.Less(t, time.Since(start), w.length*2/3, "the routine has lasted into the last third")
	}
	time.Sleep(time.Until(start.Add(w.length)))
	w.awaitProgress()
	usage.stop()
	stopWork()
	w.workers.Wait()
	w.health.stop()
	latency := w.clicks.latencies()
	require.NoError(t, os.WriteFile(filepath.Join(os.Getenv("WORK"), "week.svg"), plot(usage, latency, marks), 0o644))

	t.Run("the status is clean except for troubles", w.health.testStatuses)
	t.Run("the cluster has kept up with five million writes an hour", w.clicks.testRate)
	t.Run("the views equal a recount", w.clicks.testViews)
	t.Run("the lock has had one holder", w.clicks.testLock)
	t.Run("the Kafka consumer has found each click at one offset", kafka.test)
	t.Run("each order is stored, shipped and counted once", shop.test)
	t.Run("the etcd client has its lock and each of its writes", etcd.test)
	t.Run("those who only waited wake up", waiters.test)
	t.Run("all nodes and the archive have the same state", w.testCopies)
	t.Run("a healthy cluster logs no warning", w.health.testLogs)
	t.Run("memory, disk and descriptors level off", func(t *testing.T) { usage.testLevel(t, w.length, 6, 1.1) })
	t.Run("writes never stop, and their latency levels off", func(t *testing.T) { latency.test(t, w.length) })
}

func (w *week) createUsers() {
	w.shell(`for kind in key stream group lock service document sql; do quorate role grant shop read,write $kind --prefix ""; done
		quorate role grant etcd read,write key --prefix /etcd/
		quorate role grant kafka read stream clicks; quorate role grant kafka read,write group auditors
		for user in shop etcd kafka; do quorate user create $user --role $user; quorate token create $user > $user.token; done`)
}

func (w *week) tls() *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	require.True(w.t, config.RootCAs.AppendCertsFromPEM([]byte(w.read("server-ca.pem"))))
	return config
}

// client returns a new Go client with default settings.
func (w *week) client() *quorate.Client {
	client, err := quorate.New(quorate.Options{Endpoints: []string{proxyAddress}, TLS: w.tls(), TokenFile: w.path("shop.token")})
	require.NoError(w.t, err)
	w.t.Cleanup(func() { client.Close() })
	return client
}

// start runs an application that has a process of its own.
func (w *week) start(program string, args ...string) *rig.Process {
	command := exec.Command(program, args...)
	command.Dir = w.dir
	command.Env = []string{"QUORATE_ENDPOINTS=" + proxyAddress, "QUORATE_TLS_CA=server-ca.pem", "QUORATE_TOKEN_FILE=shop.token"}
	process := rig.Start(w.t, command)
	w.programs = append(w.programs, process)
	return process
}

// startBank runs the Rust service, which checks its balances itself.
func (w *week) startBank() {
	bank := w.start(os.Getenv("BANK_PROGRAM"), proxyAddress, "server-ca.pem", "shop.token")
	w.progress["rounds of the bank"] = func() int64 { return w.countInLog(bank, "round ") }
}

func (w *week) counter(name string) *atomic.Int64 {
	count := new(atomic.Int64)
	w.progress[name] = count.Load
	return count
}

// awaitProgress reports each program that has ended, and each busy application that stands still.
func (w *week) awaitProgress() {
	before := map[string]int64{}
	for name, count := range w.progress {
		before[name] = count()
	}
	for name, count := range w.progress {
		if !assert.Eventually(w.t, func() bool { return count() > before[name] }, rig.Timeout, 100*time.Millisecond, "the %s stay at %d", name, before[name]) {
			delete(w.progress, name)
		}
	}
	var running []*rig.Process
	for _, program := range w.programs {
		if assert.True(w.t, program.Running(), "a program has ended; see %s", program.Log) {
			running = append(running, program)
		}
	}
	w.programs = running
}

func (w *week) testCopies(t *testing.T) {
	for _, script := range []string{"quorate cluster scrub", `"` + os.Getenv("ARCHIVE_PROGRAM") + `" verify --from archive`} {
		output, err := w.command(script).CombinedOutput()
		fmt.Printf("%s", output)
		assert.NoError(t, err)
	}
}
