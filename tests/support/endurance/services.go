// The stan.go applications of the endurance run. Usage: services URLS CLUSTER
//
// Each line of input selects the traffic: idle, light or saturated. Each publisher numbers its messages, and never
// sends a number twice. The output is a line of JSON for each range of numbers that was acked, received
// unmarked or finished. The input "replay CHANNEL START STOP CRC" reads old messages whose payloads have that CRC-32.
package main

import (
	"bufio"
	"bytes"
	"fmt"
	"hash/crc32"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	stan "github.com/nats-io/stan.go"
)

type fact struct{ event, channel, reader string }
type span struct{ start, stop int64 }

var (
	traffic atomic.Value
	lock    sync.Mutex
	unsent  = map[fact][]span{}
)

// record merges consecutive numbers, so that the checker has no work per message.
func record(what fact, number int64) {
	lock.Lock()
	defer lock.Unlock()
	spans := unsent[what]
	if last := len(spans) - 1; last >= 0 && spans[last].stop == number {
		spans[last].stop++
	} else {
		unsent[what] = append(spans, span{number, number + 1})
	}
}

func report() {
	for range time.Tick(200 * time.Millisecond) {
		lock.Lock()
		facts := unsent
		unsent = map[fact][]span{}
		lock.Unlock()
		for what, spans := range facts {
			for _, one := range spans {
				fmt.Printf(`{"event":%q,"channel":%q,"reader":%q,"start":%d,"stop":%d}`+"\n",
					what.event, what.channel, what.reader, one.start, one.stop)
			}
		}
	}
}

func payload(number int64) []byte {
	return bytes.Repeat([]byte(fmt.Sprintf("%09d ", number)), int(1+number%64))
}

func isIdle() bool      { return traffic.Load() == "idle" }
func isActive() bool    { return !isIdle() }
func isSaturated() bool { return traffic.Load() == "saturated" }
func forever()          { select {} }

func await(condition func() bool) {
	for !condition() {
		time.Sleep(100 * time.Millisecond)
	}
}

// session connects, works and closes. It repeats that after an error, which also replaces the abandoned client.
func session(id string, work func(stan.Conn) error) {
	for {
		connection, err := stan.Connect(os.Args[2], id, stan.NatsURL(os.Args[1]), stan.Pings(5, 1000),
			stan.PubAckWait(5*time.Second), stan.MaxPubAcksInflight(2048),
			stan.SetConnectionLostHandler(func(_ stan.Conn, err error) { log.Fatalf("%s was dropped: %v", id, err) }))
		if err == nil {
			err = work(connection)
			if closeErr := connection.Close(); err == nil {
				err = closeErr
			}
		}
		if err == nil {
			return
		}
		log.Printf("%s starts again: %v", id, err)
		time.Sleep(500 * time.Millisecond)
	}
}

func publish(channel string, pause time.Duration, isDue func() bool) {
	session(channel+"-publisher", func(connection stan.Conn) error {
		var hasFailed atomic.Bool
		for next := int64(0); ; next++ {
			number := next
			await(func() bool { return isDue() && !hasFailed.Swap(false) })
			done := func(_ string, err error) {
				if err == nil {
					record(fact{"acked", channel, ""}, number)
				} else {
					hasFailed.Store(true)
				}
			}
			if _, err := connection.PublishAsync(channel, payload(number), done); err != nil {
				done("", err)
			}
			time.Sleep(pause)
		}
	})
}

// A handler returns whether it has finished the message.
type handler func(connection stan.Conn, message *stan.Msg, number int64) bool

func finish(stan.Conn, *stan.Msg, int64) bool { return true }

func recorded(connection stan.Conn, channel, reader string, handle handler) stan.MsgHandler {
	return func(message *stan.Msg) {
		head, _, _ := bytes.Cut(message.Data, []byte(" "))
		number, _ := strconv.ParseInt(string(head), 10, 64)
		if !bytes.Equal(message.Data, payload(number)) {
			log.Fatalf("%s received an altered message: %v", reader, message)
		}
		if !message.Redelivered {
			record(fact{"unmarked", channel, reader}, number)
		}
		if handle(connection, message, number) {
			record(fact{"finished", channel, reader}, number)
			message.Ack() // if this fails, the message is redelivered
		}
	}
}

