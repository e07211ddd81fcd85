package resp

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Peers is what a node knows of the others, for its finder port.
type Peers interface {
	// Self is this node.
	Self() raft.NodeID
	// Serves reports whether a node is heard, has its finder port open and is not about to stop. It may be asked of this node.
	Serves(raft.NodeID) bool
	// Alone reports whether this node hears no other one.
	Alone() bool
}

const (
	finderPeriod = 50 * time.Millisecond // between two looks at the peers
	returnAfter  = 10 * time.Second      // for which a node that was lost must serve before it gets its clients back
)

// finder keeps the roster of the finder port up to date.
type finder struct {
	peers   Peers
	backend Backend
	hub     *pubsub.Hub
	roster  atomic.Pointer[roster]

	mu      sync.Mutex // guards what follows, and changes of roster
	m       *shardmap.Map
	listed  []listedNode // of m
	history map[raft.NodeID]presence
	// allSteady says that every node took clients at the last look.
	allSteady bool
}

// presence is what was seen of a node.
type presence struct {
	served bool      // it has served at some time
	lost   time.Time // when it last did not serve after that
}

// follow updates the roster until closed.
func (f *finder) follow(closed <-chan struct{}) {
	ticker := tick.New(finderPeriod)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.Again()
			f.update(time.Now())
		case <-closed:
			return
		}
	}
}

// update makes a new roster if anything has changed, and tells Sentinel clients.
func (f *finder) update(now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.backend.Map(); m != f.m {
		f.m, f.listed = m, listNodes(m)
	} else if f.allSteady && f.allServe() {
		return // the usual case, which must be cheap among hundreds of nodes
	}
	all, before, id := slices.Clone(f.listed), f.roster.Load(), f.peers.Self()
	self := slices.IndexFunc(all, func(m listedNode) bool { return m.id == id })
	if self < 0 { // the node is being removed
		return
	}
	for _, i := range f.choose(all, self, now) {
		all[i].since = cmp.Or(before.since(all[i].id), now)
	}
	name := cmp.Or(f.m.MasterName, shardmap.DefaultMasterName)
	if before != nil && before.masterName == name && slices.Equal(before.all, all) {
		return
	}
	next := newRoster(all, self)
	next.masterName = name
	f.roster.Store(next)
	if before != nil {
		f.switchMasters(before, next)
	}
}

// allServe reports whether every listed node serves, and this one hears some of them.
func (f *finder) allServe() bool {
	fails := func(n listedNode) bool { return !f.peers.Serves(n.id) }
	return !slices.ContainsFunc(f.listed, fails) && (len(f.listed) <= 2 || !f.peers.Alone())
}

// since is listedNode.since of a node. r may be nil.
func (r *roster) since(id raft.NodeID) time.Time {
	if r != nil {
		byID := func(m listedNode, id raft.NodeID) int { return cmp.Compare(m.id, id) }
		if i, found := slices.BinarySearchFunc(r.all, id, byID); found {
			return r.all[i].since
		}
	}
	return time.Time{}
}

// listNodes returns the nodes of a map. None of them takes clients yet.
func listNodes(m *shardmap.Map) (all []listedNode) {
	if m == nil {
		return nil
	}
	for _, n := range m.Nodes {
		host, text, _ := net.SplitHostPort(n.RespAddr)
		if port, err := strconv.Atoi(text); err == nil && n.State != shardmap.NodeRemoved {
			all = append(all, listedNode{id: n.ID, runID: runID(m.ClusterID, uint64(n.ID)), host: host, port: port})
		}
	}
	slices.SortFunc(all, func(a, b listedNode) int { return cmp.Compare(a.id, b.id) })
	return all
}

// choose returns the nodes that take clients, at least one.
func (f *finder) choose(all []listedNode, self int, now time.Time) []int {
	// If a node hears none of several others, it cannot serve, and is more likely cut off than the only one left.
	cutOff := len(all) > 2 && f.peers.Alone()
	var steady, serving, others []int
	history := make(map[raft.NodeID]presence, len(all))
	for i := range all {
		p, serves := f.history[all[i].id], !cutOff && f.peers.Serves(all[i].id)
		switch {
		case serves && now.Sub(p.lost) >= returnAfter:
			steady = append(steady, i)
			fallthrough
		case serves:
			// The first node of a new cluster learns of the others before it hears them. That is no loss.
			serving, p.served = append(serving, i), p.served || i != self || len(all) > 2
		case p.served && (!cutOff || i == self):
			p.lost = now
		}
		if history[all[i].id] = p; cutOff && i != self {
			others = append(others, i)
		}
	}
	f.history, f.allSteady = history, len(steady) == len(all)
	for _, some := range [][]int{steady, serving, others} {
		if len(some) > 0 {
			return some
		}
	}
	return []int{self}
}

// switchMasters sends +switch-master to the subscribers whose master has changed. No connection breaks if a machine is lost, so
// without it they would wait for their timeouts. If the old master takes no clients, +sdown goes first, as in Redis.
// node-redis hears only that one, because its pattern for the other lacks the plus sign.
func (f *finder) switchMasters(before, now *roster) {
	f.publish("+sdown", func(client netip.Addr) string {
		old := before.master(client)
		if !now.since(old.id).IsZero() {
			return ""
		}
		return fmt.Sprintf("master %s %s %d", now.masterName, old.host, old.port)
	})
	f.publish("+switch-master", func(client netip.Addr) string {
		old, next := before.master(client), now.master(client)
		if old.host == next.host && old.port == next.port {
			return ""
		}
		return fmt.Sprintf("%s %s %d %s %d", now.masterName, old.host, old.port, next.host, next.port)
	})
}

// publish sends each subscriber of the finder port the message for its address, unless that is "".
func (f *finder) publish(name string, messageFor func(client netip.Addr) string) {
	message := func(who pubsub.Subscriber) string {
		if s, is := who.(*subscriber); is && s.seeker.IsValid() {
			return messageFor(s.seeker)
		}
		return ""
	}
	channel, messages := []byte(name), make(map[string]struct{})
	f.hub.PublishHere(channel, nil, func(who pubsub.Subscriber, _ []byte) bool { // only to find out which messages there are
		messages[message(who)] = struct{}{}
		return false
	})
	delete(messages, "")
	for text := range messages {
		f.hub.PublishHere(channel, []byte(text), func(who pubsub.Subscriber, _ []byte) bool { return message(who) == text })
	}
}

// runID has 40 hex digits, as in Redis.
func runID(cluster string, node uint64) string {
	digits := strings.ReplaceAll(cluster, "-", "")
	return fmt.Sprintf("%024.24s%016x", digits, node)
}
