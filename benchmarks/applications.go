// Ordinary stan.go applications, which use the library's default options. Usage: applications PORT LOAD
//
// The program connects, prepares the load on the channel of the same name, and prints "ready". Each line of input is
// the length of a round in milliseconds, and is answered with the round's result as a line of JSON. The exit status
// is 1 if a message is refused, missing, duplicated or altered. Without arguments, it prints the version of stan.go.
package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	stan "github.com/nats-io/stan.go"
)

// timeout is how long the preparation may take, and how long a round may overrun.
const timeout = 40 * time.Second

// A round works until the deadline, waits for outstanding replies, and returns the number of operations.
type round func(deadline time.Time) uint64

var (
	url, channel string
	clientCount  int
	// clients are the connections to close at the end, or the server would keep them during later loads.
	clients []stan.Conn
	// published is the number of messages published so far. Message n must be stored with sequence n.
	published uint64
)

func fail(format string, arguments ...interface{}) {
	fmt.Fprintf(os.Stderr, format+"\n", arguments...)
	os.Exit(1)
}

func check(err error) {
	if err != nil {
		fail("%v", err)
	}
}

func dial() stan.Conn {
	clientCount++
	connection, err := stan.Connect("test-cluster", fmt.Sprint("c", os.Getpid(), "-", clientCount), stan.NatsURL(url))
	check(err)
	return connection
}

func connect() stan.Conn {
	connection := dial()
	clients = append(clients, connection)
	return connection
}

func size(number uint64) int { return int(200 + number*37%800) }

func nextPayload() []byte {
	published++
	data := make([]byte, size(published))
	binary.BigEndian.PutUint64(data, published)
	return data
}

func verify(message *stan.Msg) {
	if len(message.Data) != size(message.Sequence) || binary.BigEndian.Uint64(message.Data) != message.Sequence {
		fail("sequence %d has the payload of another message", message.Sequence)
	}
}

// verifyStored checks that the channel ends with the last message that was published, at the expected sequence.
func verifyStored(connection stan.Conn) {
	last := make(chan *stan.Msg, 1)
	subscription, err := connection.Subscribe(channel, func(m *stan.Msg) { last <- m }, stan.StartWithLastReceived())
	check(err)
	message := <-last
	if message.Sequence != published {
		fail("%d messages were acknowledged, but the last sequence is %d", published, message.Sequence)
	}
	verify(message)
	check(subscription.Unsubscribe())
}

// publishAsync publishes while `more` returns true, and then waits for all PubAcks.
func publishAsync(connection stan.Conn, more func() bool) {
	var outstanding sync.WaitGroup
	acked := func(_ string, err error) { check(err); outstanding.Done() }
	for ok := true; ok; ok = more() {
		outstanding.Add(1)
		_, err := connection.PublishAsync(channel, nextPayload(), acked)
		check(err)
	}
	outstanding.Wait()
}

// repeat calls `step` until the deadline, at least once, and returns the number of calls.
func repeat(deadline time.Time, step func()) (count uint64) {
	for ; count == 0 || time.Now().Before(deadline); count++ {
		step()
	}
	return count
}

func burst(connection stan.Conn) round {
	return func(deadline time.Time) uint64 {
		before := published
		publishAsync(connection, func() bool { return time.Now().Before(deadline) })
		return published - before
	}
}

func synchronous(connection stan.Conn) round {
	return func(deadline time.Time) uint64 {
		return repeat(deadline, func() { check(connection.Publish(channel, nextPayload())) })
	}
}

func sessions(deadline time.Time) uint64 {
	return repeat(deadline, func() {
		connection := dial()
		check(connection.Publish(channel, nextPayload()))
		check(connection.Close())
	})
}

