package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

// archive is an encrypted archive of a cluster. Only its readers get the secret key, and only its archivers the token.
type archive struct {
	bucket                           *bucket
	cluster                          *cluster.Cluster
	prefix, url, identity, recipient string
}

// moment has the fields that the commands print about a state.
type moment struct {
	Index         int64
	Time          string
	HashesChecked int `json:"hashes_checked"`
}

// outcome is how a command has ended.
type outcome struct {
	code             int
	output, messages string
}

func newArchive(t *testing.T, b *bucket, c *cluster.Cluster, prefix string) archive {
	a := archive{bucket: b, cluster: c, prefix: prefix, url: "s3://" + bucketName + "/" + prefix}
	a.identity, a.recipient = newKey(t)
	return a
}

func newKey(t *testing.T) (identity, recipient string) {
	identity = filepath.Join(rig.Dir(t), "archive.key")
	made := run(t, "keygen", identity)
	require.Zero(t, made.code, made.messages)
	return identity, strings.TrimSpace(made.output)
}

func program(ctx context.Context, args ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, os.Getenv("ARCHIVE_PROGRAM"), args...)
	command.Dir = os.Getenv("WORK")
	command.Env = append(slices.Clone(credentials), "TMPDIR="+command.Dir)
	return command
}

func run(t *testing.T, args ...string) outcome {
	ctx, cancel := context.WithTimeout(t.Context(), 5*rig.Timeout)
	defer cancel()
	var output, messages bytes.Buffer
	command := program(ctx, args...)
	command.Stdout, command.Stderr = &output, &messages
	err := command.Run()
	require.True(t, command.ProcessState != nil && command.ProcessState.Exited(), "%v: %v: %s", args, err, &messages)
	return outcome{command.ProcessState.ExitCode(), output.String(), messages.String()}
}

// into requires success, and parses the output.
func (o outcome) into(t *testing.T, result any) {
	t.Helper()
	require.Zero(t, o.code, o.messages)
	require.NoError(t, json.Unmarshal([]byte(o.output), result), o.output)
}

// source returns the flags of a reader.
func (a archive) source(endpoint string) []string {
	flags := []string{"--from", a.url, "--s3-endpoint", endpoint, "-o", "jsonl"}
	if a.identity != "" {
		flags = append(flags, "--identity", a.identity)
	}
	return flags
}

// read runs a command that reads the archive, past the proxy.
func (a archive) read(t *testing.T, args ...string) outcome {
	return run(t, append(args, a.source(a.bucket.direct)...)...)
}

// restore requires a backup, and returns its file.
func (a archive) restore(t *testing.T, flags ...string) (file string, at moment) {
	t.Helper()
	file = filepath.Join(rig.Dir(t), "restored.qrb")
	a.read(t, append([]string{"restore", file}, flags...)...).into(t, &at)
	return file, at
}

// requireState requires that the backup of an index has the hash that the cluster had there.
func (a archive) requireState(t *testing.T, expected state) moment {
	t.Helper()
	file, at := a.restore(t, "--until", fmt.Sprint(expected.Index))
	require.Equal(t, expected, state{at.Index, hashOfBackup(t, file)})
	return at
}

// refuses requires that a restore fails and leaves no file, and returns its messages.
func (a archive) refuses(t *testing.T, flags ...string) string {
	t.Helper()
	dir := rig.Dir(t)
	ended := a.read(t, append([]string{"restore", filepath.Join(dir, "restored.qrb")}, flags...)...)
	require.Equal(t, 1, ended.code, "%+v", ended)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
	return ended.messages
}

type verdict struct{ Entries, Hashes, Bases, Gaps int }

func (a archive) verify(t *testing.T) (found verdict) {
	t.Helper()
	a.read(t, "verify").into(t, &found)
	return found
}

func (a archive) startArchiver(t *testing.T, flags ...string) *rig.Process {
	command := program(context.Background(), append([]string{"run", "--to", a.url, "--s3-endpoint", a.bucket.proxy.URL, "--encrypt-to", a.recipient}, flags...)...)
	var endpoints []string
	for _, node := range a.cluster.Nodes {
		endpoints = append(endpoints, node.Client)
	}
	command.Env = append(command.Env, "QUORATE_ENDPOINTS="+strings.Join(endpoints, ","), "QUORATE_TOKEN="+a.cluster.Token)
	return rig.Start(t, command)
}

func (a archive) startStandby(t *testing.T, dir string) *rig.Process {
	return rig.Start(t, program(context.Background(), append([]string{"follow", "--data-dir", dir, "--report-every", "500ms"}, a.source(a.bucket.proxy.URL)...)...))
}

func (a archive) quorate(t *testing.T, args ...string) string {
	t.Helper()
	output, err := a.cluster.Quorate(args...)
	require.NoError(t, err)
	return string(output)
}

// markKey is among the keys that the traffic watches, whose revisions must have no gaps.
const markKey = traffic.SparePrefix + "mark"

// mark writes a key, and returns a state that has it.
func (a archive) mark(t *testing.T) state {
	t.Helper()
	a.quorate(t, "kv", "put", markKey, "")
	all, err := states(a.cluster)
	require.NoError(t, err)
	return slices.MaxFunc(all, func(one, other state) int { return int(one.Index - other.Index) })
}

var lastIndex = regexp.MustCompile(`"lastIndex": ?(\d+)`)

// awaitArchived returns a state with all that was acknowledged before the call, once the archive has it.
func (a archive) awaitArchived(t *testing.T) state {
	t.Helper()
	marked := a.mark(t)
	a.awaitIndex(t, marked.Index)
	return marked
}

// awaitIndex waits until the cluster knows that the archive has an index.
func (a archive) awaitIndex(t *testing.T, wanted int64) {
	t.Helper()
	// The entry may be an archiver's own report, about which it sends no other.
	a.quorate(t, "kv", "put", markKey, "")
	rig.Await(t, "the archive has caught up", func() error {
		list := a.quorate(t, "archive", "list", "-o", "jsonl")
		if found := lastIndex.FindStringSubmatch(list); found != nil {
			if index, _ := strconv.ParseInt(found[1], 10, 64); index >= wanted {
				return nil
			}
		}
		return fmt.Errorf("it lacks index %d: %s", wanted, list)
	})
}

// awaitStandby returns the first report of a standby that has reached an index.
func awaitStandby(t *testing.T, standby *rig.Process, index int64) (report moment) {
	t.Helper()
	rig.Await(t, "the standby has caught up", func() error {
		requireRunning(t, standby)
		log, err := os.ReadFile(standby.Log)
		require.NoError(t, err)
		for line := range bytes.Lines(log) {
			if json.Unmarshal(line, &report) == nil && report.Index >= index {
				return nil
			}
		}
		return fmt.Errorf("it is at index %d of %d", report.Index, index)
	})
	return report
}

func requireRunning(t *testing.T, processes ...*rig.Process) {
	t.Helper()
	for _, process := range processes {
		require.True(t, process.Running(), "a program has ended by itself; see %s", process.Log)
	}
}

func stop(t *testing.T, process *rig.Process) {
	t.Helper()
	require.NoError(t, process.Signal(syscall.SIGTERM), process.Log)
	rig.Await(t, "the program has ended", func() error {
		if process.Running() {
			return fmt.Errorf("it ignores SIGTERM; see %s", process.Log)
		}
		return nil
	})
}
