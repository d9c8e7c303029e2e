package soak

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	quorate "quorate.example/client"
	"quorate/conformance/rig"
)

// waiters are calls of the Go client for which nothing happens until the end.
type waiters struct {
	*week
	holder *quorate.Lock
	ends   map[string]chan error
}

func (w *week) startWaiters() *waiters {
	ctx, client := w.t.Context(), w.client()
	holder, err := w.client().Locks.Acquire(ctx, "quiet")
	require.NoError(w.t, err)
	require.NoError(w.t, client.Groups.Create(ctx, "quiet", quorate.GroupOptions{Stream: "quiet"}))
	s := &waiters{w, holder, map[string]chan error{}}
	s.wait("a watch", func() error { return first(client.KV.Watch(ctx, "quiet")) })
	s.wait("a subscription", func() error { return first(client.Events.Subscribe(ctx, "quiet")) })
	s.wait("a lock", func() error {
		_, err := client.Locks.Acquire(ctx, "quiet")
		return err
	})
	s.wait("a consumer", func() error {
		ctx, delivered := context.WithCancel(ctx)
		defer delivered()
		err := client.Groups.Consume(ctx, "quiet", func(context.Context, quorate.Delivery) error { delivered(); return nil })
		if ctx.Err() != nil {
			return nil
		}
		return err
	})
	return s
}

func (s *waiters) wait(name string, call func() error) {
	end := make(chan error, 1)
	s.ends[name] = end
	go func() { end <- call() }()
}

func first[T any](items iter.Seq2[T, error]) error {
	next, stop := iter.Pull2(items)
	defer stop()
	_, err, _ := next()
	return err
}

func (s *waiters) test(t *testing.T) {
	for name, end := range s.ends {
		if len(end) > 0 {
			t.Errorf("%s has ended early: %v", name, <-end)
			delete(s.ends, name)
		}
	}
	assert.NoError(t, s.holder.Context().Err(), "the lock is lost")
	assert.NoError(t, s.holder.Release(t.Context()))
	require.NoError(t, s.command(`quorate kv put quiet now; echo '{"type":"Woken"}' | quorate events append quiet`).Run())
	for name, end := range s.ends {
		select {
		case err := <-end:
			assert.NoError(t, err, name)
		case <-time.After(rig.Timeout):
			t.Errorf("%s still waits", name)
		}
	}
}
