// What the scenarios share: clients, and streams that are read in the background.

package scenarios

import (
	"context"
	"errors"
	"flag"
	"iter"
	"testing"
	"time"

	quorate "quorate.example/client"
	lockv1 "quorate.example/client/pb/lock/v1"
)

const (
	// limit bounds each call and each wait. Only a failing test reaches it.
	limit = 90 * time.Second
	// ttl is that of locks which must survive several failed renewals on an overloaded machine.
	ttl = 18 * time.Second
)

func TestMain(m *testing.M) {
	// Each scenario has its own cluster, and mostly waits. So the number of cores is not the right bound.
	flag.Set("test.parallel", "3")
	m.Run()
}

// must returns a function that ends the test after an error, and otherwise returns the value.
func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		wantError(t, err, nil)
		return value
	}
}

// errorOf returns only the error of a call.
func errorOf[T any](_ T, err error) error { return err }

func wantError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("the error is %v, want %v", err, want)
	}
}

func wantEqual[T comparable](t *testing.T, subject string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s is %v, want %v", subject, got, want)
	}
}

func connect(t *testing.T, options quorate.Options) *quorate.Client {
	t.Helper()
	if options.Timeout == 0 {
		options.Timeout = limit
	}
	client := must(quorate.New(options))(t)
	t.Cleanup(func() { client.Close() })
	return client
}

func connectTo(t *testing.T, endpoints ...string) *quorate.Client {
	t.Helper()
	return connect(t, quorate.Options{Endpoints: endpoints})
}

func receive[T any](t *testing.T, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-channel:
	case <-time.After(limit):
		t.Fatalf("nothing has arrived within %v", limit)
	}
	return value
}

type item[T any] struct {
	value T
	err   error
}

// A feed has the items of a stream.
type feed[T any] chan item[T]

// follow reads a stream in the background until the test ends.
func follow[T any](t *testing.T, stream iter.Seq2[T, error]) feed[T] {
	items := make(feed[T])
	go func() {
		for value, err := range stream {
			select {
			case items <- item[T]{value, err}:
			case <-t.Context().Done():
				return
			}
		}
	}()
	return items
}

func (f feed[T]) next(t *testing.T) T {
	t.Helper()
	found := receive(t, f)
	return must(found.value, found.err)(t)
}

// end returns the error of the next item, which is nil if the stream has continued instead.
func (f feed[T]) end(t *testing.T) error {
	t.Helper()
	return receive(t, f).err
}

// lossOf waits until the context of the lock ends with ErrLost, and returns that cause.
func lossOf(t *testing.T, lock *quorate.Lock) error {
	t.Helper()
	receive(t, lock.Context().Done())
	cause := context.Cause(lock.Context())
	wantError(t, cause, quorate.ErrLost)
	return cause
}

func describeLock(t *testing.T, client *quorate.Client, name string) *lockv1.Lock {
	t.Helper()
	return must(quorate.Call[*lockv1.DescribeResponse](t.Context(), client, &lockv1.DescribeRequest{Name: name}))(t).GetLock()
}

// oneEvent returns the events of an append that has a single one.
func oneEvent(eventType string) []quorate.Event { return []quorate.Event{{Type: eventType}} }
