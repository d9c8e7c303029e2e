package traffic

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/conformance/rig"
)

// errRefused ends a step of a client that has done nothing wrong, but has made no progress.
var errRefused = errors.New("refused")

// client names a client, and the node that it calls; anyNode if it chooses by itself.
type client struct {
	name string
	node int
}

const anyNode, lockHolder = -1, "locks held"

// After each fault, each client must succeed so many times before the next fault begins.
const successesForProgress = 5

func (c client) String() string {
	if c.node == anyNode {
		return c.name
	}
	return fmt.Sprintf("%s at node %d", c.name, c.node+1)
}

// workers are goroutines that end together, at the latest with the test.
type workers struct {
	*Traffic
	ctx    context.Context
	cancel context.CancelFunc
	group  *sync.WaitGroup
}

func (s *Traffic) newWorkers() workers {
	ctx, cancel := context.WithCancel(s.t.Context())
	w := workers{s, ctx, cancel, new(sync.WaitGroup)}
	s.t.Cleanup(w.group.Wait)
	return w
}

func (w workers) stop() {
	w.cancel()
	w.group.Wait()
}

// repeat runs a client, with random pauses of the given mean. It fails the test on an error that no fault explains.
func (w workers) repeat(client client, pause time.Duration, step func() error) {
	w.successes.add(client, 0)
	w.group.Go(func() {
		for w.sleep(rand.N(2 * pause)) {
			err := step()
			if err == nil {
				w.successes.add(client, 1)
				continue
			}
			if err != errRefused && !IsTransient(err) {
				w.t.Errorf("%s: %v", client, err)
			}
			w.sleep(time.Second) // Each unknown outcome makes the search longer.
		}
	})
}

// sleep reports whether the workers continue.
func (w workers) sleep(duration time.Duration) bool {
	select {
	case <-w.ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}

// IsTransient reports whether a fault can explain an error.
func IsTransient(err error) bool {
	code := status.FromContextError(err).Code()
	if etcdError := (rpctypes.EtcdError{}); errors.As(err, &etcdError) {
		code = etcdError.Code()
	} else if grpcError, ok := status.FromError(err); ok {
		code = grpcError.Code()
	} else if code == codes.Unknown {
		return false
	}
	switch code {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown, codes.ResourceExhausted:
		return true
	}
	return false
}

// timed runs one call with the timeout of all calls.
func timed[T any](call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return call(ctx)
}

// eventually repeats a call until it succeeds.
func eventually[T any](t *testing.T, what string, call func(context.Context) (T, error)) (result T) {
	t.Helper()
	rig.Await(t, what, func() (err error) {
		result, err = timed(call)
		return err
	})
	return result
}

type counters[Name comparable] struct {
	mutex  sync.Mutex
	counts map[Name]int
}

func (c *counters[Name]) add(name Name, count int) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.counts == nil {
		c.counts = map[Name]int{}
	}
	c.counts[name] += count
}

func (c *counters[Name]) snapshot() map[Name]int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return maps.Clone(c.counts)
}

func (c *counters[Name]) print() {
	counts := map[string]int{}
	for name, count := range c.snapshot() {
		counts[fmt.Sprint(name)] = count
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%9d %s\n", counts[name], name)
	}
}
