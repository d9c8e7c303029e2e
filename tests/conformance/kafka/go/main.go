// A client of test_clients.py and test_restore.py on franz-go.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var codecs = map[string]kgo.CompressionCodec{
	"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
	"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(strings.Split(os.Getenv("SERVERS"), ",")...))
	if mechanism := os.Getenv("MECHANISM"); mechanism != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("CA"))))
		login := scram.Auth{User: os.Getenv("NAME"), Pass: os.Getenv("PASSWORD")}.AsSha256Mechanism()
		if mechanism == "PLAIN" {
			login = plain.Auth{User: os.Getenv("NAME"), Pass: os.Getenv("PASSWORD")}.AsMechanism()
		}
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(login))
	}
	return must(kgo.NewClient(options...))
}

func main() {
	action, topic, arguments := os.Args[1], os.Args[2], os.Args[3:]
	if action == "produce" {
		lines := strings.Fields(string(must(io.ReadAll(os.Stdin))))
		for _, codec := range arguments {
			var records []*kgo.Record
			for _, line := range lines {
				if key, value, _ := strings.Cut(line, ":"); strings.HasPrefix(key, codec) {
					records = append(records, kgo.KeyStringRecord(key, value))
				}
			}
			client := connect(kgo.DefaultProduceTopic(topic), kgo.ProducerBatchCompression(codecs[codec]))
			must(0, client.ProduceSync(context.Background(), records...).FirstErr())
			client.Close()
		}
		return
	}
	if action == "send" {
		client := connect(kgo.DefaultProduceTopic(topic))
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println(lines.Text()) {
			must(0, client.ProduceSync(context.Background(), kgo.StringRecord(lines.Text())).FirstErr())
		}
		return
	}
	if action == "follow" {
		options := []kgo.Opt{kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd())}
		for _, group := range arguments {
			options = append(options, kgo.ConsumerGroup(group))
		}
		for client := connect(options...); ; {
			fetches := client.PollFetches(context.Background())
			fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
			fetches.EachRecord(func(record *kgo.Record) { fmt.Printf("%s\n", record.Value) })
		}
	}
	client := connect(kgo.ConsumerGroup(arguments[0]), kgo.ConsumeTopics(topic))
	defer client.Close()
	for left := must(strconv.Atoi(arguments[1])); left > 0; {
		fetches := client.PollFetches(context.Background())
		for _, record := range must(fetches.Records(), fetches.Err()) {
			fmt.Printf("%s:%s\n", record.Key, record.Value)
			left--
		}
	}
	must(0, client.CommitUncommittedOffsets(context.Background()))
}
