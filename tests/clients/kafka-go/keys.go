package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"strings"

	"github.com/segmentio/kafka-go"
)

// printKeys prints offset and key of the first records of a topic. The client has its default settings.
func printKeys(bootstrap, topic, records string) {
	count, err := strconv.Atoi(records)
	if err != nil {
		log.Fatal(err)
	}
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: strings.Split(bootstrap, ","), Topic: topic})
	for range count {
		message, err := reader.ReadMessage(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(message.Offset, string(message.Key))
	}
}
