// Runs jobs that outlast the ack wait. Each message is a number of seconds. Usage: go run long_job.go CHANNEL
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/stan.go"
)

const ackWait = time.Second // the job of a crashed worker is retried soon

var (
	servers    = setting("NATS_URL", "nats://127.0.0.1:4222") // comma-separated; list all servers of a cluster
	clusterID  = setting("STAN_CLUSTER", "test-cluster")
	clientID   = fmt.Sprintf("worker-%d", os.Getpid())
	connection stan.Conn
)

func setting(name, fallback string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return fallback
}

// request sends "in_progress", "nak" or "term". Only "nak" takes a delay.
func request(action string, message *stan.Msg, delay time.Duration) {
	fields := map[string]any{"action": action, "client": clientID, "channel": message.Subject, "sequence": message.Sequence}
	if delay > 0 {
		fields["delay"] = delay.Seconds()
	}
	payload, _ := json.Marshal(fields)
	reply, err := connection.NatsConn().Request("_STAN.discover."+clusterID+".pings", payload, ackWait/3)
	if err != nil {
		log.Printf("%s failed: %v", action, err)
	} else if string(reply.Data) != `{"ok":true}` {
		log.Printf("%s failed: %s", action, reply.Data)
	}
}

// work stands for the job. A negative number simulates a temporary failure.
func work(seconds int) error {
	if seconds < 0 {
		return errors.New("try again later")
	}
	time.Sleep(time.Duration(seconds) * time.Second)
	return nil
}

func handle(message *stan.Msg) {
	seconds, err := strconv.Atoi(string(message.Data))
	if err != nil {
		request("term", message, 0) // no retry can succeed
		return
	}
	fmt.Printf("#%d started\n", message.Sequence)
	result := make(chan error)
	go func() { result <- work(seconds) }()
	ticker := time.NewTicker(ackWait / 3)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			request("in_progress", message, 0)
		case err := <-result:
			if err != nil {
				log.Printf("#%d failed: %v", message.Sequence, err)
				request("nak", message, 5*time.Second)
			} else {
				fmt.Printf("#%d done\n", message.Sequence)
				message.Ack()
			}
			return
		}
	}
}

func main() {
	channel := os.Args[1]
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, os.Interrupt, syscall.SIGTERM)
	var err error
	connection, err = stan.Connect(clusterID, clientID, stan.NatsURL(servers),
		stan.NatsOptions(nats.PingInterval(3*time.Second)), // detects a dead machine
		stan.SetConnectionLostHandler(func(_ stan.Conn, reason error) { log.Fatal(reason) }))
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()
	_, err = connection.QueueSubscribe(channel, "workers", handle,
		stan.SetManualAckMode(),    // otherwise the library acknowledges when handle returns, which cancels a NAK
		stan.DurableName("orders"), // keep the queue group's position while no worker runs
		stan.AckWait(ackWait),
		stan.MaxInflight(1), // the next message goes to an idle worker
	)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("subscribed to", channel)
	<-stop
}
