package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// printKeys prints offset and key of the first records of a topic. The client has its default settings.
func printKeys(bootstrap, topic, records string) {
	count, err := strconv.Atoi(records)
	if err != nil {
		log.Fatal(err)
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumeTopics(topic))
	if err != nil {
		log.Fatal(err)
	}
	for count > 0 {
		fetches := client.PollRecords(context.Background(), count)
		if err := fetches.Err(); err != nil {
			log.Fatal(err)
		}
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(record.Offset, string(record.Key)) })
		count -= fetches.NumRecords()
	}
}
