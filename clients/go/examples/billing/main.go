// Billing bills the customers in its arguments under a lock, and then mails invoices until Ctrl-C.
// billing.go has both tasks. With `quorate up` running, try:
//
//	go run ./examples/billing ada bob
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"

	quorate "quorate.example/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx); ctx.Err() == nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	client, err := quorate.FromEnv()
	if err != nil {
		return err
	}
	defer client.Close()
	if err := bill(ctx, client, slices.Values(os.Args[1:])); err != nil {
		return err
	}
	return mail(ctx, client, func(customer string) error {
		_, err := fmt.Println("mailed the invoice of", customer)
		return err
	})
}
