package traffic

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	journalStream, journalTopic = streamPrefix + "journal", topic + "-journal"
	nativePuts, etcdPuts        = "native puts", "etcd puts"
	appends, records            = "native appends", "Kafka records"
	// afterRestore is the number of the write that each protocol makes in a restored cluster.
	afterRestore = math.MaxInt32
)

// Journal numbers the writes of four clients, and notes when each was sent and acknowledged. The clients outlive their
// cluster, so that a restored one can be compared with what they saw.
type Journal struct {
	*Traffic
	writers workers

	mutex   sync.Mutex
	history history
}

// history has the writes of each client, by their numbers.
type history map[string][]interval

// interval has no end if the outcome of the write is unknown.
type interval struct{ sent, acknowledged time.Time }

// Contents has the numbers of each client's writes that a cluster has.
type Contents map[string][]int

func journalKey(writer string) string { return SparePrefix + "journal/" + writer + "/" }

// journalWriters returns a function for each client, which writes one number.
func (s *Traffic) journalWriters(ctx context.Context, producer *kgo.Client) map[string]func(int) error {
	key := func(writer string, number int) string { return fmt.Sprintf("%s%010d", journalKey(writer), number) }
	data := func(number int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(number)) }
	return map[string]func(int) error{
		nativePuts: func(number int) error {
			_, err := s.write(number%len(s.native), KVService, "Put", Fields{"key": []byte(key(nativePuts, number))})
			return err
		},
		etcdPuts: func(number int) error {
			_, err := timed(func(ctx context.Context) (*clientv3.PutResponse, error) {
				return s.etcd[number%len(s.etcd)].Put(ctx, key(etcdPuts, number), "")
			})
			return err
		},
		appends: func(number int) error {
			events := []Fields{{"type": "Journal", "data": data(number)}}
			_, err := s.write(number%len(s.native), eventService, "Append", Fields{"stream": journalStream, "events": events})
			return err
		},
		records: func(number int) error {
			// An idempotent producer never gives up a record that it has sent, so ProduceSync would outlast its cluster.
			outcome := make(chan error, 1)
			producer.Produce(ctx, &kgo.Record{Topic: journalTopic, Value: data(number)}, func(_ *kgo.Record, err error) { outcome <- err })
			select {
			case err := <-outcome:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		},
	}
}

func (s *Traffic) journalClient(t *testing.T, options ...kgo.Opt) *kgo.Client {
	client := s.kafkaClient(append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1), kgo.ProducerLinger(0))...)
	t.Cleanup(client.Close)
	return client
}

// StartJournal begins the writes. They continue after Finish, until Stop.
func (s *Traffic) StartJournal() *Journal {
	j := &Journal{Traffic: s, writers: s.newWorkers(), history: history{}}
	producer := s.journalClient(s.t)
	s.Quorate("events limits --prefix %s --max-age 30d", journalTopic)
	require.NoError(s.t, createTopic(s.t.Context(), producer, journalTopic))
	for name, write := range s.journalWriters(j.writers.ctx, producer) {
		var number int
		j.writers.repeat(client{"journal: " + name, anyNode}, 50*time.Millisecond, func() error {
			times := interval{sent: time.Now()}
			err := write(number)
			if number++; err == nil {
				times.acknowledged = time.Now()
			}
			j.mutex.Lock()
			defer j.mutex.Unlock()
			j.history[name] = append(j.history[name], times)
			return err
		})
	}
	return j
}

// Stop ends the writes.
func (j *Journal) Stop() { j.writers.stop() }

