// Publishes each argument as a message, and retries a publish that fails. Usage: publish CHANNEL TEXT...
package main

import (
	"fmt"
	"log"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"
	"github.com/nats-io/stan.go"
)

// publish may store the message twice, because a publish that timed out may have succeeded.
func publish(connection stan.Conn, channel string, data []byte) error {
	deadline := time.Now().Add(time.Minute)
	for {
		err := connection.Publish(channel, data)
		if err == nil || err == stan.ErrConnectionClosed || time.Now().After(deadline) {
			return err
		}
		log.Println("retrying:", err)
		time.Sleep(2 * time.Second)
	}
}

func run(channel string, texts []string) error {
	connection, err := stan.Connect(setting("STAN_CLUSTER", "test-cluster"), "publish-"+nuid.Next(),
		stan.NatsURL(setting("NATS_URL", stan.DefaultNatsURL)), // comma-separated; list all servers of a cluster
		stan.NatsOptions(nats.PingInterval(3*time.Second)),     // detects a dead machine
		stan.PubAckWait(5*time.Second))
	if err != nil {
		return err
	}
	defer connection.Close()
	for _, text := range texts {
		if err := publish(connection, channel, []byte(text)); err != nil {
			return err
		}
		fmt.Println("published", text)
	}
	return nil
}

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: publish CHANNEL TEXT...")
	}
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func setting(name, fallback string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return fallback
}
