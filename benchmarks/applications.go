// Ordinary stan.go applications, which use the library's default options. Usage: applications URL HTTP_PORT LOAD
//
// The program connects, prepares the load, and prints "ready". Each line of input is the length of a round in
// milliseconds, and is answered with the round's result as a line of JSON. The exit status is 1 if a message is
// refused, missing, duplicated or altered. Without arguments, it prints the version of stan.go.
package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"math/rand"
	"net/http"
	"os"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	stan "github.com/nats-io/stan.go"
)

// timeout is how long the preparation may take, and how long a round may overrun.
const timeout = 40 * time.Second

// window is the number of publishes that a bulk publisher has outstanding.
const window = 2048

// fullLength is the `max_msgs` of the set-up "checklist" in run.py.
const fullLength = 10000

// A round works until the deadline, waits for outstanding replies, and returns the number of operations.
type round func(deadline time.Time) uint64

var (
	url, monitoringURL, channel string
	clientCount                 int
	roundLength                 time.Duration
	// clients are the connections to close at the end, or the server would keep them during later loads.
	clients []stan.Conn
	// durables are the subscriptions to remove at the end, for the same reason.
	durables []stan.Subscription
	// published is the number of messages published to `channel`. Message n must be stored with sequence n.
	published uint64
	// sizeMin is the size of the smallest payload.
	sizeMin uint64 = 200
	// latencies has the seconds from due time to delivery for each message of a service in this round.
	latencies []float64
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

func size(number uint64) int { return int(sizeMin + number*37%800) }

// payload is mostly text, because a trace would escape other bytes and become several times as long.
func payload(number uint64) []byte {
	data := bytes.Repeat([]byte("x"), size(number))
	binary.BigEndian.PutUint64(data, number)
	return data
}

func nextPayload() []byte {
	published++
	return payload(published)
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

// every calls `step` once per interval, or less often if it takes longer.
func every(interval time.Duration, step func()) round {
	return func(deadline time.Time) uint64 {
		return repeat(deadline, func() {
			next := time.Now().Add(interval)
			if next.After(deadline) {
				next = deadline
			}
			step()
			time.Sleep(time.Until(next))
		})
	}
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

// fanOut counts deliveries to subscribers on 50 connections. Each must receive every message in order. The publisher
// is at most `ahead` messages ahead of the last subscriber.
func fanOut(connection stan.Conn, subscribers, ahead int, isDurable bool) round {
	var outstanding sync.WaitGroup
	var readers []stan.Conn
	for len(readers) < 50 {
		readers = append(readers, connect())
	}
	undelivered := make(chan struct{}, ahead)
	for i := 0; i < subscribers; i++ {
		var last uint64
		isLastSubscriber := i == subscribers-1
		durableName := ""
		if isDurable {
			durableName = fmt.Sprint("d", i)
		}
		subscription, err := readers[i%len(readers)].Subscribe(channel, func(message *stan.Msg) {
			verify(message)
			if last++; message.Sequence != last {
				fail("expected sequence %d, but received %d", last, message.Sequence)
			}
			if isLastSubscriber {
				<-undelivered
			}
			outstanding.Done()
		}, stan.DurableName(durableName))
		check(err)
		if isDurable {
			durables = append(durables, subscription)
		}
	}
	return func(deadline time.Time) uint64 {
		count := repeat(deadline, func() {
			undelivered <- struct{}{}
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

// backlogs stores `length` messages in each of several channels. In its round, one durable per channel reads all of
// them with MaxInflight 1, regardless of the deadline.
func backlogs(connection stan.Conn, channels int, length uint64) round {
	var outstanding sync.WaitGroup
	readers := map[string]stan.Conn{}
	for i := 0; i < channels; i++ {
		readers[fmt.Sprint(channel, ".", i)] = connect()
	}
	for number := uint64(1); number <= length; number++ {
		for name := range readers {
			outstanding.Add(1)
			_, err := connection.PublishAsync(name, payload(number), func(_ string, err error) { check(err); outstanding.Done() })
			check(err)
		}
	}
	outstanding.Wait()

	read := func(name string, reader stan.Conn) {
		var last uint64
		done := make(chan struct{})
		subscription, err := reader.Subscribe(name, func(message *stan.Msg) {
			verify(message)
			if last++; message.Sequence != last {
				fail("expected sequence %d, but received %d", last, message.Sequence)
			}
			if last == length {
				close(done)
			}
		}, stan.DeliverAllAvailable(), stan.DurableName("d"), stan.MaxInflight(1))
		check(err)
		<-done
		check(subscription.Unsubscribe())
		outstanding.Done()
	}
	return func(time.Time) uint64 {
		outstanding.Add(channels)
		for name, reader := range readers {
			go read(name, reader)
		}
		outstanding.Wait()
		return uint64(channels) * length
	}
}

// scrape reads the state of 2,000 subscriptions once per second, as an exporter does.
func scrape(connection stan.Conn) round {
	for i := 0; i < 2000; i++ {
		_, err := connection.Subscribe(fmt.Sprint("quiet.", i%20), func(*stan.Msg) {})
		check(err)
	}
	return every(time.Second, func() {
		response, err := http.Get(monitoringURL + "/streaming/channelsz?subs=1")
		check(err)
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			fail("channelsz returned %s", response.Status)
		}
		_, err = io.Copy(io.Discard, response.Body)
		check(err)
	})
}

// deploy restarts a client that has ten durable queue subscriptions.
func deploy(deadline time.Time) uint64 {
	return repeat(deadline, func() {
		connection := dial()
		for i := 0; i < 10; i++ {
			_, err := connection.QueueSubscribe(fmt.Sprint("quiet.", i), "workers", func(*stan.Msg) {}, stan.DurableName("d"))
			check(err)
		}
		check(connection.Close())
	})
}

// A service has publishers, and durable workers on each channel. Each has its own connection.
type service struct {
	publishers  []stan.Conn
	channels    []string
	outstanding sync.WaitGroup
	mutex       sync.Mutex
	lastNumber  uint64
	// due has the due time of each message that has not been delivered yet, by the number in its payload.
	due map[uint64]time.Time
	// delivered is signalled when a message is removed from `due`.
	delivered *sync.Cond
}

// newService uses the same channels for every load, because a server allows only 100 by default. Several workers
// of a channel form a queue group.
func newService(publishers, channels, workers int) *service {
	s := &service{due: map[uint64]time.Time{}}
	s.delivered = sync.NewCond(&s.mutex)
	group := ""
	if workers > 1 {
		group = "workers"
	}
	for i := 0; i < publishers; i++ {
		s.publishers = append(s.publishers, connect())
	}
	for i := 0; i < channels; i++ {
		s.channels = append(s.channels, fmt.Sprint("service.", i))
		for j := 0; j < workers; j++ {
			subscription, err := connect().QueueSubscribe(s.channels[i], group, s.receive, stan.DurableName("d"))
			check(err)
			durables = append(durables, subscription)
		}
	}
	return s
}

// expect returns the channel and the payload of a publisher's next message.
func (s *service) expect(publisher int, due time.Time) (string, []byte) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.lastNumber++
	s.due[s.lastNumber] = due
	s.outstanding.Add(1)
	return s.channels[publisher%len(s.channels)], payload(s.lastNumber)
}

func (s *service) receive(message *stan.Msg) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	number := binary.BigEndian.Uint64(message.Data)
	if number > s.lastNumber || len(message.Data) != size(number) {
		fail("sequence %d has the payload of another message", message.Sequence)
	}
	if due, isExpected := s.due[number]; isExpected {
		latencies = append(latencies, time.Since(due).Seconds())
		delete(s.due, number)
		s.delivered.Signal()
		s.outstanding.Done()
	} else if !message.Redelivered {
		fail("the payload of sequence %d was received twice", message.Sequence)
	}
}

// steady publishes `rate` messages per second at random times, which are the same for every server. It does not wait
// for PubAcks, so a stall counts towards the latency of every message that becomes due during it.
func (s *service) steady(rate int) round {
	random := rand.New(rand.NewSource(1))
	acked := func(_ string, err error) { check(err); s.outstanding.Done() }
	return func(deadline time.Time) uint64 {
		shares := make([]float64, int(math.Ceil(float64(rate)*roundLength.Seconds())))
		for i := range shares {
			shares[i] = random.Float64()
		}
		sort.Float64s(shares)
		for i, share := range shares {
			due := deadline.Add(time.Duration((share - 1) * float64(roundLength)))
			time.Sleep(time.Until(due))
			name, data := s.expect(i, due)
			s.outstanding.Add(1)
			_, err := s.publishers[i%len(s.publishers)].PublishAsync(name, data, acked)
			check(err)
		}
		time.Sleep(time.Until(deadline))
		s.outstanding.Wait()
		return uint64(len(shares))
	}
}

// saturated is a round in which each publisher's next message is due as soon as it has the previous PubAck.
func (s *service) saturated(deadline time.Time) uint64 {
	s.outstanding.Add(len(s.publishers))
	for i := range s.publishers {
		go func(i int) {
			repeat(deadline, func() { check(s.publishers[i].Publish(s.expect(i, time.Now()))) })
			s.outstanding.Done()
		}(i)
	}
	s.outstanding.Wait()
	return uint64(len(latencies))
}

// stream publishes to the channels in turn while `more` returns true, and then waits for all replies. At most `window`
// messages lack their PubAck, and twice as many are undelivered, so that no limit removes one before its delivery.
func (s *service) stream(more func() bool) {
	unacked := make(chan struct{}, window)
	acked := func(_ string, err error) { check(err); <-unacked; s.outstanding.Done() }
	for i := 0; i == 0 || more(); i++ {
		s.mutex.Lock()
		for len(s.due) >= 2*window {
			s.delivered.Wait()
		}
		s.mutex.Unlock()

		unacked <- struct{}{}
		name, data := s.expect(i, time.Now())
		s.outstanding.Add(1)
		_, err := s.publishers[0].PublishAsync(name, data, acked)
		check(err)
	}
	s.outstanding.Wait()
}

// bulk is a round in which one publisher sends as fast as the workers receive.
func (s *service) bulk(deadline time.Time) uint64 {
	s.stream(func() bool { return time.Now().Before(deadline) })
	return uint64(len(latencies))
}

// filled stores `fullLength` messages in each channel.
func (s *service) filled() *service {
	s.stream(func() bool { return s.lastNumber < uint64(fullLength*len(s.channels)) })
	latencies = nil
	return s
}

func report(count uint64, seconds float64) {
	fmt.Printf(`{"messages": %d, "seconds": %f`, count, seconds)
	if sort.Float64s(latencies); len(latencies) > 0 {
		for _, rank := range []int{50, 99} {
			fmt.Printf(`, "delivery_p%d_us": %f`, rank, 1e6*latencies[(len(latencies)*rank-1)/100])
		}
	}
	fmt.Println("}")
	latencies = nil
}

func prepare(load string, connection stan.Conn) round {
	var number int
	if _, err := fmt.Sscanf(load, "steady-%d", &number); err == nil {
		return newService(20, 10, 2).steady(number)
	}
	if _, err := fmt.Sscanf(load, "services-%d", &number); err == nil {
		return newService(number, 4, 2).saturated
	}
	switch load {
	case "sync":
		return synchronous(connection)
	case "fan-out":
		return fanOut(connection, 50, math.MaxInt32, false)
	case "fan-out-500":
		return fanOut(connection, 500, 3, true)
	case "backlogs":
		return backlogs(connection, 50, 400)
	case "expiring":
		return newService(10, 100, 1).steady(1000)
	case "bulk":
		return newService(1, 1, 1).bulk
	case "full-bulk":
		return newService(1, 1, 1).filled().bulk
	case "full-services":
		return newService(16, 4, 2).filled().saturated
	case "sessions":
		return sessions
	case "workers":
		return backlog(20000, []stan.Conn{connection, connect(), connect(), connect()}, "workers", 1)
	case "replay":
		return backlog(100000, []stan.Conn{connection}, "", stan.DefaultMaxInflight)
	case "burst":
		return burst(connection)
	case "large":
		sizeMin = 900000
		return every(50*time.Millisecond, func() { check(connection.Publish(channel, nextPayload())) })
	case "scrape":
		return scrape(connection)
	case "deploy":
		return deploy
	}
	fail("unknown load %q", load)
	return nil
}

func main() {
	if len(os.Args) != 4 {
		fmt.Println(stan.Version)
		return
	}
	url, monitoringURL = os.Args[1], "http://127.0.0.1:"+os.Args[2]
	channel = fmt.Sprint(os.Args[3], "-", os.Getpid())
	watchdog := time.AfterFunc(timeout, func() { fail("a message or reply is missing after %v", timeout) })
	connection := connect()
	work := prepare(os.Args[3], connection)
	watchdog.Stop()
	fmt.Println("ready")
	for {
		if _, err := fmt.Scanln(&roundLength); err != nil {
			break
		}
		roundLength *= time.Millisecond
		watchdog.Reset(roundLength + timeout)
		start := time.Now()
		count := work(start.Add(roundLength))
		seconds := time.Since(start).Seconds()
		if published > 0 {
			verifyStored(connection)
		}
		watchdog.Stop()
		report(count, seconds)
	}
	for _, subscription := range durables {
		check(subscription.Unsubscribe())
	}
	for _, client := range clients {
		check(client.Close())
	}
}
