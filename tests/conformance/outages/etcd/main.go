// etcd's Go client puts, gets and watches at all nodes. Arguments: ENDPOINTS [keepalive] [health].
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	_ "google.golang.org/grpc/health"
)

func main() {
	config := clientv3.Config{Endpoints: strings.Split(os.Args[1], ","), Logger: zap.NewNop()}
	if slices.Contains(os.Args, "keepalive") {
		config.DialKeepAliveTime, config.DialKeepAliveTimeout = 10*time.Second, 2*time.Second
	}
	if slices.Contains(os.Args, "health") {
		policy := `{"loadBalancingPolicy": "round_robin", "healthCheckConfig": {"serviceName": ""}}`
		config.DialOptions = []grpc.DialOption{grpc.WithDisableServiceConfig(), grpc.WithDefaultServiceConfig(policy)}
	}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	key := fmt.Sprint("key-", os.Getpid())
	put := func(ctx context.Context) error { _, err := client.Put(ctx, key, ""); return err }
	get := func(ctx context.Context) error { _, err := client.Get(ctx, key); return err }
	// After these calls it is connected to all nodes, and each gets one watch of each kind.
	for range 20 {
		call("get", get)
	}
	for n := range 2 * len(config.Endpoints) {
		ctx := context.Background()
		if n >= len(config.Endpoints) {
			ctx = clientv3.WithRequireLeader(ctx)
		}
		watcher := clientv3.NewWatcher(client)
		changes := watcher.Watch(ctx, key)
		go func() {
			// A watch that requires a leader ends without one, and its caller opens another.
			for ; ; changes = watcher.Watch(ctx, key) {
				for response := range changes {
					if len(response.Events) > 0 {
						fmt.Printf("watch-%d\n", n)
					}
				}
				time.Sleep(100 * time.Millisecond)
			}
		}()
	}
	go func() {
		for {
			call("get", get)
		}
	}()
	for {
		call("put", put)
	}
}

func call(activity string, attempt func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := attempt(ctx); err != nil {
		fmt.Printf("error %s: %v\n", activity, err)
	} else {
		fmt.Println(activity)
	}
	time.Sleep(100 * time.Millisecond)
}
