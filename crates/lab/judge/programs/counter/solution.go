// Adds one to the key "counter", again and again. No increment may be lost.
package main

import (
	"context"
	"errors"
	"log"
	"strconv"
	"time"

	quorate "quorate.example/client"
)

func increment(ctx context.Context, client *quorate.Client) error {
	lock, err := client.Locks.Acquire(ctx, "counter", quorate.TTL(2*time.Second))
	if err != nil {
		return err
	}
	defer lock.Release(ctx)

	value := 0
	entry, err := client.KV.Get(ctx, "counter")
	if err == nil {
		value, err = strconv.Atoi(string(entry.Value))
	}
	if err != nil && !errors.Is(err, quorate.ReasonKeyNotFound) {
		return err
	}
	// The cluster checks the fencing token when it applies the write.
	_, err = client.KV.Put(ctx, "counter", []byte(strconv.Itoa(value+1)), quorate.RequireLock(lock))
	return err
}

func main() {
	client, err := quorate.FromEnv()
	if err != nil {
		log.Fatal(err)
	}
	for {
		if err := increment(context.Background(), client); err != nil {
			log.Println("trying again:", err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}