// Read returns what a restored cluster has of the journal. Each client first writes to it, with its old credential.
func (j *Journal) Read(t *testing.T, c *cluster.Cluster) Contents {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	s := &Traffic{t: t, cluster: c, dial: j.dial, tokens: j.tokens}
	s.native, s.etcd = []*native{s.dialNative(t, 0, s.tokens["native"])}, []*clientv3.Client{s.dialEtcd(t, 0, "etcd")}
	kafka := s.journalClient(t, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{journalTopic: {0: kgo.NewOffset().AtStart()}}))
	for name, write := range s.journalWriters(ctx, kafka) {
		require.NoError(t, write(afterRestore), name)
	}

	found := Contents{}
	for _, name := range []string{nativePuts, etcdPuts} {
		keys, err := s.etcd[0].Get(ctx, journalKey(name), clientv3.WithPrefix())
		require.NoError(t, err)
		for _, kv := range keys.Kvs {
			number, err := strconv.Atoi(strings.TrimPrefix(string(kv.Key), journalKey(name)))
			require.NoError(t, err)
			found[name] = append(found[name], number)
		}
	}
	receive, err := s.native[0].open(ctx, eventService, "Read", Fields{"stream": journalStream})
	for err == nil {
		var got Response
		got, err = receive()
		for _, event := range eventsOf(got) {
			found[appends] = append(found[appends], int(event.number))
		}
	}
	require.ErrorIs(t, err, io.EOF)
	for last := 0; last != afterRestore; {
		fetches := kafka.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		for _, r := range fetches.Records() {
			last = int(binary.BigEndian.Uint64(r.Value))
			require.True(t, last == afterRestore || last == int(r.Offset), "record %d is at offset %d", last, r.Offset)
			found[records] = append(found[records], last)
		}
	}
	for _, name := range []string{nativePuts, etcdPuts, appends, records} {
		last := len(found[name]) - 1
		require.True(t, last >= 0 && found[name][last] == afterRestore, "%s: the write after the restore is not the last", name)
		found[name] = found[name][:last]
	}
	return found
}

// check requires one cut through the writes of all clients: if a write is there, so is each that was acknowledged before
// it was sent, or before `archived`. It returns when the missing writes were acknowledged.
func (h history) check(found Contents, archived time.Time) (lost []time.Time, err error) {
	present := map[string]map[int]bool{}
	cut, witness := archived, "the archive was complete"
	for name, numbers := range found {
		present[name] = map[int]bool{}
		for _, number := range numbers {
			if number >= len(h[name]) || present[name][number] {
				return nil, fmt.Errorf("%s: write %d is duplicated, or was never sent", name, number)
			}
			present[name][number] = true
			if sent := h[name][number].sent; sent.After(cut) {
				cut, witness = sent, fmt.Sprintf("write %d of the %s was sent, which is there", number, name)
			}
		}
	}
	for name, writes := range h {
		for number, write := range writes {
			if write.acknowledged.IsZero() || present[name][number] {
				continue
			}
			if write.acknowledged.Before(cut) {
				return nil, fmt.Errorf("%s: write %d is missing, but was acknowledged before %s", name, number, witness)
			}
			lost = append(lost, write.acknowledged)
		}
	}
	return lost, nil
}

// RequirePrefix requires that the contents are a prefix of the acknowledged history, with all that was acknowledged before
// `archived`. It returns when the lost writes were acknowledged.
func (j *Journal) RequirePrefix(t *testing.T, found Contents, archived time.Time) []time.Time {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	example := history{etcdPuts: {{at(1), at(2)}, {at(5), at(6)}}, records: {{at(3), at(4)}, {sent: at(5)}}}
	lost, err := example.check(Contents{etcdPuts: {0}, records: {0, 1}}, at(3))
	require.NoError(t, err)
	require.Equal(t, []time.Time{at(6)}, lost)
	for damage, contents := range map[string]Contents{
		"a hole":                        {etcdPuts: {1}, records: {0}},
		"a protocol that is behind":     {etcdPuts: {0, 1}},
		"a duplicate":                   {etcdPuts: {0}, records: {0, 0}},
		"a write that was never sent":   {etcdPuts: {0, 1, 2}, records: {0}},
		"the loss of what was archived": {},
	} {
		_, err := example.check(contents, at(3))
		require.Error(t, err, "the checker accepts %s", damage)
	}

	lost, err = j.history.check(found, archived)
	require.NoError(t, err)
	return lost
}
