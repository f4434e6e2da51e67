package main

import (
	"encoding/binary"
	"encoding/json"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

// produceTimed is a producer for benches/sustained, where timed_clients.py describes its records and its output.
func produceTimed(bootstrap, topic string, rate, seconds float64) {
	config := sarama.NewConfig()
	config.ClientID, config.Producer.Return.Successes = topic, true
	producer, err := sarama.NewAsyncProducer(strings.Split(bootstrap, ","), config)
	if err != nil {
		log.Fatal(err)
	}
	go sendAtRate(producer, topic, rate)
	samples := [][2]int64{}
	for end := time.After(time.Duration(seconds * float64(time.Second))); ; {
		select {
		case message := <-producer.Successes():
			samples = append(samples, [2]int64{message.Metadata.(int64), time.Now().UnixMicro()})
		case err := <-producer.Errors():
			log.Fatal(err)
		case <-end:
			if err := json.NewEncoder(os.Stdout).Encode(samples); err != nil {
				log.Fatal(err)
			}
			return
		}
	}
}

func sendAtRate(producer sarama.AsyncProducer, topic string, rate float64) {
	for start, count := time.Now(), 0; ; count++ {
		for float64(count) > time.Since(start).Seconds()*rate {
			time.Sleep(time.Millisecond)
		}
		sent, value := time.Now().UnixMicro(), make(sarama.ByteEncoder, 1000)
		binary.BigEndian.PutUint64(value, uint64(sent))
		key := sarama.StringEncoder(strconv.Itoa(count))
		producer.Input() <- &sarama.ProducerMessage{Topic: topic, Key: key, Value: value, Metadata: sent}
	}
}

func parseNumber(text string) float64 {
	number, err := strconv.ParseFloat(text, 64)
	if err != nil {
		log.Fatal(err)
	}
	return number
}
