package announcer

import (
	"context"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/leaders"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These are the pauses before a node is asked again. An attempt at a dead node is cheap, because the connection has a
// backoff of its own.
const (
	retryPauseMin = 50 * time.Millisecond
	retryPauseMax = 500 * time.Millisecond
)

// peers keeps a stream open to each other node, and collects the leader changes and shard moves that they announce. The
// Server passes these on to its clients. It is not safe for concurrent use.
type peers struct {
	options *Options
	table   *leaders.Table
	// followed is the map from which the nodes were chosen, or nil.
	followed *shardmap.Map
	// stops has a function for each node, which ends the goroutine that listens to it, and waits for that.
	stops map[raft.NodeID]func()
}

func newPeers(o *Options, table *leaders.Table) *peers {
	return &peers{options: o, table: table, stops: make(map[raft.NodeID]func())}
}

// follow listens to exactly those other nodes that have a replica in the current map.
func (p *peers) follow(ctx context.Context) {
	m := p.options.Maps.Current()
	if m == nil || m == p.followed {
		return
	}
	p.followed = m
	wanted := make(map[raft.NodeID]bool)
	for _, g := range m.Groups {
		for _, member := range g.Members {
			wanted[member.Node] = true
		}
	}
	_, self := p.options.Identity()
	delete(wanted, self)
	for id, stop := range p.stops {
		if !wanted[id] {
			stop()
			delete(p.stops, id)
		}
	}
	for id := range wanted {
		if p.stops[id] == nil {
			p.stops[id] = p.start(ctx, id)
		}
	}
}

func (p *peers) start(ctx context.Context, id raft.NodeID) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		p.keepListening(ctx, id)
	}()
	return func() {
		cancel()
		<-ended
	}
}

// keepListening opens a stream to a node, and a new one whenever that has ended.
func (p *peers) keepListening(ctx context.Context, id raft.NodeID) {
	for failures := 0; ; failures++ {
		if p.listen(ctx, id) {
			failures = 0
		}
		pause := backoff.Backoff{First: retryPauseMin, Max: retryPauseMax}.Delay(failures)
		if tick.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (p *peers) listen(ctx context.Context, id raft.NodeID) (wasServed bool) {
	node, _ := p.options.Maps.Current().Node(id)
	if node.Addr == "" {
		return false
	}
	conn, err := p.options.Dial(node.Addr)
	if err != nil {
		return false
	}
	cluster, _ := p.options.Identity()
	wasServed, _ = p.table.Listen(ctx, id, conn, &flotillav1.WatchLeadersRequest{ClusterId: cluster, Local: true}) // The caller retries.
	return wasServed
}

// close stops listening. A later call of follow starts again.
func (p *peers) close() {
	for _, stop := range p.stops {
		stop()
	}
	clear(p.stops)
	p.followed = nil
}
