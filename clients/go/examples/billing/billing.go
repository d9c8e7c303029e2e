package main

import (
	"context"
	"iter"

	quorate "quorate.example/client"
)

// bill appends an event for each customer. One process does so at a time, and a former one cannot write.
func bill(ctx context.Context, client *quorate.Client, customers iter.Seq[string]) error {
	lock, err := client.Locks.Acquire(ctx, "billing")
	if err != nil {
		return err
	}
	defer lock.Release(ctx)
	for customer := range customers {
		events := []quorate.Event{{Type: "Billed", Data: []byte(customer)}}
		if _, err := client.Events.Append(lock.Context(), "invoices", events, quorate.RequireLock(lock)); err != nil {
			return err
		}
	}
	return nil
}

// mail sends each invoice at least once, until ctx ends. All processes share this work.
func mail(ctx context.Context, client *quorate.Client, send func(customer string) error) error {
	if err := client.Groups.Create(ctx, "mail", quorate.GroupOptions{Stream: "invoices"}); err != nil {
		return err
	}
	return client.Groups.Consume(ctx, "mail", func(_ context.Context, invoice quorate.Delivery) error {
		return send(string(invoice.Data))
	})
}
