// The JetStream version of a durable stan.go subscriber. Usage: go run durable.go STREAM
// Processes every message of a stream and resumes after a restart. The consumer name replaces the client ID and durable
// name. `stan-admin jetstream move-durable` creates a consumer at the durable's position.
package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/nats-io/nats.go"
)

func main() {
	stream := os.Args[1]
	servers := os.Getenv("NATS_URL") // comma-separated; list all servers of a cluster
	if servers == "" {
		servers = nats.DefaultURL
	}
	connection, err := nats.Connect(servers, nats.MaxReconnects(-1), nats.PingInterval(3*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	jetstream, err := connection.JetStream()
	if err != nil {
		log.Fatal(err)
	}
	consumer, err := jetstream.PullSubscribe("", "", nats.Bind(stream, "invoices"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("subscribed to", stream)
	for !connection.IsClosed() {
		messages, err := consumer.Fetch(10)
		if err != nil && !errors.Is(err, nats.ErrTimeout) { // a timeout means that no message is waiting
			log.Print(err) // for example, while the server restarts
			time.Sleep(time.Second)
		}
		for _, message := range messages {
			metadata, _ := message.Metadata()
			fmt.Printf("#%d %s\n", metadata.Sequence.Stream, message.Data) // may run twice for a message
			// Ack last, so that a crash causes redelivery.
			message.Ack()
		}
	}
	log.Fatal(connection.LastError())
}
