package client

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/protocol/leaders"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// listenersWanted is how many nodes a client listens to. It takes seconds to notice a frozen node, and the others
	// deliver the same news meanwhile. With three, one is left after two failures, which a group of five survives.
	listenersWanted = 3

	// The pause before a node is tried again grows from listenRetryMin to listenRetryMax. It is at most listenRetryAlone
	// if the client has no other stream.
	listenRetryMin   = 50 * time.Millisecond
	listenRetryAlone = 500 * time.Millisecond
	listenRetryMax   = 4 * time.Second
	// failureMemory is how long other nodes are preferred to one whose stream has failed.
	failureMemory = time.Minute
)

// listeners keeps streams open to a few nodes, which push new shard maps and announcements of who leads each group. They
// keep Client.Locate and Client.Routes up to date without polling.
type listeners struct {
	client *Client
}

func (l *listeners) canListen() bool { return l.client.watchDialer != nil }

// listenerEnd says how the stream of a node has ended.
type listenerEnd struct {
	node      raft.NodeID
	wasServed bool
}

// run keeps streams to listenersWanted nodes, and passes their announcements to the table, until ctx ends.
func (l *listeners) run(ctx context.Context, table *leaders.Table) {
	choice := newListenerChoice()
	cancels := make(map[raft.NodeID]context.CancelFunc)
	ends := make(chan listenerEnd, listenersWanted)
	var running sync.WaitGroup
	defer running.Wait()
	for {
		mapChanged := l.client.maps.Changed()
		m := l.client.Map()
		var retry <-chan time.Time
		if l.canListen() {
			start, stop, retryAt := choice.next(time.Now(), m)
			for _, id := range stop {
				cancels[id]()
			}
			for _, n := range start {
				streamCtx, cancel := context.WithCancel(ctx)
				cancels[n.ID] = cancel
				running.Go(func() {
					wasServed := l.listen(streamCtx, table, Target{Node: n.ID, Addr: n.Addr, ClusterID: m.ClusterID})
					ends <- listenerEnd{n.ID, wasServed}
				})
			}
			if !retryAt.IsZero() {
				retry = time.After(time.Until(retryAt))
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-mapChanged:
		case <-retry:
		case end := <-ends:
			cancels[end.node]()
			delete(cancels, end.node)
			choice.recordEnd(time.Now(), end)
		}
	}
}

// listen receives from one node until that fails or ctx ends.
func (l *listeners) listen(ctx context.Context, table *leaders.Table, target Target) (wasServed bool) {
	c := l.client
	conn, err := c.watchConns.acquire(c.watchDialer, target)
	if err != nil {
		return false
	}
	defer c.watchConns.release(conn, false /* isUnusable */)
	var receiving sync.WaitGroup
	defer receiving.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if c.watch != nil {
		// The node at which the client watches the map may be frozen, and an announcement may name a new node or group.
		receiving.Go(func() {
			if stream, err := c.watch.subscribe(ctx, conn.channel); err == nil {
				_ = stream.receiveAll() // The stream of announcements fails too if the connection does.
			}
		})
	}
	wasServed, _ = table.Listen(ctx, target.Node, conn.channel, &flotillav1.WatchLeadersRequest{ClusterId: target.ClusterID})
	return wasServed
}

// listenerChoice decides which nodes a client listens to. It does no I/O.
//
// It prefers the nodes of the config group. A node that serves such streams must itself listen to all other nodes, so few
// nodes should serve them. Those of the config group are also in different zones, and get the shard map first.
type listenerChoice struct {
	// wasUp has the nodes that have a stream. It is true if the map has listed the node as up during the stream.
	wasUp    map[raft.NodeID]bool
	failures map[raft.NodeID]listenerFailure
	// pausedUntil delays all new streams, so that a client does not rush through a large cluster.
	pausedUntil time.Time
}

// listenerFailure describes the last end of a node's stream.
type listenerFailure struct {
	at time.Time
	// pause is how long the node is left alone.
	pause time.Duration
	// retries counts the attempts since the node has last served a stream.
	retries int
}

func newListenerChoice() *listenerChoice {
	return &listenerChoice{wasUp: make(map[raft.NodeID]bool), failures: make(map[raft.NodeID]listenerFailure)}
}

// next returns the streams to start and to stop. A stream counts until its end is recorded. If retryAt is not zero, next
// must be called again at that time.
func (c *listenerChoice) next(now time.Time, m *shardmap.Map) (start []shardmap.Node, stop []raft.NodeID, retryAt time.Time) {
	maps.DeleteFunc(c.failures, func(_ raft.NodeID, f listenerFailure) bool { return now.Sub(f.at) >= failureMemory })
	for id, wasUp := range c.wasUp {
		n, isListed := m.Node(id)
		c.wasUp[id] = isListed && isAlive(n)
		if wasUp && !c.wasUp[id] {
			stop = append(stop, id)
		}
	}
	if len(c.wasUp) == listenersWanted {
		return nil, stop, time.Time{}
	}
	isAlone := len(c.wasUp) == 0
	for _, n := range c.candidates(m) {
		if !isAlone && !isAlive(n) {
			// Another stream will bring the map that lists the node as up again.
			continue
		}
		failure := c.failures[n.ID]
		if isAlone {
			failure.pause = min(failure.pause, listenRetryAlone)
		}
		readyAt := slices.MaxFunc([]time.Time{failure.at.Add(failure.pause), c.pausedUntil}, time.Time.Compare)
		if now.Before(readyAt) {
			if retryAt.IsZero() || readyAt.Before(retryAt) {
				retryAt = readyAt
			}
			continue
		}
		start = append(start, n)
		c.wasUp[n.ID] = isAlive(n)
		if len(c.wasUp) == listenersWanted {
			return start, stop, time.Time{}
		}
	}
	return start, stop, retryAt
}

// candidates returns the nodes without a stream, the best first.
func (c *listenerChoice) candidates(m *shardmap.Map) []shardmap.Node {
	nodes := slices.DeleteFunc(slices.Clone(m.Nodes), func(n shardmap.Node) bool {
		_, hasStream := c.wasUp[n.ID]
		return hasStream || n.Addr == "" || n.State == shardmap.NodeRemoved
	})
	config, _ := m.Group(raft.ConfigGroup)
	rank := func(n shardmap.Node) int {
		switch {
		case !isAlive(n):
			return 2
		case !slices.ContainsFunc(config.Members, func(member shardmap.Member) bool { return member.Node == n.ID }):
			return 1
		}
		return 0
	}
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	slices.SortStableFunc(nodes, func(a, b shardmap.Node) int {
		return cmp.Or(c.failures[a.ID].at.Compare(c.failures[b.ID].at), rank(a)-rank(b))
	})
	return nodes
}

func isAlive(n shardmap.Node) bool {
	return n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining
}

func (c *listenerChoice) recordEnd(now time.Time, end listenerEnd) {
	delete(c.wasUp, end.node)
	failure := listenerFailure{at: now}
	if !end.wasServed {
		failure.retries = c.failures[end.node].retries + 1
	}
	failure.pause = backoff.Backoff{First: listenRetryMin, Max: listenRetryMax}.Jittered(failure.retries, rand.Uint64())
	c.pausedUntil = now.Add(listenRetryMin)
	c.failures[end.node] = failure
}
