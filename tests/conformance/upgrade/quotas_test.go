package upgrade

// The usage of namespaces that release 0.1 has filled. The reference is a twin that gets the same rows at level 2, and
// so is never counted again. Each namespace keeps one key, so that a usage that is too low cannot hide at zero.

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

// These have names of the same length, as the application's `shop` has.
const aged, twin = "aged", "twin"

type usage struct{ Bytes, Keys, OverheadBytes, EventBytes int }

// What the key of createNamespace counts: 9 bytes of its name, 1 of its value, and 88 and its name again as overhead.
var lastKey = usage{Bytes: 10 + 97, Keys: 1, OverheadBytes: 97}

func (u *upgrade) createNamespace(name string) {
	u.Quorate("namespace create %s --writes-per-second 0", name)
	u.Quorate("kv put %s/last 1", name)
}

// usage waits until the namespace is counted.
func (u *upgrade) usage(t *testing.T, name string) (found usage) {
	rig.Await(t, name+" is counted", func() error {
		namespace := ask[struct {
			Usage    usage
			Counting bool
		}](t, u, "namespace", "describe", name)
		found = namespace.Usage
		return unless(!namespace.Counting, "%+v", namespace)
	})
	return found
}

// awaitUsage waits, because rows count until they are swept.
func (u *upgrade) awaitUsage(t *testing.T, name string, expected usage) {
	t.Helper()
	rig.Await(t, fmt.Sprintf("%s has %+v", name, expected), func() error {
		found := u.usage(t, name)
		return unless(found == expected, "it has %+v", found)
	})
}

// fillTenant leaves the namespace a quota that suffices only for level 1.
func (u *upgrade) fillTenant() (atLevel1 usage) {
	u.createNamespace(aged)
	u.shop.call(u.t, "tenant", "fill", aged)
	atLevel1 = u.usage(u.t, aged)
	u.Quorate("namespace update %s --bytes %d", aged, 2*atLevel1.Bytes)
	return atLevel1
}

// grow adds a key, and removes it again.
func (u *upgrade) grow() error {
	_, err := u.cluster.Quorate("kv", "put", aged+"/more", "1")
	u.Quorate("kv delete %s/more --prefix", aged)
	return err
}

func (u *upgrade) testQuotas(t *testing.T, atLevel1 usage) {
	counted := u.usage(t, aged)
	t.Logf("level 1 counts %+v, and level 2 %+v", atLevel1, counted)
	require.Equal(t, atLevel1, usage{Bytes: counted.Bytes - counted.OverheadBytes, Keys: counted.Keys})
	require.ErrorContains(t, u.grow(), "quota")
	u.createNamespace(twin)
	u.shop.call(t, "tenant", "fill", twin)

	// Only level 2 writes a row for the consumer of a group, so the twin has one more for as long as it has the group.
	consumer := 64 + 3*(10+len("a"))

	// The numbers are those of tenant.py and of the state machine's core/rows/sizes.rs.
	for _, step := range []struct {
		rows     string
		overhead int // What their removal frees; 0 if only the twin says it.
	}{
		{"parked", 50 * 192}, {"deleted_streams", 20 * (96 + len("aged/gone-00"))}, {"keys", 10_500 * (88 + len("aged/k/00000"))},
		{"group", 0}, {"document", 0}, {"shards", 0}, {"source", 0}, {"stream", 96 + len("aged/jobs")},
	} {
		before := u.usage(t, aged).OverheadBytes
		require.Equal(t, u.usage(t, twin).OverheadBytes-consumer, before, "before the removal of %s", step.rows)
		for _, name := range []string{aged, twin} {
			u.shop.call(t, "tenant", step.rows, name)
		}
		if step.rows == "group" {
			consumer = 0
		}
		rig.Await(t, "the overhead of "+step.rows+" is freed", func() error {
			after, reference := u.usage(t, aged).OverheadBytes, u.usage(t, twin).OverheadBytes
			isExact := after == reference-consumer && (step.overhead == 0 || after == before-step.overhead)
			return unless(after < before && isExact, "it went from %d to %d, and the twin's to %d", before, after, reference)
		})
	}
	u.awaitUsage(t, aged, lastKey)
	require.NoError(t, u.grow())
}

// testBusyQuota covers the namespace that changed while it was counted, with checkpoints, owners of shards and sessions.
func (u *upgrade) testBusyQuota(t *testing.T) {
	require.Greater(t, u.usage(t, "shop").OverheadBytes, lastKey.OverheadBytes)
	u.shop.call(t, "clear")
	u.awaitUsage(t, "shop", lastKey)
}
