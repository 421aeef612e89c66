// franz-go's worker; see worker.sh.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var failed atomic.Bool

func onAcknowledged(_ *kgo.Client, results kgo.ShareAckResults) {
	for _, result := range results {
		if result.Err != nil {
			log.Print(result.Err)
			failed.Store(true)
		}
	}
}

func flush(client *kgo.Client) {
	if err := client.FlushAcks(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func verdict(client *kgo.Client, record *kgo.Record) kgo.AckStatus {
	action, isFirst := strings.Fields(string(record.Value))[0], record.DeliveryCount() == 1
	switch {
	case action == "hang" && isFirst:
		time.Sleep(time.Hour)
	case action == "slow":
		record.Ack(kgo.AckRenew)
		flush(client)
	case action == "reject":
		return kgo.AckReject
	case action == "poison", action == "retry" && isFirst:
		return kgo.AckRelease
	}
	return kgo.AckAccept
}

func main() {
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ShareGroup("share-franz-go"),
		kgo.ConsumeTopics("jobs"), kgo.ShareAckCallback(onAcknowledged))
	if err != nil {
		log.Fatal(err)
	}
	for {
		fetches, finished := client.PollFetches(context.Background()), ""
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		for _, record := range fetches.Records() {
			fmt.Printf("got %s %d\n", record.Value, record.DeliveryCount())
			status := verdict(client, record)
			record.Ack(status)
			if status != kgo.AckRelease {
				finished += fmt.Sprintf("done %s\n", record.Value)
			}
		}
		flush(client)
		if !failed.Swap(false) {
			fmt.Print(finished)
		}
	}
}
