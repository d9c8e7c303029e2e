// A lost answer: a proxy passes the request to the node, and discards the response.

package scenarios

import (
	"context"
	"errors"
	"testing"
	"time"

	quorate "quorate.example/client"
	"quorate.example/client/quoratetest"
)

// behindProxy starts a node, and returns a direct client and a connected one that uses the proxy.
func behindProxy(t *testing.T) (direct, far *quorate.Client, link *proxy) {
	address := quoratetest.Start(t, quoratetest.WithNodes(1)).Leader().Address
	link = startProxy(t, address, false)
	far = connectTo(t, link.address)
	must(far.KV.Revision(t.Context(), ""))(t)
	return connectTo(t, address), far, link
}

func TestAChangeWhoseResponseIsLostTakesEffectOnce(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	direct, far, link := behindProxy(t)
	events := follow(t, direct.Events.Subscribe(ctx, "stream"))
	link.drops.Store(true)
	appended := make(chan error, 1)
	go func() { appended <- errorOf(far.Events.Append(ctx, "stream", oneEvent("Once"))) }()
	wantEqual(t, "the first event", events.next(t).Type, "Once")
	link.reset()
	wantError(t, receive(t, appended), nil)
	must(direct.Events.Append(ctx, "stream", oneEvent("Last")))(t)
	wantEqual(t, "the second event", events.next(t).Type, "Last")
}

func TestATimeoutIsAnUnknownOutcomeWhoseIDMakesARepetitionSafe(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	direct, far, link := behindProxy(t)
	link.drops.Store(true)
	hurried, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	_, err := far.KV.Put(hurried, "key", []byte("value"))
	wantError(t, err, quorate.ErrUnknownOutcome)
	var unknown *quorate.Error
	if !errors.As(err, &unknown) || unknown.RequestID == "" {
		t.Fatalf("the error %#v has no request id", err)
	}
	must(direct.KV.Put(ctx, "key", []byte("value"), quorate.RequestID(unknown.RequestID)))(t)
	wantEqual(t, "the key's version", must(direct.KV.Get(ctx, "key"))(t).Version, 1)
}
