// The Go clients of read.sh. It is built in the module of ../groups.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const wait = 10 * time.Millisecond

type readCase struct {
	name, bootstrap, topic string
	partitions, fetchBytes int32
	start, last            int64
	byTime                 bool
}

// show prints a record, and returns whether it is the last of its partition.
func (c readCase) show(partition int32, offset int64, key, value []byte) bool {
	if value == nil {
		value = []byte("NULL")
	}
	fmt.Println(c.name, partition, offset, string(key), string(value))
	return offset == c.last
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func number(text string) int64 { return must(strconv.ParseInt(text, 10, 64)) }

func readFranz(c readCase) {
	start := kgo.NewOffset().At(c.start)
	if c.byTime {
		start = kgo.NewOffset().AfterMilli(c.start)
	}
	client := must(kgo.NewClient(kgo.SeedBrokers(c.bootstrap), kgo.ConsumeTopics(c.topic), kgo.ConsumeStartOffset(start),
		kgo.FetchMaxPartitionBytes(c.fetchBytes), kgo.FetchMaxWait(wait)))
	defer client.Close()
	for unread := c.partitions; unread > 0; {
		fetches := client.PollFetches(context.Background())
		for _, record := range must(fetches.Records(), fetches.Err()) {
			if c.show(record.Partition, record.Offset, record.Key, record.Value) {
				unread--
			}
		}
	}
}

func readSarama(c readCase) {
	config := sarama.NewConfig()
	config.Consumer.Fetch.Default, config.Consumer.MaxWaitTime = c.fetchBytes, wait
	client := must(sarama.NewClient([]string{c.bootstrap}, config))
	defer client.Close()
	consumer := must(sarama.NewConsumerFromClient(client))
	var readers []sarama.PartitionConsumer
	for partition := range c.partitions {
		start := c.start
		if c.byTime {
			start = must(client.GetOffset(c.topic, partition, c.start))
		}
		readers = append(readers, must(consumer.ConsumePartition(c.topic, partition, start)))
	}
	for _, reader := range readers {
		for message := range reader.Messages() {
			if c.show(message.Partition, message.Offset, message.Key, message.Value) {
				reader.AsyncClose()
			}
		}
	}
}

func readKafkaGo(c readCase) {
	ctx := context.Background()
	for partition := range c.partitions {
		reader := kafkago.NewReader(kafkago.ReaderConfig{Brokers: []string{c.bootstrap}, Topic: c.topic, Partition: int(partition),
			MinBytes: 1, MaxBytes: int(c.fetchBytes), MaxWait: 10 * wait})
		if c.byTime {
			must(c, reader.SetOffsetAt(ctx, time.UnixMilli(c.start)))
		} else {
			must(c, reader.SetOffset(c.start))
		}
		for done := false; !done; {
			message := must(reader.ReadMessage(ctx))
			done = c.show(partition, message.Offset, message.Key, message.Value)
		}
		must(c, reader.Close())
	}
}

func main() {
	read := map[string]func(readCase){"franz-go": readFranz, "sarama": readSarama, "kafka-go": readKafkaGo}[os.Args[1]]
	for _, name := range os.Args[6:] {
		size, start, _ := strings.Cut(name, ":")
		start, byTime := strings.CutPrefix(start, "@")
		read(readCase{name: name, bootstrap: os.Args[2], topic: os.Args[3], partitions: int32(number(os.Args[4])),
			fetchBytes: int32(number(size)), start: number(start), last: number(os.Args[5]), byTime: byTime})
	}
}
