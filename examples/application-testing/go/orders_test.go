// These tests run an order service through faults, most of them twice: with a bug, and with its fix.
package orders

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"example/orders/ringfencetest"
)

const (
	topic     = "orders"
	order     = "order-1"
	endMarker = "end"
)

func TestLostResponse(t *testing.T) {
	run := func(t *testing.T, options ...kgo.Opt) []string {
		cluster := ringfencetest.Start(t, "--topic", topic)
		cluster.Inject("lose-response", ringfencetest.Options{"topic": topic})

		must(t, publish(deadline(t), newClient(t, cluster, options...), order))

		wantFired(t, cluster, "lose-response")
		return storedOrders(t, cluster)
	}
	t.Run("bug: the retry is a duplicate", func(t *testing.T) {
		wantCopies(t, 2, run(t, kgo.DisableIdempotentWrite()))
	})
	t.Run("fix: idempotence, the default", func(t *testing.T) {
		wantCopies(t, 1, run(t))
	})
}

func TestLeaderCrash(t *testing.T) {
	run := func(t *testing.T, options ...kgo.Opt) []string {
		cluster := ringfencetest.Start(t, "--brokers", "3", "--topic", topic)
		cluster.Inject("kill-leader", ringfencetest.Options{"topic": topic, "when": "next-record"})

		must(t, publish(deadline(t), newClient(t, cluster, options...), order))

		cluster.Wait("kill-leader", 1)
		return storedOrders(t, cluster)
	}
	t.Run("bug: acks=1 loses the order", func(t *testing.T) {
		wantCopies(t, 0, run(t, kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite()))
	})
	t.Run("fix: acks=all", func(t *testing.T) {
		wantCopies(t, 1, run(t, kgo.RequiredAcks(kgo.AllISRAcks())))
	})
}

func TestFullDisk(t *testing.T) {
	run := func(t *testing.T, send func(context.Context, *kgo.Client, string) error) []string {
		cluster := ringfencetest.Start(t, "--topic", topic)
		// Stands in for an outage that outlasts the delivery timeout.
		client := newClient(t, cluster, kgo.RecordRetries(1), kgo.DisableIdempotentWrite())
		cluster.Inject("disk-full", ringfencetest.Options{"topic": topic})

		err := send(deadline(t), client, order)
		wantFired(t, cluster, "disk-full")
		cluster.Clear()
		if err != nil {
			must(t, send(deadline(t), client, order))
		}

		return storedOrders(t, cluster)
	}
	t.Run("bug: the delivery error is ignored", func(t *testing.T) {
		wantCopies(t, 0, run(t, publishUnchecked))
	})
	t.Run("fix: the order is sent again", func(t *testing.T) {
		wantCopies(t, 1, run(t, publish))
	})
}

func TestChosenRequests(t *testing.T) {
	run := func(t *testing.T, options ringfencetest.Options, want ...int) {
		cluster := ringfencetest.Start(t, "--topic", topic)
		// Clients do not retry this error, so each order is one request.
		options["error"] = "INVALID_RECORD"
		cluster.Inject("fail-requests", options)
		client := newClient(t, cluster, kgo.DisableIdempotentWrite())

		var refused []int
		for number := 1; number <= 10; number++ {
			if publish(deadline(t), client, order) != nil {
				refused = append(refused, number)
			}
		}

		if fired := cluster.Fired("fail-requests"); !slices.Equal(refused, want) || fired != len(want) {
			t.Errorf("refused orders = %v after %d faults, want %v", refused, fired, want)
		}
	}
	t.Run("the third request", func(t *testing.T) {
		run(t, ringfencetest.Options{"after": 2}, 3)
	})
	t.Run("the same random requests in each run", func(t *testing.T) {
		run(t, ringfencetest.Options{"probability": 0.3, "seed": 7}, 1, 7)
	})
}

func publish(ctx context.Context, client *kgo.Client, value string) error {
	return client.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr()
}

// publishUnchecked has a bug: Flush waits for records, but does not report those that failed.
func publishUnchecked(ctx context.Context, client *kgo.Client, value string) error {
	client.Produce(ctx, kgo.StringRecord(value), nil)
	return client.Flush(ctx)
}

// storedOrders reads up to a new marker, which proves that a missing order is lost and not just late.
func storedOrders(t *testing.T, cluster *ringfencetest.Cluster) []string {
	t.Helper()
	ctx := deadline(t)
	must(t, publish(ctx, newClient(t, cluster), endMarker))
	consumer := newClient(t, cluster, kgo.ConsumeTopics(topic))
	var orders []string
	for {
		fetches := consumer.PollFetches(ctx)
		must(t, fetches.Err())
		for _, record := range fetches.Records() {
			if string(record.Value) == endMarker {
				return orders
			}
			orders = append(orders, string(record.Value))
		}
	}
}

func newClient(t *testing.T, cluster *ringfencetest.Cluster, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append(options,
		kgo.SeedBrokers(cluster.BootstrapServers),
		kgo.DefaultProduceTopic(topic),
		// By default, a retry waits up to 5 s for new metadata.
		kgo.MetadataMinAge(100*time.Millisecond),
	)...)
	must(t, err)
	t.Cleanup(client.Close)
	return client
}

func deadline(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func wantFired(t *testing.T, cluster *ringfencetest.Cluster, scenario string) {
	t.Helper()
	if cluster.Fired(scenario) == 0 {
		t.Fatalf("%s did not fire", scenario)
	}
}

func wantCopies(t *testing.T, copies int, got []string) {
	t.Helper()
	if want := slices.Repeat([]string{order}, copies); !slices.Equal(got, want) {
		t.Errorf("stored orders = %q, want %q", got, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
