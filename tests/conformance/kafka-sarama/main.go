// Takes a topic and a group through their life, once for each release of Kafka from 2.1 to 3.6 that Sarama knows.
package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

const partitions = 3

func main() {
	passed, failed := 0, 0
	for _, version := range sarama.SupportedVersions {
		if !version.IsAtLeast(sarama.V2_1_0_0) || version.IsAtLeast(sarama.V3_7_0_0) {
			continue
		}
		func() {
			defer func() {
				if problem := recover(); problem != nil {
					fmt.Println(version, "FAILED:", problem)
					failed++
				}
			}()
			live(strings.Split(os.Args[1], ","), version)
			passed++
		}()
	}
	fmt.Println(passed, "versions passed,", failed, "failed")
	if failed > 0 || passed == 0 {
		os.Exit(1)
	}
}

func check(step string, err error) {
	if err != nil {
		panic(fmt.Sprint(step, ": ", err))
	}
}

func expect(step string, got, want any) {
	if fmt.Sprint(got) != fmt.Sprint(want) {
		panic(fmt.Sprintf("%s: got %v, want %v", step, got, want))
	}
}

func live(servers []string, version sarama.KafkaVersion) {
	config := sarama.NewConfig()
	config.Version = version
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent, config.Producer.RequiredAcks = true, sarama.WaitForAll
	config.Producer.Return.Successes, config.Producer.Compression = true, sarama.CompressionZSTD
	config.Consumer.Offsets.Initial, config.Consumer.MaxWaitTime = sarama.OffsetOldest, 100*time.Millisecond
	name, day := "v"+version.String(), "86400000"

	admin, err := sarama.NewClusterAdmin(servers, config)
	check("connect", err)
	defer admin.Close()
	check("create", admin.CreateTopic(name, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}, false))
	check("add partitions", admin.CreatePartitions(name, partitions, nil, false))
	check("alter", admin.AlterConfig(sarama.TopicResource, name, map[string]*string{"retention.ms": &day}, false))
	// Kafka's brokers learn of a change a moment after its acknowledgement.
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		topics, err := admin.ListTopics()
		check("list topics", err)
		if kept := topics[name].ConfigEntries["retention.ms"]; topics[name].NumPartitions == partitions && kept != nil && *kept == day {
			break
		}
		expect("the changed topic is listed in time", time.Now().Before(deadline), true)
	}

	// The second consumer must continue where the first has stopped.
	for _, round := range []string{"first", "second"} {
		sent := produce(servers, config, name, round)
		expect("consume", consume(servers, config, name, len(sent)), sent)
	}

	offsets, err := admin.ListConsumerGroupOffsets(name, nil)
	check("list offsets", err)
	var committed int64
	for _, block := range offsets.Blocks[name] {
		committed += block.Offset
	}
	expect("committed offsets", committed, 60)
	groups, err := admin.DescribeConsumerGroups([]string{name})
	check("describe the group", err)
	expect("state of the group", groups[0].State, "Empty")
	listed, err := admin.ListConsumerGroups()
	check("list groups", err)
	expect("type of the group", listed[name], "consumer")
	folders, err := admin.DescribeLogDirs([]int32{1})
	check("describe log dirs", err)
	expect("log dirs", len(folders[1]), 1)
	if version.IsAtLeast(sarama.V2_4_0_0) {
		check("delete an offset", admin.DeleteConsumerGroupOffset(name, name, 0))
	}
	check("delete records", admin.DeleteRecords(name, map[int32]int64{0: 1}))
	check("delete the group", admin.DeleteConsumerGroup(name))
	check("delete the topic", admin.DeleteTopic(name))
}

func produce(servers []string, config *sarama.Config, topic, round string) (sent []string) {
	client, err := sarama.NewClient(servers, config)
	check("connect the producer", err)
	defer client.Close()
	// If two partitions open their broker at once, Sarama 1.45 may use it before it has dialed. Its idempotent
	// producer then fails records that it never sent. This opens the broker first.
	_, err = client.Leader(topic, 0)
	check("find the leader", err)
	producer, err := sarama.NewSyncProducerFromClient(client)
	check("start the producer", err)
	defer producer.Close()
	var messages []*sarama.ProducerMessage
	for n := range 30 {
		text := sarama.StringEncoder(fmt.Sprintf("%s-%02d", round, n))
		messages, sent = append(messages, &sarama.ProducerMessage{Topic: topic, Key: text, Value: text}), append(sent, string(text))
	}
	if failures, ok := producer.SendMessages(messages).(sarama.ProducerErrors); ok {
		check(fmt.Sprint("produce ", len(failures), " records"), failures[0])
	}
	return sent
}

type handler chan string

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (values handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		session.MarkMessage(message, "")
		values <- string(message.Value)
	}
	return nil
}

func consume(servers []string, config *sarama.Config, name string, count int) (received []string) {
	group, err := sarama.NewConsumerGroup(servers, name, config)
	check("start the consumer", err)
	defer group.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	values, ended := make(handler, 1000), make(chan error, 1)
	go func() { ended <- group.Consume(ctx, []string{name}, values) }()
	for len(received) < count {
		select {
		case value := <-values:
			received = append(received, value)
		case err := <-ended:
			panic(fmt.Sprint("the consumer ended after ", len(received), " records: ", err))
		}
	}
	cancel()
	check("stop the consumer", <-ended)
	slices.Sort(received)
	return received
}
