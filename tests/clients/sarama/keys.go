package main

import (
	"fmt"
	"log"
	"strconv"
	"strings"

	"github.com/IBM/sarama"
)

// printKeys prints offset and key of the first records of a topic. The client has its default settings.
func printKeys(bootstrap, topic, records string) {
	count, err := strconv.Atoi(records)
	if err != nil {
		log.Fatal(err)
	}
	consumer, err := sarama.NewConsumer(strings.Split(bootstrap, ","), sarama.NewConfig())
	if err != nil {
		log.Fatal(err)
	}
	reader, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	if err != nil {
		log.Fatal(err)
	}
	for range count {
		message := <-reader.Messages()
		fmt.Println(message.Offset, string(message.Key))
	}
}