// fanOut counts deliveries. Every subscriber has its own connection, and must receive each message in order.
func fanOut(connection stan.Conn, subscribers int) round {
	var outstanding sync.WaitGroup
	for i := 0; i < subscribers; i++ {
		var last uint64
		_, err := connect().Subscribe(channel, func(message *stan.Msg) {
			verify(message)
			if last++; message.Sequence != last {
				fail("expected sequence %d, but received %d", last, message.Sequence)
			}
			outstanding.Done()
		})
		check(err)
	}
	return func(deadline time.Time) uint64 {
		count := repeat(deadline, func() {
			outstanding.Add(subscribers)
			check(connection.Publish(channel, nextPayload()))
		})
		outstanding.Wait()
		return count * uint64(subscribers)
	}
}

// readBacklog reads the channel from its start with a new durable, which is a queue group unless `group` is empty.
// It stops at the end of the channel, or as soon as the deadline has passed and the sequences received have no gap.
func readBacklog(readers []stan.Conn, group string, maxInflight int, deadline time.Time) uint64 {
	var mutex sync.Mutex
	var count, highest uint64
	var isLate int32
	defer time.AfterFunc(time.Until(deadline), func() { atomic.StoreInt32(&isLate, 1) }).Stop()
	isDone, done, seen := false, make(chan struct{}), make([]bool, published+1)
	receive := func(message *stan.Msg) {
		mutex.Lock()
		defer mutex.Unlock()
		if isDone { // The messages of a queue member that leaves are redelivered to the others.
			return
		}
		verify(message)
		if message.Sequence <= published && seen[message.Sequence] && message.Redelivered {
			return // The original may redeliver the first message of a durable queue member that has just joined.
		}
		if message.Sequence > published || seen[message.Sequence] {
			fail("sequence %d was received twice, or was never published", message.Sequence)
		}
		seen[message.Sequence] = true
		if count++; message.Sequence > highest {
			highest = message.Sequence
		}
		if isDone = count == published || count == highest && atomic.LoadInt32(&isLate) == 1; isDone {
			close(done)
		}
	}
	var subscriptions []stan.Subscription
	for _, reader := range readers {
		subscription, err := reader.QueueSubscribe(
			channel, group, receive, stan.DeliverAllAvailable(), stan.DurableName("d"), stan.MaxInflight(maxInflight))
		check(err)
		subscriptions = append(subscriptions, subscription)
	}
	<-done
	for _, subscription := range subscriptions {
		check(subscription.Unsubscribe())
	}
	return count
}

// backlog stores `length` messages. Its round reads them as many times as the deadline allows.
func backlog(length uint64, readers []stan.Conn, group string, maxInflight int) round {
	publishAsync(readers[0], func() bool { return published < length })
	return func(deadline time.Time) (count uint64) {
		repeat(deadline, func() { count += readBacklog(readers, group, maxInflight, deadline) })
		return count
	}
}

func prepare(load string, connection stan.Conn) round {
	switch load {
	case "sync":
		return synchronous(connection)
	case "fan-out":
		return fanOut(connection, 50)
	case "sessions":
		return sessions
	case "workers":
		return backlog(20000, []stan.Conn{connection, connect(), connect(), connect()}, "workers", 1)
	case "replay":
		return backlog(100000, []stan.Conn{connection}, "", stan.DefaultMaxInflight)
	case "burst":
		return burst(connection)
	}
	fail("unknown load %q", load)
	return nil
}

func main() {
	if len(os.Args) != 3 {
		fmt.Println(stan.Version)
		return
	}
	url, channel = "nats://127.0.0.1:"+os.Args[1], os.Args[2]
	watchdog := time.AfterFunc(timeout, func() { fail("a message or reply is missing after %v", timeout) })
	connection := connect()
	work := prepare(channel, connection)
	watchdog.Stop()
	fmt.Println("ready")
	for {
		var length time.Duration
		if _, err := fmt.Scanln(&length); err != nil {
			break
		}
		length *= time.Millisecond
		watchdog.Reset(length + timeout)
		start := time.Now()
		count := work(start.Add(length))
		seconds := time.Since(start).Seconds()
		verifyStored(connection)
		watchdog.Stop()
		fmt.Printf("{\"messages\": %d, \"seconds\": %f}\n", count, seconds)
	}
	for _, client := range clients {
		check(client.Close())
	}
}
