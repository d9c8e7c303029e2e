package upgrade

// The usage of the application's namespace. It keeps one key, so that a usage that is too low cannot hide at zero.

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

type usage struct{ Bytes, Keys, OverheadBytes, EventBytes int }

// What the key of createNamespace counts: 9 bytes of its name, 1 of its value, and 88 and its name again as overhead.
var lastKey = usage{Bytes: 10 + 97, Keys: 1, OverheadBytes: 97}

func (u *upgrade) createNamespace(name string) {
	u.Quorate("namespace create %s --writes-per-second 0", name)
	u.Quorate("kv put %s/last 1", name)
}

func (u *upgrade) usage(t *testing.T, name string) usage {
	return ask[struct{ Usage usage }](t, u, "namespace", "describe", name).Usage
}

// awaitUsage waits, because rows count until they are swept.
func (u *upgrade) awaitUsage(t *testing.T, name string, expected usage) {
	t.Helper()
	rig.Await(t, fmt.Sprintf("%s has %+v", name, expected), func() error {
		found := u.usage(t, name)
		return unless(found == expected, "it has %+v", found)
	})
}

// testBusyQuota covers the namespace that changed during the upgrade, with checkpoints, owners of shards and sessions.
func (u *upgrade) testBusyQuota(t *testing.T) {
	require.Greater(t, u.usage(t, "shop").OverheadBytes, lastKey.OverheadBytes)
	u.shop.call(t, "clear")
	u.awaitUsage(t, "shop", lastKey)
}
