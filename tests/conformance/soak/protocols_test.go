package soak

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"quorate/conformance/rig"
	"quorate/conformance/traffic"
)

const counterKey, quietKey = "/etcd/counter", "/etcd/quiet"

// etcd holds a lock with etcd's own client, and counts by compare-and-set. One watch follows that, and one only waits.
type etcd struct {
	client           *clientv3.Client
	mutex            *concurrency.Mutex
	counted, watched *atomic.Int64
	quiet            clientv3.WatchChan
}

func (w *week) startEtcd() *etcd {
	ctx := w.t.Context()
	client, err := clientv3.New(clientv3.Config{
		Endpoints: w.addresses(etcdPort), TLS: w.tls(), Username: "etcd", Password: w.read("etcd.token"), Logger: zap.NewNop(),
	})
	require.NoError(w.t, err)
	w.t.Cleanup(func() { client.Close() })
	session, err := concurrency.NewSession(client)
	require.NoError(w.t, err)
	e := &etcd{client, concurrency.NewMutex(session, "/etcd/lock"), w.counter("writes of etcd's client"), w.counter("changes in etcd's watch"), client.Watch(ctx, quietKey)}
	require.NoError(w.t, e.mutex.Lock(ctx))

	changes := client.Watch(ctx, counterKey)
	go func() {
		for response := range changes {
			if response.Err() != nil && ctx.Err() == nil {
				w.t.Errorf("etcd's watch has ended: %v", response.Err())
			}
			for _, event := range response.Events {
				if expected := e.watched.Add(1); string(event.Kv.Value) != fmt.Sprint(expected) {
					w.t.Errorf("etcd's watch has %s instead of %d", event.Kv.Value, expected)
				}
			}
		}
	}()
	w.workers.Go(func() {
		for ; w.working.Err() == nil; time.Sleep(50 * time.Millisecond) {
			if err := e.increase(ctx); err != nil {
				w.t.Errorf("etcd's client: %v", err)
				return
			}
		}
	})
	return e
}

// increase may repeat its write, because the key's version is the condition.
func (e *etcd) increase(ctx context.Context) error {
	count := e.counted.Load()
	for isRepeated := false; ; isRepeated = true {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		got, err := e.client.Txn(attempt).If(e.mutex.IsOwner(), clientv3.Compare(clientv3.Version(counterKey), "=", count)).
			Then(clientv3.OpPut(counterKey, fmt.Sprint(count+1))).Else(clientv3.OpGet(counterKey)).Commit()
		cancel()
		if err != nil {
			if ctx.Err() != nil || !traffic.IsTransient(err) {
				return err
			}
			fmt.Printf("    repeating write %d of etcd's client: %v\n", count+1, err)
			time.Sleep(100 * time.Millisecond)
			continue
		}
		if !got.Succeeded {
			if found := got.Responses[0].GetResponseRange().Kvs; !isRepeated || len(found) == 0 || found[0].Version != count+1 {
				return fmt.Errorf("the lock is lost, or the counter is not %d: %v", count, found)
			}
		}
		e.counted.Add(1)
		return nil
	}
}

func (e *etcd) test(t *testing.T) {
	require.NoError(t, e.increase(t.Context()))
	rig.Await(t, "the watch has each write", func() error { return expect(e.watched.Load(), e.counted.Load()) })
	_, err := e.client.Put(t.Context(), quietKey, "now")
	require.NoError(t, err)
	select {
	case response := <-e.quiet:
		require.Len(t, response.Events, 1, "the quiet watch has ended: %v", response.Err())
	case <-time.After(rig.Timeout):
		t.Error("the quiet watch still waits")
	}
}

// kafka reads the clicks in a consumer group of franz-go.
type kafka struct {
	clicks *clicks
	// consumed counts different clicks.
	consumed *atomic.Int64
}

func (w *week) startKafka() *kafka {
	k := &kafka{w.clicks, w.counter("records of Kafka's consumer")}
	rig.Await(w.t, "the topic exists", func() error { return expect(w.clicks.acknowledged.Load() > 0, true) })
	client, err := kgo.NewClient(kgo.SeedBrokers(w.addresses(kafkaPort)...), kgo.DialTLSConfig(w.tls()), kgo.ConsumerGroup("auditors"),
		kgo.ConsumeTopics("clicks"), kgo.SASL(scram.Auth{User: "kafka", Pass: w.read("kafka.token")}.AsSha256Mechanism()))
	require.NoError(w.t, err)
	ended := make(chan struct{})
	w.t.Cleanup(func() { <-ended; client.Close() })
	go func() {
		defer close(ended)
		if err := k.consume(w.t.Context(), client); err != nil {
			w.t.Errorf("Kafka's consumer: %v", err)
		}
	}()
	return k
}

// consume may get records again after a rebalance. But each new one must have the next offset, and a new click.
func (k *kafka) consume(ctx context.Context, client *kgo.Client) error {
	offsets := map[int64]int64{}
	for {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return nil
		}
		// The client repeats what a fault explains, and reports only the rest. It rejoins its group by itself.
		for _, failure := range fetches.Errors() {
			var session *kgo.ErrGroupSession
			if !errors.As(failure.Err, &session) || errors.Is(failure.Err, kerr.GroupAuthorizationFailed) {
				return failure.Err
			}
			fmt.Println("    Kafka's consumer continues after:", failure.Err)
		}
		for _, record := range fetches.Records() {
			var click struct{ Number int64 }
			if err := json.Unmarshal(record.Value, &click); err != nil {
				return err
			}
			expected, isKnown := offsets[click.Number]
			if !isKnown {
				expected = k.consumed.Add(1) - 1
				offsets[click.Number] = expected
			}
			if record.Offset != expected {
				return fmt.Errorf("click %d is at offset %d instead of %d", click.Number, record.Offset, expected)
			}
		}
	}
}

func (k *kafka) test(t *testing.T) {
	rig.Await(t, "the consumer has each click", func() error { return expect(k.consumed.Load(), k.clicks.acknowledged.Load()) })
	// The columns are the topic, the partition, the committed offset and the end.
	committed := fmt.Sprintf(`quorate events groups describe auditors --kafka | grep -E '^clicks +0 +%d +%[1]d '`, k.consumed.Load())
	rig.Await(t, "the group has committed the end", func() error { return k.clicks.command(committed).Run() })
}
