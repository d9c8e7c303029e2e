package traffic

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	topic, group            = "orders", "billing"
	partitions, recordBytes = 3, 500
	recordsPerStep          = 6
	sequenceErrors          = "Kafka batches that were next in their sequence, but were refused"
)

// kafka has an idempotent producer, which numbers the records of each partition from 0 and never gives one up, and a
// group of two consumers.
type kafka struct {
	*Traffic
	producer  *kgo.Client
	producing workers
	consumers []workers
	// expires is when retention has certainly removed the first records.
	expires time.Time

	mutex sync.Mutex
	logs  [partitions]partitionLog
}

// partitionLog has what the clients have seen of a partition, in the order in which they saw it.
type partitionLog struct {
	sent                   int64
	acknowledged, consumed []record
}

type record struct{ offset, number int64 }

var acknowledged, consumed = client{"Kafka records acknowledged", anyNode}, client{"Kafka records consumed", anyNode}

// dialKafka has the time limit of franz-go's own dialer.
func (s *Traffic) dialKafka(ctx context.Context, _, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	connection, err := s.dial(ctx, len(s.cluster.Nodes), address)
	config := s.cluster.ClientTLS()
	if err != nil || config == nil {
		return connection, err
	}
	config.ServerName, _, _ = net.SplitHostPort(address)
	secure := tls.Client(connection, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		connection.Close()
		return nil, err
	}
	return secure, nil
}

func (s *Traffic) kafkaClient(options ...kgo.Opt) *kgo.Client {
	var brokers []string
	for _, node := range s.cluster.Nodes {
		brokers = append(brokers, node.Kafka)
	}
	client, err := kgo.NewClient(append(options, kgo.Dialer(s.dialKafka), kgo.SeedBrokers(brokers...), kgo.MetadataMinAge(500*time.Millisecond),
		kgo.SASL(scram.Auth{User: "kafka", Pass: s.tokens["kafka"]}.AsSha256Mechanism()))...)
	require.NoError(s.t, err)
	return client
}

func createTopic(ctx context.Context, client kmsg.Requestor, name string) error {
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: partitions, ReplicationFactor: -1}}
	got, err := request.RequestWith(ctx, client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(got.Topics[0].ErrorCode)
}

func (s *Traffic) testKafkaPermissions(ctx context.Context, t *testing.T, node *cluster.Node) {
	anonymous, err := kgo.NewClient(kgo.Dialer(s.dialKafka), kgo.SeedBrokers(node.Kafka), kgo.RequestRetries(0))
	require.NoError(t, err)
	defer anonymous.Close()
	// Like Kafka, the node answers ApiVersions and closes the connection at any other request.
	require.ErrorContains(t, createTopic(ctx, anonymous.SeedBrokers()[0], topic+"-anonymous"), "is SASL missing?")
	user := s.kafkaClient()
	defer user.Close()
	require.ErrorIs(t, createTopic(ctx, user, "other"), kerr.TopicAuthorizationFailed)
}

func (s *Traffic) startKafka(retention time.Duration) *kafka {
	k := &kafka{Traffic: s, producing: s.newWorkers(), expires: time.Now().Add(2 * retention)}
	k.producer = s.kafkaClient(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1),
		kgo.ProducerOnDataLossDetected(func(string, int32) { s.totals.add(sequenceErrors, 1) }))
	s.t.Cleanup(k.producer.Close)
	s.Quorate("events limits --prefix %s --max-age %.0fs", topic, retention.Seconds())
	require.NoError(s.t, createTopic(s.t.Context(), k.producer, topic))
	s.successes.add(acknowledged, 0)
	s.successes.add(consumed, 0)
	k.producing.group.Go(func() {
		for step := 0; k.producing.sleep(150 * time.Millisecond); step++ {
			for range recordsPerStep {
				k.produce(step % partitions)
			}
		}
	})
	k.consumers = []workers{k.startConsumer(), k.startConsumer()}
	return k
}

func (k *kafka) produce(partition int) {
	log, value := &k.logs[partition], make([]byte, recordBytes)
	rand.Read(value)
	binary.BigEndian.PutUint64(value, uint64(log.sent))
	k.mutex.Lock()
	log.sent++
	k.mutex.Unlock()
	k.producer.Produce(k.t.Context(), &kgo.Record{Topic: topic, Partition: int32(partition), Value: value}, func(r *kgo.Record, err error) {
		if err == nil {
			k.note(&log.acknowledged, r, acknowledged)
		} else if k.t.Context().Err() == nil {
			k.t.Errorf("the producer gave up a record of partition %d: %v", partition, err)
		}
	})
}

