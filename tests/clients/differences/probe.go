// The probe of franz-go; see probes.py.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var ctx = context.Background()
var admin, consumer *kgo.Client
var producers []*kgo.Client

func connect(options ...kgo.Opt) *kgo.Client {
	logger := kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil))
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), logger)...)
	if err != nil {
		log.Panic(err)
	}
	return client
}

func number(text string) int {
	value, err := strconv.Atoi(text)
	if err != nil {
		log.Panic(err)
	}
	return value
}

func producer() *kgo.Client {
	return producers[len(producers)-1]
}

func newProducer(words []string) error {
	options := []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.AllowAutoTopicCreation()}
	if len(words) > 0 {
		options = append(options, kgo.TransactionalID(words[0]), kgo.TransactionTimeout(time.Duration(number(words[1]))*time.Millisecond))
	}
	producers = append(producers, connect(options...))
	_, _, err := producer().ProducerID(ctx)
	return err
}

func newConsumer(words []string) error {
	consumer = connect(kgo.ConsumeTopics(words[0]), kgo.ConsumerGroup(words[1]), kgo.Rack(strings.Join(words[2:], "")),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxPartitionBytes(1000))
	return nil
}

func read([]string) error {
	for {
		if fetches := consumer.PollRecords(ctx, 1); fetches.NumRecords() > 0 || fetches.Err() != nil {
			return fetches.Err()
		}
	}
}

func create(words []string) error {
	topic := kmsg.CreateTopicsRequestTopic{Topic: words[0], NumPartitions: int32(number(words[1])), ReplicationFactor: -1}
	for _, setting := range words[2:] {
		name, value, _ := strings.Cut(setting, "=")
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: &value})
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, topic)
	response, err := request.RequestWith(ctx, admin)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func remove(words []string) error {
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.TopicNames, request.Topics = words, []kmsg.DeleteTopicsRequestTopic{{Topic: &words[0]}}
	response, err := request.RequestWith(ctx, admin)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func deleteRecords(words []string) error {
	request := kmsg.NewPtrDeleteRecordsRequest()
	request.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: words[0], Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: -1}}}}
	response, err := request.RequestWith(ctx, admin)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
}

func reassign(words []string) error {
	partition := kmsg.AlterPartitionAssignmentsRequestTopicPartition{Replicas: []int32{int32(number(words[1]))}}
	request := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	request.Topics = []kmsg.AlterPartitionAssignmentsRequestTopic{{Topic: words[0], Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{partition}}}
	response, err := request.RequestWith(ctx, admin)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
}

var commands = map[string]func([]string) error{
	"producer": newProducer,
	"previous": func([]string) error {
		producers = producers[:len(producers)-1]
		return nil
	},
	"send": func(words []string) error {
		return producer().ProduceSync(ctx, &kgo.Record{Topic: words[0], Value: make([]byte, number(words[1]))}).FirstErr()
	},
	"begin":          func([]string) error { return producer().BeginTransaction() },
	"commit":         func([]string) error { return producer().EndTransaction(ctx, kgo.TryCommit) },
	"abort":          func([]string) error { return producer().EndTransaction(ctx, kgo.TryAbort) },
	"consumer":       newConsumer,
	"read":           read,
	"checkpoint":     func([]string) error { return consumer.CommitUncommittedOffsets(ctx) },
	"create":         create,
	"delete":         remove,
	"delete-records": deleteRecords,
	"reassign":       reassign,
}

func main() {
	admin = connect()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if err := commands[words[0]](words[1:]); err != nil {
			fmt.Println("error", strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Println("ok")
		}
	}
}
