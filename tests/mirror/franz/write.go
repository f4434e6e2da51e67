package main

import (
	"context"
	"fmt"
	"log"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// write is an idempotent producer. writer.py describes its arguments and its output.
func write(bootstrap, topic, name string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.DefaultProduceTopic(topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		log.Fatal(err)
	}
	for number := 0; ; number++ {
		value := fmt.Sprintf("%s-%d", name, number)
		if err := client.ProduceSync(context.Background(), kgo.StringRecord(value)).FirstErr(); err != nil {
			log.Fatal(err)
		}
		fmt.Println(value)
		time.Sleep(100 * time.Millisecond)
	}
}
