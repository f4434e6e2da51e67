package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"milepost.test/tally"
)

// bounce writes and reads until it is stopped by tests/lib/bounce_clients.sh. It prints its progress five times per second.
//
//	franz bounce BOOTSTRAP TOPIC ZONE RECORDS_PER_SECOND
func bounce(bootstrap, topic, zone string, perSecond int) error {
	const partitions = 3
	from := map[int32]kgo.Offset{}
	for partition := range int32(partitions) {
		from[partition] = kgo.NewOffset().AtStart()
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	common := []kgo.Opt{kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ClientID("franz,zone=" + zone), kgo.Rack(zone)}
	writer, err := kgo.NewClient(append(common, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))...)
	if err != nil {
		return err
	}
	defer writer.Close()
	if _, err := kadm.NewClient(writer).CreateTopic(ctx, partitions, 3, nil, topic); err != nil {
		return err
	}
	reader, err := kgo.NewClient(append(common, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: from}))...)
	if err != nil {
		return err
	}
	defer reader.Close()

	var counts tally.Tally
	go func() {
		logged := map[string]bool{}
		for {
			fetches := reader.PollFetches(context.Background())
			fetches.EachError(func(_ string, partition int32, err error) {
				counts.Failed()
				if text := err.Error(); !logged[text] {
					logged[text] = true
					fmt.Fprintf(os.Stderr, "partition %d: %s\n", partition, text)
				}
			})
			fetches.EachRecord(func(record *kgo.Record) { counts.Read(record.Value) })
		}
	}()
	go counts.PrintRegularly()
	tick := time.NewTicker(time.Second / time.Duration(perSecond))
	for sequence := 0; ctx.Err() == nil; sequence++ {
		record := &kgo.Record{Topic: topic, Value: fmt.Appendf(nil, "%d %0100d", sequence, 0)}
		writer.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
			if err != nil {
				counts.Failed()
			} else {
				counts.Acked(record.Value)
			}
		})
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	drain, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := writer.Flush(drain); err != nil {
		return err
	}
	return counts.Finish()
}

// bounceArguments are the arguments after the subcommand.
func bounceArguments(arguments []string) error {
	var perSecond int
	if len(arguments) != 4 {
		return fmt.Errorf("usage: bounce BOOTSTRAP TOPIC ZONE RECORDS_PER_SECOND")
	}
	if _, err := fmt.Sscan(arguments[3], &perSecond); err != nil || perSecond < 1 {
		return fmt.Errorf("%s is no rate", arguments[3])
	}
	return bounce(arguments[0], arguments[1], arguments[2], perSecond)
}

func runBounce() {
	if err := bounceArguments(os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "franz:", err)
		os.Exit(1)
	}
}