// consume keeps the durable named reader open until stay returns.
func consume(id, channel, reader, group string, handle handler, stay func()) {
	session(id, func(connection stan.Conn) error {
		_, err := connection.QueueSubscribe(channel, group, recorded(connection, channel, reader, handle),
			stan.DurableName(reader), stan.DeliverAllAvailable(), stan.SetManualAckMode(), stan.AckWait(3*time.Second))
		if err == nil {
			stay()
		}
		return err
	})
}

// work fails the first attempt at every fifth job, alternately with a NAK and by letting the ack wait expire.
func work(id string, stay func()) {
	consume(id, "jobs", "workers", "all", func(connection stan.Conn, job *stan.Msg, number int64) bool {
		if job.Redelivered || number%5 != 0 {
			return true
		}
		if number%10 == 0 {
			nak := fmt.Sprintf(`{"action":"nak","client":%q,"channel":"jobs","sequence":%d,"delay":1}`, id, job.Sequence)
			reply, err := connection.NatsConn().Request("_STAN.discover."+os.Args[2]+".pings", []byte(nak), time.Second)
			if err == nil && string(reply.Data) != `{"ok":true}` {
				log.Printf("%s: %s", nak, reply.Data)
			}
		}
		return false
	}, stay)
}

// audit is offline during most faults, so it gets the orders from a store that has been through them. It returns long
// before the channel's limit, which holds five minutes of orders, would remove one.
func audit(int) {
	left := time.Now()
	await(func() bool { return isIdle() || time.Since(left) > 90*time.Second })
	consume("auditor", "orders", "auditor", "", finish, func() { time.Sleep(10 * time.Second); await(isActive) })
}

var visits atomic.Int64

// visit is a new client that sends itself a message through a new channel.
func visit(count int) {
	time.Sleep(200 * time.Millisecond)
	await(isActive)
	session(fmt.Sprint("visitor-", count), func(connection stan.Conn) error {
		number := visits.Add(1)
		channel := fmt.Sprint("visits.", number)
		var hasArrived atomic.Bool
		receive := recorded(connection, "visits", "visitor", finish)
		_, err := connection.Subscribe(channel, func(message *stan.Msg) { receive(message); hasArrived.Store(true) },
			stan.SetManualAckMode(), stan.AckWait(3*time.Second))
		if err == nil {
			err = connection.Publish(channel, payload(number))
		}
		if err == nil {
			record(fact{"acked", "visits", ""}, number)
			await(hasArrived.Load)
		}
		return err
	})
}

// replay reports when it has received every sequence of the span.
func replay(channel string, wanted span, checksum uint32) {
	session("historian", func(connection stan.Conn) error {
		seen, done := map[int64]bool{}, make(chan bool)
		_, err := connection.Subscribe(channel, func(message *stan.Msg) {
			number := int64(message.Sequence)
			if message.Subject != channel || number < wanted.start || crc32.ChecksumIEEE(message.Data) != checksum {
				log.Fatalf("the replay of %s received a wrong message: %d of %s", channel, number, message.Subject)
			}
			if seen[number] && !message.Redelivered {
				log.Fatalf("the replay of %s received an unmarked duplicate of %d", channel, number)
			}
			if number < wanted.stop && !seen[number] {
				seen[number] = true
				if int64(len(seen)) == wanted.stop-wanted.start {
					close(done)
				}
			}
		}, stan.StartAtSequence(uint64(wanted.start)), stan.MaxInflight(256), stan.AckWait(10*time.Second))
		if err == nil {
			<-done
		}
		return err
	})
	fmt.Println(`{"event":"replayed"}`)
}

func repeat(action func(count int)) {
	for count := 0; ; count++ {
		action(count)
	}
}

func main() {
	traffic.Store("idle")
	go report()
	go publish("orders", 10*time.Millisecond, isActive)
	go publish("jobs", 50*time.Millisecond, isActive)
	go publish("bulk", 0, isSaturated)
	go consume("billing", "orders", "billing", "", finish, forever)
	go consume("importer", "bulk", "importer", "", finish, forever)
	go work("worker", forever)
	go repeat(func(count int) {
		await(isActive)
		work(fmt.Sprint("worker-", count), func() { time.Sleep(7 * time.Second) })
	})
	go repeat(audit)
	go repeat(visit)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var channel string
		var wanted span
		var checksum uint32
		if _, err := fmt.Sscanf(input.Text(), "replay %s %d %d %d", &channel, &wanted.start, &wanted.stop, &checksum); err == nil {
			go replay(channel, wanted, checksum)
		} else {
			traffic.Store(input.Text())
		}
	}
}
