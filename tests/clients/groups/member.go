// member CLIENT BOOTSTRAP TOPIC: subscribes to TOPIC in the group CLIENT, and prints values until SIGTERM.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const session, heartbeat = 6 * time.Second, time.Second

func runFranz(ctx context.Context, brokers []string, topic string) error {
	options := []kgo.Opt{kgo.SeedBrokers(brokers...), kgo.ConsumerGroup("franz-go"), kgo.ConsumeTopics(topic),
		kgo.SessionTimeout(session), kgo.HeartbeatInterval(heartbeat)}
	if login := loadCredentials("SCRAM-SHA-512"); login != nil {
		auth := scram.Auth{User: login.user, Pass: login.password}
		options = append(options, kgo.DialTLSConfig(login.tls), kgo.SASL(auth.AsSha512Mechanism()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	}
	return nil
}

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		fmt.Println(string(message.Value))
		session.MarkMessage(message, "")
	}
	return nil
}

func runSarama(ctx context.Context, brokers []string, topic string) error {
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Group.Session.Timeout = session
	config.Consumer.Group.Heartbeat.Interval = heartbeat
	if login := loadCredentials("PLAIN"); login != nil {
		config.Net.TLS.Enable, config.Net.TLS.Config = true, login.tls
		config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, login.user, login.password
	}
	group, err := sarama.NewConsumerGroup(brokers, "sarama", config)
	if err != nil {
		return err
	}
	// Consume returns at every rebalance.
	for ctx.Err() == nil {
		if err := group.Consume(ctx, []string{topic}, printer{}); err != nil {
			log.Print(err)
			time.Sleep(heartbeat)
		}
	}
	return group.Close()
}

func runKafkaGo(ctx context.Context, brokers []string, topic string) error {
	config := kafkago.ReaderConfig{Brokers: brokers, GroupID: "kafka-go", Topic: topic, SessionTimeout: session, HeartbeatInterval: heartbeat,
		MaxWait: heartbeat, JoinGroupBackoff: heartbeat, CommitInterval: heartbeat}
	if login := loadCredentials("PLAIN"); login != nil {
		config.Dialer = &kafkago.Dialer{TLS: login.tls, SASLMechanism: plain.Mechanism{Username: login.user, Password: login.password}}
	}
	reader := kafkago.NewReader(config)
	for ctx.Err() == nil {
		message, err := reader.FetchMessage(ctx)
		if err == nil {
			fmt.Println(string(message.Value))
			err = reader.CommitMessages(ctx, message)
		}
		if err != nil {
			log.Print(err)
		}
	}
	return reader.Close()
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	run := map[string]func(context.Context, []string, string) error{"franz-go": runFranz, "sarama": runSarama, "kafka-go": runKafkaGo}[os.Args[1]]
	if err := run(ctx, strings.Split(os.Args[2], ","), os.Args[3]); err != nil {
		log.Fatal(err)
	}
}
