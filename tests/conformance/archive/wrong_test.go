package archive

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

// objects is the content of an archive.
type objects map[string][]byte

func (o objects) names(folder string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(o)), func(name string) bool { return !strings.HasPrefix(name, folder+"/") })
}

func (o objects) flipBit(name string, position int) {
	o[name] = bytes.Clone(o[name])
	o[name][position] ^= 1
}

// with returns an archive in a directory that has these objects.
func (a archive) with(t *testing.T, all objects) archive {
	a.url = rig.Dir(t)
	for name, content := range all {
		file := filepath.Join(a.url, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
		require.NoError(t, os.WriteFile(file, content, 0o600))
	}
	return a
}

// record archives some states, each in a later object than the one before.
func (a archive) record(t *testing.T, count int) (marks []state) {
	archiver := a.startArchiver(t)
	a.awaitArchived(t)
	for range count {
		marks = append(marks, a.awaitArchived(t))
	}
	stop(t, archiver)
	return marks
}

func TestWrongInput(t *testing.T) {
	b := startBucket(t)
	a := newArchive(t, b, cluster.ForTest(t, cluster.Options{}), "ours")
	a.quorate(t, "kv", "put", "in-the-base", "confidential")
	marks := a.record(t, 4)
	// The other cluster's archive has the same key, so that only its origin is wrong.
	other := a
	other.cluster, other.prefix, other.url = cluster.ForTest(t, cluster.Options{}), "theirs", "s3://"+bucketName+"/theirs"
	other.record(t, 1)
	intact, foreign := b.download(t, a.prefix), b.download(t, other.prefix)

	t.Run("a copy in a directory restores the same, also by time", func(t *testing.T) {
		copied := a.with(t, intact)
		at := copied.requireState(t, marks[1])
		_, byTime := copied.restore(t, "--until", at.Time)
		require.True(t, byTime.Time == at.Time && byTime.Index >= at.Index && byTime.Index < marks[2].Index, "%v for %v", byTime, at)
		require.Zero(t, copied.verify(t).Gaps)
	})
	t.Run("log", func(t *testing.T) { testWrongLog(t, a, marks, intact, foreign) })
	t.Run("base", func(t *testing.T) { testWrongBase(t, a, intact, foreign) })
	t.Run("a wrong key, or none, restores nothing", func(t *testing.T) {
		wrong, _ := newKey(t)
		for _, identity := range []string{wrong, ""} {
			stranger := a
			stranger.identity = identity
			for _, flags := range [][]string{nil, {"--allow-damage"}} {
				require.Regexp(t, "key|--identity", stranger.refuses(t, flags...))
			}
			for _, command := range [][]string{{"log"}, {"verify"}, {"follow", "--data-dir", rig.Dir(t)}} {
				ended := stranger.read(t, command...)
				require.True(t, ended.code != 0 && ended.output == "", "%v: %+v", command, ended)
			}
		}
		for name, content := range intact {
			require.NotContains(t, string(content), "confidential", name)
		}
	})
	t.Run("a moment outside is refused with the range that exists", func(t *testing.T) {
		_, last := a.restore(t)
		first := indexOf(t, intact.names("bases")[0])
		for _, until := range []any{first - 1, last.Index + 1, "2001-01-01T00:00:00Z", "2101-01-01T00:00:00Z"} {
			messages := a.refuses(t, "--until", fmt.Sprint(until), "--allow-damage")
			require.Regexp(t, fmt.Sprintf(`from \S+ \(index %d\) to %s \(index %d\)`, first, last.Time, last.Index), messages)
		}
	})
	t.Run("another cluster cannot continue the archive", func(t *testing.T) {
		ended := run(t, "run", "--to", a.url, "--s3-endpoint", b.direct, "--encrypt-to", a.recipient, "--endpoints", other.cluster.Nodes[0].Client)
		require.NotZero(t, ended.code)
		require.Contains(t, ended.messages, "cluster")
		require.Equal(t, intact, b.download(t, a.prefix))
	})
}

// indexOf returns the index with which the name of a base or a log object begins.
func indexOf(t *testing.T, name string) int64 {
	index, err := strconv.ParseInt(path.Base(name)[:20], 10, 64)
	require.NoError(t, err)
	return index
}

// requireNamed requires that each reader fails, and names an object.
func (a archive) requireNamed(t *testing.T, name string) {
	require.Contains(t, a.refuses(t), name)
	standby := rig.Dir(t)
	for _, command := range [][]string{{"verify"}, {"follow", "--data-dir", standby}, {"promote", "--data-dir", standby}} {
		ended := a.read(t, command...)
		require.NotZero(t, ended.code, "%v: %+v", command, ended)
		require.Contains(t, ended.messages, name, command)
	}
}

func testWrongLog(t *testing.T, a archive, marks []state, intact, foreign objects) {
	log := intact.names("log")
	position := slices.IndexFunc(log, func(name string) bool { return indexOf(t, name) > marks[1].Index })
	name, next := log[position], log[position+1]
	for damage, apply := range map[string]func(objects){
		"missing":         func(o objects) { delete(o, name) },
		"empty":           func(o objects) { o[name] = nil },
		"cut short":       func(o objects) { o[name] = o[name][:len(o[name])-1] },
		"an early bit":    func(o objects) { o.flipBit(name, 40) },
		"a late bit":      func(o objects) { o.flipBit(name, len(o[name])-50) },
		"reordered":       func(o objects) { o[name], o[next] = o[next], o[name] },
		"an earlier copy": func(o objects) { o[name] = o[log[position-1]] },
		"foreign":         func(o objects) { o[name] = foreign[foreign.names("log")[0]] },
	} {
		t.Run(damage, func(t *testing.T) {
			all := maps.Clone(intact)
			apply(all)
			damaged := a.with(t, all)
			damaged.requireNamed(t, name)
			require.Contains(t, damaged.refuses(t, "--until", fmt.Sprint(marks[3].Index)), name)
			damaged.requireState(t, marks[1])
			_, at := damaged.restore(t, "--allow-damage")
			require.Equal(t, indexOf(t, name)-1, at.Index)
		})
	}
}

func testWrongBase(t *testing.T, a archive, intact, foreign objects) {
	require.Len(t, intact.names("bases"), 1)
	base, part := intact.names("bases")[0], intact.names("parts")[0]
	for damage, apply := range map[string]func(objects) string{
		"a missing part":        func(o objects) string { delete(o, part); return part },
		"a damaged part":        func(o objects) string { o.flipBit(part, len(o[part])/2); return part },
		"a foreign part":        func(o objects) string { o[part] = foreign[foreign.names("parts")[0]]; return part },
		"a damaged description": func(o objects) string { o.flipBit(base, len(o[base])/2); return base },
		"a foreign description": func(o objects) string { o[base] = foreign[foreign.names("bases")[0]]; return base },
	} {
		t.Run(damage, func(t *testing.T) {
			all := maps.Clone(intact)
			name := apply(all)
			damaged := a.with(t, all)
			damaged.requireNamed(t, name)
			require.Contains(t, damaged.refuses(t, "--allow-damage"), name)
		})
	}
}
