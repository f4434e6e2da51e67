package main

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/segmentio/kafka-go"
	"milepost.test/tally"
)

// bounce writes and reads until it is stopped by tests/lib/bounce_clients.sh. It prints its progress five times per second. This
// client has no rack setting for readers of assigned partitions, so only its client id contains the zone.
func bounce(bootstrap, topic, zone string, perSecond int) error {
	const partitions, writers = 3, 8
	seeds, clientID := strings.Split(bootstrap, ","), "kafka-go,zone="+zone
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c := connect(bootstrap)
	topics := []kafka.TopicConfig{{Topic: topic, NumPartitions: partitions, ReplicationFactor: 3}}
	// Creating the first topic of a cluster may take longer than this client's timeout, but succeeds.
	err := c.until(ctx, func() (bool, error) {
		response, err := c.client.CreateTopics(ctx, &kafka.CreateTopicsRequest{Topics: topics})
		if err == nil {
			err = response.Errors[topic]
		}
		if errors.Is(err, kafka.RequestTimedOut) {
			return false, nil
		}
		if errors.Is(err, kafka.TopicAlreadyExists) {
			err = nil
		}
		return err == nil, err
	})
	if err != nil {
		return err
	}
	var counts tally.Tally
	var sequence atomic.Int64
	for partition := range partitions {
		reader := kafka.NewReader(kafka.ReaderConfig{
			Brokers: seeds, Topic: topic, Partition: partition, MaxWait: 500 * time.Millisecond,
			Dialer: &kafka.Dialer{ClientID: clientID, Timeout: 10 * time.Second},
		})
		defer reader.Close()
		go func() {
			for {
				if message, err := reader.ReadMessage(context.Background()); err != nil {
					counts.Failed()
					time.Sleep(50 * time.Millisecond)
				} else {
					counts.Read(message.Value)
				}
			}
		}()
	}
	go counts.PrintRegularly()
	writer := &kafka.Writer{
		Addr: kafka.TCP(seeds...), Topic: topic, RequiredAcks: kafka.RequireAll, Balancer: &kafka.RoundRobin{},
		BatchTimeout: 5 * time.Millisecond, Transport: &kafka.Transport{ClientID: clientID},
	}
	defer writer.Close()
	var writing sync.WaitGroup
	for range writers {
		writing.Go(func() {
			tick := time.NewTicker(writers * time.Second / time.Duration(perSecond))
			for ctx.Err() == nil {
				message := kafka.Message{Value: fmt.Appendf(nil, "%d %0100d", sequence.Add(1), 0)}
				if err := writer.WriteMessages(context.Background(), message); err != nil {
					counts.Failed()
				} else {
					counts.Acked(message.Value)
				}
				select {
				case <-tick.C:
				case <-ctx.Done():
				}
			}
		})
	}
	<-ctx.Done()
	writing.Wait()
	return counts.Finish()
}
