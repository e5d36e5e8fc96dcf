// Package stan is an in-memory fake of the part of stan.go that benchmarks/applications.go uses, because Debian has no
// package of that library. It calls every handler before it returns. The
// environment variable FAULT selects a defect: "store-twice", "deliver-twice", "alter" or "refuse".
package stan

import (
	"errors"
	"os"
	"sync"
)

const (
	Version            = "0.0.0"
	DefaultMaxInflight = 1024
)

type Msg struct {
	Sequence    uint64
	Data        []byte
	Redelivered bool
}

type (
	Conn         struct{}
	Subscription struct{ id int }
	option       int
	subscriber   struct {
		channel, group string
		handler        func(*Msg)
	}
)

const (
	ignored option = iota
	fromFirst
	fromLast
)

var (
	fault    = os.Getenv("FAULT")
	stored   = map[string][]*Msg{}
	handlers = map[int]subscriber{}
	mutex    sync.Mutex
	lastID   int
)

func NatsURL(string) option         { return ignored }
func DurableName(string) option     { return ignored }
func MaxInflight(int) option        { return ignored }
func DeliverAllAvailable() option   { return fromFirst }
func StartWithLastReceived() option { return fromLast }

func Connect(_, _ string, _ ...option) (Conn, error) { return Conn{}, nil }

func (Conn) Close() error { return nil }

func deliver(handler func(*Msg), message *Msg) {
	handler(message)
	if fault == "deliver-twice" {
		handler(message)
	}
}

func store(channel string, data []byte) {
	message := &Msg{Sequence: uint64(len(stored[channel]) + 1), Data: data}
	stored[channel] = append(stored[channel], message)
	isQueueServed := false
	for _, one := range handlers {
		if one.channel == channel && (one.group == "" || !isQueueServed) {
			isQueueServed = isQueueServed || one.group != ""
			deliver(one.handler, message)
		}
	}
}

func (Conn) Publish(channel string, data []byte) error {
	mutex.Lock()
	defer mutex.Unlock()
	switch fault {
	case "refuse":
		return errors.New("publish refused")
	case "alter":
		data[0]++
	case "store-twice":
		store(channel, data)
	}
	store(channel, data)
	return nil
}

func (c Conn) PublishAsync(channel string, data []byte, acked func(string, error)) (string, error) {
	acked("", c.Publish(channel, data))
	return "", nil
}

func (c Conn) Subscribe(channel string, handler func(*Msg), options ...option) (Subscription, error) {
	return c.QueueSubscribe(channel, "", handler, options...)
}

// QueueSubscribe gives the whole backlog to the first queue member.
func (Conn) QueueSubscribe(channel, group string, handler func(*Msg), options ...option) (Subscription, error) {
	mutex.Lock()
	defer mutex.Unlock()
	for _, one := range options {
		if one == fromLast {
			handler(stored[channel][len(stored[channel])-1])
		} else if one == fromFirst && (group == "" || len(handlers) == 0) {
			for _, message := range stored[channel] {
				deliver(handler, message)
			}
		}
	}
	lastID++
	handlers[lastID] = subscriber{channel, group, handler}
	return Subscription{lastID}, nil
}

func (s Subscription) Unsubscribe() error {
	mutex.Lock()
	defer mutex.Unlock()
	delete(handlers, s.id)
	return nil
}
