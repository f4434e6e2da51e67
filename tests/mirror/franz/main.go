// A member of a group, with franz-go. members.py describes its arguments and its output.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	if os.Args[1] == "write" {
		write(os.Args[2], os.Args[3], os.Args[4])
		return
	}
	bootstrap, topic, group := os.Args[1], os.Args[2], os.Args[4]
	left, err := strconv.Atoi(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for left > 0 {
		fetches := client.PollRecords(context.Background(), left)
		fetches.EachError(func(_ string, _ int32, err error) {
			// The client joins again.
			if _, isSession := errors.AsType[*kgo.ErrGroupSession](err); !isSession {
				log.Fatal(err)
			}
		})
		records := fetches.Records()
		for _, record := range records {
			fmt.Println(group, record.Partition, record.Offset)
		}
		if err := client.CommitRecords(context.Background(), records...); err != nil {
			log.Fatal(err)
		}
		left -= len(records)
	}
}
