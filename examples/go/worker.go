// A queue member that reconnects, and finishes its job before it stops. Usage: worker CHANNEL
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"
	"github.com/nats-io/stan.go"
)

var clientID = "worker-" + nuid.Next()

// work must be idempotent.
func work(message *stan.Msg) error {
	_, err := fmt.Printf("#%d %s\n", message.Sequence, message.Data)
	return err
}

func session(ctx context.Context, channel string) error {
	lost := make(chan error, 1)
	connection, err := stan.Connect(setting("STAN_CLUSTER", "test-cluster"), clientID,
		stan.NatsURL(setting("NATS_URL", stan.DefaultNatsURL)),
		stan.NatsOptions(nats.PingInterval(3*time.Second)), // detects a dead machine
		stan.SetConnectionLostHandler(func(_ stan.Conn, reason error) { lost <- reason }))
	if err != nil {
		return err
	}
	defer connection.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Jobs run in the loop below, so Close cannot overtake an ack.
	jobs := make(chan *stan.Msg)
	receive := func(message *stan.Msg) {
		select {
		case jobs <- message:
		case <-ctx.Done():
		}
	}
	_, err = connection.QueueSubscribe(channel, "workers", receive,
		stan.DurableName("orders"), stan.DeliverAllAvailable(),
		stan.SetManualAckMode(), stan.MaxInflight(1), stan.AckWait(10*time.Second))
	if err != nil {
		return err
	}
	fmt.Println("subscribed to", channel, "as", clientID)
	for ctx.Err() == nil {
		select {
		case message := <-jobs:
			if err := work(message); err != nil {
				log.Println("job failed:", err)
			} else if err := message.Ack(); err != nil {
				log.Println("ack failed:", err)
			}
		case err := <-lost:
			return err
		case <-ctx.Done():
		}
	}
	return nil
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: worker CHANNEL")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	for ctx.Err() == nil {
		if err := session(ctx, os.Args[1]); err != nil {
			log.Println("reconnecting:", err)
			time.Sleep(time.Second)
		}
	}
}

func setting(name, fallback string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return fallback
}
