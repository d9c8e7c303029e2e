package main

import (
	"context"
	_ "embed"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	quorate "quorate.example/client"
	"quorate.example/client/quoratetest"
)

//go:embed billing.go
var source string

func TestTheJobAndTheConsumerTakeAtMost40Lines(t *testing.T) {
	if lines := strings.Count(source, "\n"); lines > 40 {
		t.Fatalf("billing.go has %d lines", lines)
	}
}

func TestTheJobAndTheConsumerSurviveAFrozenLeader(t *testing.T) {
	cluster := quoratetest.Start(t)
	client, err := quorate.New(quorate.Options{Endpoints: cluster.Endpoints(), Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	ctx, stop := context.WithCancel(t.Context())
	var consumer sync.WaitGroup
	defer consumer.Wait()
	defer stop()
	var mailed sync.Map
	consumer.Go(func() {
		err := mail(ctx, client, func(customer string) error {
			mailed.Store(customer, true)
			return nil
		})
		if ctx.Err() == nil {
			t.Errorf("the consumer has ended: %v", err)
		}
	})
	awaitMail := func(customer string) {
		quoratetest.Eventually(t, customer+" has mail", func() bool {
			_, found := mailed.Load(customer)
			return found
		})
	}

	// The job asks for each customer while it holds the lock.
	err = bill(ctx, client, func(yield func(string) bool) {
		if !yield("ada") {
			return
		}
		awaitMail("ada")
		leader := cluster.Leader()
		cluster.Freeze(leader)
		if !yield("bob") {
			return
		}
		awaitMail("bob")
		cluster.Resume(leader)
		cluster.Run("lock", "break", "billing", "--reason", "test")
		yield("eve")
	})
	if !errors.Is(err, quorate.ErrLost) {
		t.Errorf("the job returned %v, but its lock was broken", err)
	}

	var billed []string
	for event, err := range client.Events.Read(ctx, "invoices") {
		if err != nil {
			t.Fatal(err)
		}
		billed = append(billed, string(event.Data))
	}
	if !slices.Equal(billed, []string{"ada", "bob"}) {
		t.Errorf("billed %q; want ada and bob, once each", billed)
	}
}
