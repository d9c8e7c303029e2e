// A revoked token, with and without a successor in its file. The client uses TLS, as in production.

package scenarios

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	quorate "quorate.example/client"
	"quorate.example/client/quoratetest"
)

func TestAHolderSurvivesARotationAndEndsAtARevocation(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	cluster := quoratetest.Start(t, quoratetest.WithNodes(1), quoratetest.WithPermissions(), quoratetest.WithTLS())
	cluster.Run("namespace", "create", "shop")
	cluster.Run("user", "create", "job", "--role", "shop/writer")
	file := filepath.Join(t.TempDir(), "token")
	rotate := func() (id string) {
		var created struct{ Token, TokenID string }
		wantError(t, json.Unmarshal([]byte(cluster.Run("token", "create", "job", "-o", "json")), &created), nil)
		wantError(t, os.WriteFile(file+".new", []byte(created.Token), 0o600), nil)
		wantError(t, os.Rename(file+".new", file), nil)
		return created.TokenID
	}
	first := rotate()
	client := connect(t, quorate.Options{Endpoints: cluster.Endpoints(), TLS: cluster.TLS(), TokenFile: file})
	changes := follow(t, client.KV.Watch(ctx, "shop/key", quorate.FromRevision(1)))
	lock := must(client.Locks.Acquire(ctx, "shop/lock", quorate.TTL(ttl/2)))(t)
	write := func(value string) {
		t.Helper()
		must(client.KV.Put(ctx, "shop/key", []byte(value), quorate.RequireLock(lock)))(t)
		wantEqual(t, "the next value", string(changes.next(t).Value), value)
	}
	write("before")

	second := rotate()
	cluster.Run("token", "revoke", "job", first)
	// A rival waits for a whole TTL, so only renewals with the new token can have kept the lock.
	wantError(t, errorOf(client.Locks.Acquire(ctx, "shop/lock", quorate.Wait(ttl/2))), quorate.ReasonLockHeld)
	write("rotated")
	wantError(t, context.Cause(lock.Context()), nil)

	cluster.Run("token", "revoke", "job", second)
	wantError(t, errorOf(client.KV.Put(ctx, "shop/key", nil)), quorate.ReasonUnauthenticated)
	wantError(t, changes.end(t), quorate.ReasonUnauthenticated)
	if cause := lossOf(t, lock).Error(); strings.Contains(cause, lapse) || !strings.Contains(cause, "revoked") {
		t.Errorf("the cause is %q, want the refusal of a renewal", cause)
	}
}
