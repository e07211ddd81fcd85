package finder

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// Subscriber is a pubsub.Subscriber that may be a client of Redis Sentinel. Each such client is told that one of the nodes
// is the master. This file sends it Sentinel's events, +sdown and +switch-master, when that node changes.
type Subscriber interface {
	// ClientAddr returns the client's IP address. The address is invalid unless the client is at the finder port.
	ClientAddr() netip.Addr
}

// reconnectTime is how long the clients of a node that has closed its connections get to find another one by themselves.
// ioredis gives up for good if +switch-master arrives while it asks for the master. Real Sentinels take seconds to send it.
const reconnectTime = time.Second

// heldSwitch is a +switch-master that waits for reconnectTime. ioredis has new subscriptions once it has reconnected, so it
// does not get the event then.
type heldSwitch struct {
	due         time.Time
	oldTopology *Topology
	subscribers map[pubsub.Subscriber]bool
}

// switchMasters sends +switch-master to the subscribers whose master has changed. Losing a machine does not close its
// connections, so without this event clients would wait for their timeouts. If the old master is down, +sdown is sent
// first, as in Redis. node-redis receives only +sdown, because it subscribes to switch-master without the plus sign.
func (f *Finder) switchMasters(oldTopology, newTopology *Topology, now time.Time) {
	// These subscribers, such as rueidis, wait for events instead of asking. ioredis is not among them.
	hearsSDown := make(map[pubsub.Subscriber]bool)
	f.publish("+sdown", func(sub pubsub.Subscriber, client netip.Addr) string {
		hearsSDown[sub] = true
		oldMaster := oldTopology.master(client)
		if !newTopology.activeSince(oldMaster.id).IsZero() {
			return ""
		}
		return fmt.Sprintf("master %s %s %d", newTopology.masterName, oldMaster.host, oldMaster.port)
	})
	held := heldSwitch{due: now.Add(reconnectTime), oldTopology: oldTopology, subscribers: make(map[pubsub.Subscriber]bool)}
	hasClosed := make(map[*listedNode]bool)
	for _, i := range oldTopology.active {
		n := &oldTopology.nodes[i]
		hasClosed[n] = i != oldTopology.self && !f.peers.Serves(n.id) && !f.peers.Hangs(n.id)
	}
	f.publish("+switch-master", func(sub pubsub.Subscriber, client netip.Addr) string {
		if hasClosed[oldTopology.master(client)] && !hearsSDown[sub] {
			held.subscribers[sub] = true
			return ""
		}
		return switchMessage(oldTopology, newTopology, client)
	})
	if len(held.subscribers) > 0 {
		f.held = append(f.held, held)
	}
}

// sendHeldSwitches sends the held events that are due. They name the present master.
func (f *Finder) sendHeldSwitches(now time.Time) {
	for len(f.held) > 0 && !now.Before(f.held[0].due) {
		held := f.held[0]
		f.held[0], f.held = heldSwitch{}, f.held[1:]
		f.publish("+switch-master", func(sub pubsub.Subscriber, client netip.Addr) string {
			if !held.subscribers[sub] {
				return ""
			}
			return switchMessage(held.oldTopology, f.Topology(), client)
		})
	}
}

// switchMessage returns the text of +switch-master for a client, or "" if its master is the same.
func switchMessage(oldTopology, newTopology *Topology, client netip.Addr) string {
	oldMaster, newMaster := oldTopology.master(client), newTopology.master(client)
	if oldMaster.host == newMaster.host && oldMaster.port == newMaster.port {
		return ""
	}
	return fmt.Sprintf("%s %s %d %s %d", newTopology.masterName, oldMaster.host, oldMaster.port, newMaster.host, newMaster.port)
}

// publish sends each subscriber of the finder port its message, unless that is "".
func (f *Finder) publish(name string, messageFor func(pubsub.Subscriber, netip.Addr) string) {
	channel := []byte(name)
	messages, texts := make(map[pubsub.Subscriber]string), make(map[string]bool)
	f.hub.PublishHere(channel, nil, func(sub pubsub.Subscriber, _ []byte) bool {
		// This first pass only collects the messages, and delivers nothing.
		if s, ok := sub.(Subscriber); ok && s.ClientAddr().IsValid() {
			messages[sub] = messageFor(sub, s.ClientAddr())
			texts[messages[sub]] = true
		}
		return false
	})
	delete(texts, "")
	for text := range texts {
		f.hub.PublishHere(channel, []byte(text), func(sub pubsub.Subscriber, _ []byte) bool { return messages[sub] == text })
	}
}
