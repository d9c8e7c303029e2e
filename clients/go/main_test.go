// The cluster that the tests share, and their helpers. Tests with faults start their own cluster.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"sync/atomic"
	"testing"
	"time"

	"quorate.example/client/quoratetest"
)

// Long enough for a debug build on a loaded machine.
const testTimeout = 90 * time.Second

var (
	sharedCluster *quoratetest.Cluster
	namesDrawn    atomic.Int64
)

func TestMain(m *testing.M) {
	var err error
	if sharedCluster, err = quoratetest.New(); err != nil {
		log.Fatal(err)
	}
	defer sharedCluster.Close()
	m.Run()
}

// setup makes a test parallel, and returns its context and a client of the shared cluster.
func setup(t *testing.T) (context.Context, *Client) {
	t.Parallel()
	return testContext(t), connect(t, Options{Endpoints: sharedCluster.Endpoints()})
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func connect(t *testing.T, o Options) *Client {
	t.Helper()
	if o.Timeout == 0 {
		o.Timeout = testTimeout
	}
	c, err := New(o)
	check(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// unique returns a name that no other test uses, and that is no prefix of another one.
func unique(t *testing.T) string { return fmt.Sprintf("%s_%04d", t.Name(), namesDrawn.Add(1)) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Fatalf("got the error %v, want %v", err, target)
	}
}

func wantEqual[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// pull returns a function that reads the next item of a stream.
func pull[T any](t *testing.T, items iter.Seq2[T, error]) func() T {
	next, stop := iter.Pull2(items)
	t.Cleanup(stop)
	return func() T {
		t.Helper()
		item, err, ok := next()
		check(t, err)
		if !ok {
			t.Fatal("the stream has ended")
		}
		return item
	}
}