func (k *kafka) note(records *[]record, r *kgo.Record, counter client) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	*records = append(*records, record{r.Offset, int64(binary.BigEndian.Uint64(r.Value))})
	k.successes.add(counter, 1)
}

func (k *kafka) startConsumer() workers {
	w := k.newWorkers()
	client := k.kafkaClient(kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.SessionTimeout(10*time.Second), kgo.HeartbeatInterval(time.Second))
	w.group.Go(func() {
		defer client.Close()
		for w.ctx.Err() == nil {
			fetches := client.PollFetches(w.ctx)
			fetches.EachRecord(func(r *kgo.Record) { k.note(&k.logs[r.Partition].consumed, r, consumed) })
			fetches.EachError(func(_ string, _ int32, err error) {
				// The client recovers from other errors, or else makes no progress.
				if loss := new(kgo.ErrDataLoss); errors.As(err, &loss) {
					k.t.Errorf("a consumer reports: %v", err)
				}
			})
		}
	})
	return w
}

// replaceConsumer makes the group rebalance, and continue at its committed offsets.
func (k *kafka) replaceConsumer() {
	k.consumers[0].stop()
	k.consumers = []workers{k.consumers[1], k.startConsumer()}
}

func (k *kafka) finish() {
	k.producing.stop()
	rig.Await(k.t, "the last records are acknowledged and consumed", func() error { return k.checkEach(partitionLog.checkEnd) })
	for _, consumer := range k.consumers {
		consumer.stop()
	}
}

func (k *kafka) checkEach(check func(partitionLog) error) error {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	for partition, log := range k.logs {
		if err := check(log); err != nil {
			return fmt.Errorf("partition %d: %w", partition, err)
		}
	}
	return nil
}

// checkOrder requires that each record has its number as its offset: a lost, duplicated or reordered one would shift
// others. The group may consume a record again after a rebalance, but skips none.
func (log partitionLog) checkOrder() error {
	for _, records := range [][]record{log.acknowledged, log.consumed} {
		var next int64
		for _, r := range records {
			if r.offset != r.number {
				return fmt.Errorf("record %d is at offset %d", r.number, r.offset)
			}
			if r.number > next {
				return fmt.Errorf("record %d came before record %d", r.number, next)
			}
			next = max(next, r.number+1)
		}
	}
	return nil
}

func (log partitionLog) checkEnd() error {
	for _, records := range [][]record{log.acknowledged, log.consumed} {
		if !slices.ContainsFunc(records, func(r record) bool { return r.number == log.sent-1 }) {
			return fmt.Errorf("the last of %d records is missing", log.sent)
		}
	}
	return nil
}

func (log partitionLog) check() error { return errors.Join(log.checkOrder(), log.checkEnd()) }

// offset returns the end of a partition for the time -1, and its start for -2.
func (k *kafka) offset(t *testing.T, partition int, time int64) int64 {
	return eventually(t, "the offset is listed", func(ctx context.Context) (int64, error) {
		request := kmsg.NewPtrListOffsetsRequest()
		request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{
			{Partition: int32(partition), CurrentLeaderEpoch: -1, Timestamp: time},
		}}}
		got, err := request.RequestWith(ctx, k.producer)
		if err != nil {
			return 0, err
		}
		return got.Topics[0].Partitions[0].Offset, kerr.ErrorForCode(got.Topics[0].Partitions[0].ErrorCode)
	})
}

// testSequences forbids OUT_OF_ORDER_SEQUENCE_NUMBER for a batch whose predecessors are all acknowledged. From Kafka it
// means a loss. franz-go continues with a new epoch, so the run does too.
func (k *kafka) testSequences(t *testing.T) {
	require.Zero(t, k.totals.snapshot()[sequenceErrors], sequenceErrors)
}

func (k *kafka) testRecords(t *testing.T) {
	require.NoError(t, k.checkEach(partitionLog.check))
	for partition, log := range k.logs {
		require.Equal(t, log.sent, k.offset(t, partition, -1), "the end of partition %d", partition)
		if time.Now().After(k.expires) {
			require.Positive(t, k.offset(t, partition, -2), "retention has removed nothing from partition %d", partition)
		}
	}

	log := k.logs[0]
	without := func(number int64) []record {
		return slices.DeleteFunc(slices.Clone(log.consumed), func(r record) bool { return r.number == number })
	}
	for damage, consumed := range map[string][]record{
		"a lost record":       without(1),
		"a lost end":          without(log.sent - 1),
		"a duplicated record": append(slices.Clone(log.consumed), record{log.sent, log.sent - 1}),
		"reordered records":   append([]record{{0, 1}, {1, 0}}, log.consumed[2:]...),
	} {
		require.Error(t, partitionLog{log.sent, log.acknowledged, consumed}.check(), "the checker accepts %s", damage)
	}
}
