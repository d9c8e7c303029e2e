// A restore from an older backup, while the client keeps running.

package scenarios

import (
	"testing"

	quorate "quorate.example/client"
	"quorate.example/client/quoratetest"
)

func TestNoClientContinuesSilentlyAfterARestore(t *testing.T) {
	t.Parallel()
	ctx, cluster := t.Context(), quoratetest.Start(t, quoratetest.WithNodes(1))
	link := startProxy(t, cluster.Leader().Address, false)
	client := connectTo(t, link.address)
	appendAfter := func(c *quorate.Client, stream string, version uint64) error {
		return errorOf(c.Events.Append(ctx, stream, oneEvent("Mine"), quorate.ExpectVersion(version)))
	}
	wantError(t, appendAfter(client, "kept", 0), nil)
	wantError(t, appendAfter(client, "stream", 0), nil)
	backup := cluster.Backup()

	// Each stream sees something that the restore loses.
	wantError(t, appendAfter(client, "stream", 1), nil)
	events := follow(t, client.Events.Subscribe(ctx, "stream", quorate.From(2)))
	wantEqual(t, "the event's version", events.next(t).Version, 2)
	revision := must(client.KV.Put(ctx, "key", []byte("lost")))(t)
	changes := follow(t, client.KV.Watch(ctx, "key", quorate.FromRevision(revision)))
	wantEqual(t, "the change's revision", changes.next(t).Revision, revision)
	oldID := client.ClusterID()

	// The client reconnects only when the new history has the lost version too.
	link.refuses.Store(true)
	cluster.Restore(backup)
	must(connectTo(t, cluster.Endpoints()...).Events.Append(ctx, "stream", oneEvent("New")))(t)
	link.refuses.Store(false)

	wantError(t, events.end(t), quorate.ReasonWrongIdentity)
	wantError(t, changes.end(t), quorate.ReasonCompacted)
	// Neither other calls nor a repetition make the client forget.
	for range 2 {
		wantError(t, appendAfter(client, "stream", 2), quorate.ReasonWrongIdentity)
		wantError(t, follow(t, client.Events.Subscribe(ctx, "stream", quorate.From(3))).end(t), quorate.ReasonWrongIdentity)
		must(client.KV.Put(ctx, "key", nil))(t)
	}
	wantError(t, appendAfter(client, "kept", 1), nil)
	wantError(t, appendAfter(client, "kept", 2), nil)

	wantEqual(t, "the event", follow(t, client.Events.Read(ctx, "stream", quorate.From(2))).next(t).Type, "New")
	wantError(t, appendAfter(client.WithClusterID(oldID), "stream", 2), quorate.ReasonWrongIdentity)
	wantError(t, appendAfter(client, "stream", 2), nil)
}
