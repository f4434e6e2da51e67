package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// runRestore runs a producer and two consumers. tests/scenarios/restore_clients.py describes the output.
func runRestore(bootstrap, stopFile string) {
	const topic, partitions = "franz", 2
	open := func(options ...kgo.Opt) *kgo.Client {
		seeds := kgo.SeedBrokers(strings.Split(bootstrap, ",")...)
		client, err := kgo.NewClient(append(options, seeds, kgo.ClientID("franz,zone=az3"))...)
		if err != nil {
			log.Fatal(err)
		}
		return client
	}
	noReset, start := kgo.ConsumeResetOffset(kgo.NoResetOffset()), kgo.NewOffset().At(0)
	go printRecords("assigned", open(noReset, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: start, 1: start}})))
	go printRecords("group", open(noReset, kgo.ConsumeTopics(topic), kgo.ConsumerGroup(topic), kgo.AutoCommitInterval(time.Second/2)))

	producer := open(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(50*time.Millisecond),
		kgo.StopProducerOnDataLossDetected())
	var sent int32
	for range time.Tick(25 * time.Millisecond) {
		if _, err := os.Stat(stopFile); err == nil {
			break
		}
		record := &kgo.Record{Topic: topic, Partition: sent % partitions, Value: fmt.Append(nil, sent)}
		producer.Produce(context.Background(), record, func(record *kgo.Record, err error) {
			if err != nil {
				fmt.Println("error producer", err)
			} else {
				printRecord("producer", record)
			}
		})
		sent++
	}
	if err := producer.Flush(context.Background()); err != nil {
		log.Fatal(err)
	}
	fmt.Println("sent", sent)
	select {}
}

func printRecords(role string, consumer *kgo.Client) {
	for {
		fetches := consumer.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) {
			// Groups lose their members in a restore. The client reports that, and joins again.
			if _, isSession := errors.AsType[*kgo.ErrGroupSession](err); isSession {
				log.Println(role, err)
			} else {
				fmt.Println("error", role, err)
			}
		})
		fetches.EachRecord(func(record *kgo.Record) { printRecord(role, record) })
	}
}

func printRecord(role string, record *kgo.Record) {
	fmt.Println(role, record.Partition, record.Offset, string(record.Value))
}
