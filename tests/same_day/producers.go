// The producers of Sarama. clients.py describes the input and the output. Built in the module of tests/clients/sarama.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

// More than a producer sends during a fault, so one that blocks does not delay the others.
const queuedMax = 10000

func main() {
	sarama.Logger = log.New(os.Stderr, "", log.Lmicroseconds)
	queues := map[string]chan *sarama.ProducerMessage{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var clientID, topic, id string
		var padding int
		if _, err := fmt.Sscan(lines.Text(), &clientID, &topic, &id, &padding); err != nil {
			log.Fatal(err)
		}
		if queues[clientID] == nil {
			queues[clientID] = make(chan *sarama.ProducerMessage, queuedMax)
			go produce(clientID, queues[clientID])
		}
		value := sarama.StringEncoder(id + strings.Repeat(" ", padding))
		queues[clientID] <- &sarama.ProducerMessage{Topic: topic, Value: value, Metadata: id}
	}
}

func produce(clientID string, queue chan *sarama.ProducerMessage) {
	config := sarama.NewConfig()
	config.ClientID, config.Producer.Return.Successes = clientID, true
	producer, err := sarama.NewAsyncProducer(strings.Split(os.Args[1], ","), config)
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		for message := range queue {
			producer.Input() <- message
		}
	}()
	for {
		select {
		case message := <-producer.Successes():
			fmt.Println(message.Metadata, "ok")
		case failure := <-producer.Errors():
			fmt.Println(failure.Msg.Metadata, failure.Err)
		}
	}
}
