// Package patroni runs two members of Patroni with PostgreSQL on Quorate. Patroni uses only the JSON gateway.
package patroni

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

// ttl is the shortest lease that Patroni accepts.
const ttl = 20 * time.Second

const configuration = `scope: test
name: %[1]s
restapi: {listen: %[3]q, connect_address: %[3]q}
etcd3: {hosts: %[6]q}
watchdog: {mode: "off"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 5, postgresql: {use_pg_rewind: true}}
  initdb: [{encoding: UTF8}, {locale: C}, data-checksums]
postgresql:
  listen: %[4]q
  connect_address: %[4]q
  bin_dir: %[5]q
  data_dir: %[2]s/data
  pgpass: %[2]s/pgpass
  parameters: {unix_socket_directories: %[2]q}
  authentication: {superuser: {username: postgres, password: test}, replication: {username: replicator, password: test}}
  pg_hba: [local all all trust, host all all 127.0.0.0/8 trust, host replication all 127.0.0.0/8 trust]
`

type member struct {
	dir, api, postgres string
	user               *syscall.Credential
	process            *rig.Process
}

func newMember(t *testing.T, name string, c *cluster.Cluster) *member {
	m := &member{dir: filepath.Join(os.Getenv("PATRONI_FOLDER"), name), api: rig.Address(t), postgres: rig.Address(t)}
	hosts := strings.ReplaceAll(strings.Join(c.Endpoints(), ","), "http://", "")
	text := fmt.Sprintf(configuration, name, m.dir, m.api, m.postgres, os.Getenv("POSTGRES_PROGRAMS"), hosts)
	require.NoError(t, os.Mkdir(m.dir, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(m.dir, "patroni.yml"), []byte(text), 0o644))
	if os.Getuid() == 0 {
		postgres, err := user.Lookup("postgres")
		require.NoError(t, err)
		uid, _ := strconv.Atoi(postgres.Uid)
		gid, _ := strconv.Atoi(postgres.Gid)
		m.user = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
		require.NoError(t, os.Chown(m.dir, uid, gid))
	}
	m.start(t)
	t.Cleanup(m.kill)
	return m
}

func (m *member) start(t *testing.T) {
	command := exec.Command(filepath.Join(os.Getenv("PATRONI_FOLDER"), "python/bin/patroni"), "patroni.yml")
	command.Dir, command.Env = m.dir, []string{"HOME=" + m.dir, "PATH=/usr/bin:/bin"}
	command.SysProcAttr = &syscall.SysProcAttr{Credential: m.user}
	m.process = rig.Start(t, command)
}

// kill ends Patroni and then PostgreSQL, so that the lease must expire.
func (m *member) kill() {
	m.process.Kill()
	text, _ := os.ReadFile(filepath.Join(m.dir, "data/postmaster.pid"))
	line, _, _ := strings.Cut(string(text), "\n")
	if pid, _ := strconv.Atoi(line); pid > 0 {
		_ = syscall.Kill(pid, syscall.SIGQUIT) // It fails only if the process has ended.
	}
}

// is returns an error unless Patroni reports this role.
func (m *member) is(role string) error {
	response, err := (&http.Client{Timeout: ttl}).Get("http://" + m.api + "/" + role)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s is no %s", filepath.Base(m.dir), role)
	}
	return nil
}

func (m *member) sql(statement string) (string, error) {
	url := "postgres://postgres@" + m.postgres + "/postgres?connect_timeout=20"
	output, err := exec.Command(filepath.Join(os.Getenv("POSTGRES_PROGRAMS"), "psql"), "-XAt", "-c", statement, url).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, output)
	}
	return strings.TrimSpace(string(output)), err
}

func (m *member) mustSQL(t *testing.T, statement string) string {
	t.Helper()
	output, err := m.sql(statement)
	require.NoError(t, err)
	return output
}

// awaitReplica writes a row, and waits until the replica has all rows.
func awaitReplica(t *testing.T, primary, replica *member) {
	primary.mustSQL(t, "insert into notes default values")
	rows := primary.mustSQL(t, "select count(*) from notes")
	rig.Await(t, "the replica has all rows", func() error {
		if own, err := replica.sql("select count(*) from notes"); own != rows {
			return fmt.Errorf("it has %q of %s: %v", own, rows, err)
		}
		return replica.is("replica")
	})
}

func TestThePrimarySurvivesQuorateFailoversAndIsReplacedWhenItDies(t *testing.T) {
	c := rig.Quorate(t, 3)
	a := newMember(t, "a", c)
	rig.Await(t, "a is the primary", func() error { return a.is("primary") })
	b := newMember(t, "b", c)
	a.mustSQL(t, "create table notes (id serial)")
	awaitReplica(t, a, b)

	// This changes if the leader key expires, or if Patroni restarts PostgreSQL to demote it.
	store := rig.Client(t, c.Endpoints()...)
	tenure := func() string {
		ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
		defer cancel()
		leader, err := store.Get(ctx, "/service/test/leader")
		require.NoError(t, err)
		require.Len(t, leader.Kvs, 1)
		return fmt.Sprintln(string(leader.Kvs[0].Value), leader.Kvs[0].CreateRevision, a.mustSQL(t, "select pg_postmaster_start_time()"))
	}
	before := tenure()
	// Patroni calls one node at a time, so each node is killed once, in addition to two leaders.
	for _, node := range []*cluster.Node{nil, c.Nodes[0], c.Nodes[1], c.Nodes[2], nil} {
		if leader := rig.Leader(t, c); node == nil {
			node = leader
		}
		node.Kill()
		for end := time.Now().Add(ttl / 3); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
			require.NoError(t, a.is("primary"))
			a.mustSQL(t, "insert into notes default values")
		}
		require.NoError(t, node.Start())
	}
	require.Equal(t, before, tenure())
	awaitReplica(t, a, b)

	rows := a.mustSQL(t, "select count(*) from notes")
	a.kill()
	rig.Await(t, "b is the primary", func() error { return b.is("primary") })
	// Patroni reports the role before PostgreSQL has ended its recovery.
	rig.Await(t, "b is promoted", func() error {
		_, err := b.sql("create table promoted ()")
		return err
	})
	require.Equal(t, rows, b.mustSQL(t, "select count(*) from notes"))
	a.start(t)
	awaitReplica(t, b, a)
}
