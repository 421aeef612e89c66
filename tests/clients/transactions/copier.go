// The copiers of the Go clients; see copier.sh.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

const source, partitions, batch, open = "numbers", 3, 5, 50 * time.Millisecond

var name, brokers, until = os.Args[1], strings.Split(os.Args[2], ","), os.Args[3]

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func transform(value []byte) ([]byte, int32) {
	number := must(strconv.Atoi(string(value)))
	return []byte(strconv.Itoa(2 * number)), int32(number % partitions)
}

func committed(value []byte) {
	fmt.Println(string(value))
	if _, err := os.Stat(until); err == nil {
		os.Exit(0)
	}
}

// runFranz outlasts a failover: franz-go gives up on finding a coordinator if it asks the dead broker twice in a row, as it may
// when that broker is a seed too. No error of a session can be retried, so a new one continues from the committed offset.
func runFranz() {
	for {
		err := copyFranz()
		if network := new(net.OpError); !errors.As(err, &network) || network.Op != "dial" {
			log.Panic(err)
		}
		log.Print(err)
	}
}

// The session rewinds by itself, and sends offsets only with a commit.
func copyFranz() error {
	ctx := context.Background()
	session := must(kgo.NewGroupTransactSession(kgo.SeedBrokers(brokers...), kgo.TransactionalID(name), kgo.ConsumerGroup(name),
		kgo.ConsumeTopics(source), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxPartitionBytes(1000),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(250*time.Millisecond),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil))))
	defer session.Close()
	for round := 1; ; round++ {
		records := session.PollRecords(ctx, batch).Records()
		if len(records) == 0 {
			continue
		}
		var copies []*kgo.Record
		for _, record := range records {
			value, partition := transform(record.Value)
			copies = append(copies, &kgo.Record{Topic: name, Partition: partition, Value: value})
		}
		check(session.Begin())
		check(session.ProduceSync(ctx, copies...).FirstErr())
		time.Sleep(open)
		isCommitted, err := session.End(ctx, round%3 != 0)
		if err != nil {
			return err
		}
		if isCommitted {
			committed(records[len(records)-1].Value)
		}
	}
}

func saramaConfig() *sarama.Config {
	const retries = 300
	config := sarama.NewConfig()
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent, config.Producer.Transaction.ID = true, name
	config.Producer.RequiredAcks, config.Producer.Return.Successes = sarama.WaitForAll, true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	// The default retries end before a failover does.
	config.Producer.Retry.Max, config.Producer.Transaction.Retry.Max, config.Metadata.Retry.Max = retries, retries, retries
	config.Consumer.IsolationLevel, config.Consumer.Fetch.Default = sarama.ReadCommitted, 1000
	config.Consumer.Offsets.Initial, config.Consumer.Offsets.AutoCommit.Enable = sarama.OffsetOldest, false
	return config
}

// committedSarama outlasts a failover: sarama spends its own retries without a pause while connections are refused.
func committedSarama(client sarama.Client) int64 {
	offsets := must(sarama.NewOffsetManagerFromClient(name, client))
	defer offsets.Close()
	for {
		partition, err := offsets.ManagePartition(source, 0)
		if network := net.Error(nil); !errors.As(err, &network) && !errors.Is(err, io.EOF) {
			offset, _ := must(partition, err).NextOffset()
			return offset
		}
		log.Print(err)
		time.Sleep(open)
	}
}

// consumeSarama starts at the committed offset.
func consumeSarama(client sarama.Client) sarama.PartitionConsumer {
	offset := committedSarama(client)
	consumer := must(sarama.NewConsumerFromClient(client))
	for {
		partition, err := consumer.ConsumePartition(source, 0, offset)
		if err == nil {
			return partition
		}
		log.Print(err, client.RefreshMetadata(source))
		time.Sleep(open)
	}
}

// copySarama leaves a transaction open, and returns the last value that it consumed.
func copySarama(consumer sarama.PartitionConsumer, producer sarama.SyncProducer) []byte {
	var last *sarama.ConsumerMessage
	var copies []*sarama.ProducerMessage
	for range batch {
		last = <-consumer.Messages()
		value, partition := transform(last.Value)
		copies = append(copies, &sarama.ProducerMessage{Topic: name, Partition: partition, Value: sarama.ByteEncoder(value)})
	}
	check(producer.BeginTxn())
	check(producer.SendMessages(copies))
	check(producer.AddMessageToTxn(last, name, nil))
	time.Sleep(open)
	return last.Value
}

func runSarama() {
	producer := must(sarama.NewSyncProducer(brokers, saramaConfig()))
	client := must(sarama.NewClient(brokers, saramaConfig()))
	for {
		consumer := consumeSarama(client)
		for range 2 {
			last := copySarama(consumer, producer)
			check(producer.CommitTxn())
			committed(last)
		}
		copySarama(consumer, producer)
		check(producer.AbortTxn())
		check(consumer.Close())
	}
}

func main() {
	map[string]func(){"franz-go": runFranz, "sarama": runSarama}[name]()
}
