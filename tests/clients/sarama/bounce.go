package main

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/IBM/sarama"
	"milepost.test/tally"
)

// bounce writes and reads until it is stopped by tests/lib/bounce_clients.sh. Retries and timeouts have their defaults.
func bounce(bootstrap, topic, zone string, perSecond float64) error {
	const partitions = 3
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	seeds, config := strings.Split(bootstrap, ","), sarama.NewConfig()
	config.ClientID, config.RackID = "sarama,zone="+zone, zone
	config.Producer.Return.Successes, config.Consumer.Return.Errors = true, true
	if err := createReplicated(seeds, topic, partitions); err != nil {
		return err
	}
	var counts tally.Tally
	consumer, err := sarama.NewConsumer(seeds, config)
	if err != nil {
		return err
	}
	for partition := range int32(partitions) {
		reader, err := consumer.ConsumePartition(topic, partition, sarama.OffsetOldest)
		// The leader may not have the new partition yet.
		for errors.Is(err, sarama.ErrNotLeaderForPartition) || errors.Is(err, sarama.ErrUnknownTopicOrPartition) {
			time.Sleep(200 * time.Millisecond)
			reader, err = consumer.ConsumePartition(topic, partition, sarama.OffsetOldest)
		}
		if err != nil {
			return err
		}
		go each(reader.Messages(), func(message *sarama.ConsumerMessage) { counts.Read(message.Value) })
		go each(reader.Errors(), func(*sarama.ConsumerError) { counts.Failed() })
	}
	producer, err := sarama.NewAsyncProducer(seeds, config)
	if err != nil {
		return err
	}
	var results sync.WaitGroup
	results.Go(func() {
		each(producer.Successes(), func(message *sarama.ProducerMessage) { counts.Acked(message.Value.(sarama.ByteEncoder)) })
	})
	results.Go(func() { each(producer.Errors(), func(*sarama.ProducerError) { counts.Failed() }) })
	go counts.PrintRegularly()
	tick := time.Tick(time.Duration(float64(time.Second) / perSecond))
	for sequence := 0; ctx.Err() == nil; sequence++ {
		value := sarama.ByteEncoder(fmt.Appendf(nil, "%d %0100d", sequence, 0))
		producer.Input() <- &sarama.ProducerMessage{Topic: topic, Value: value}
		<-tick
	}
	producer.AsyncClose()
	results.Wait()
	return counts.Finish()
}

func createReplicated(seeds []string, topic string, partitions int32) error {
	config := sarama.NewConfig()
	config.Admin.Timeout = 25 * time.Second
	admin, err := sarama.NewClusterAdmin(seeds, config)
	if err != nil {
		return err
	}
	defer admin.Close()
	return admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 3}, false)
}

func each[T any](items <-chan T, handle func(T)) {
	for item := range items {
		handle(item)
	}
}
