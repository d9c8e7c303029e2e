//go:build ignore

// Acquires a lock with generated stubs, and prints its fencing token. Usage: acquire ADDRESS LOCK
//
// The part builds it in a module of its own.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	lockv1 "quorate.example/client/pb/lock/v1"
)

func main() {
	connection, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	grant, err := lockv1.NewLockServiceClient(connection).Acquire(context.Background(), &lockv1.AcquireRequest{Name: os.Args[2]})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(grant.FencingToken)
}
