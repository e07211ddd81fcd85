package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// pullTimeout limits one request from the target of a shard move to its source. One part of the shard's copy can hold
// the stored response to a client's write, which has up to 132 MiB, and the link may be slow. So a request gets four
// times as long as the previous one took, if that is more. The connection's relay.Route notices a dead source long
// before such a timeout.
const (
	pullTimeout    = 3 * time.Second
	pullTimeoutMax = time.Hour
)

var errUnknownNode = errors.New("the shard map has no such node")

// puller sends the requests of shard moves to the leaders of their source groups.
type puller struct {
	node *Node

	mu sync.Mutex // mu guards the fields below.
	// leaders holds the node that last responded as the leader of each group.
	leaders map[raft.GroupID]raft.NodeID
	// timeouts holds the timeout for the next request of each move whose last request was slow.
	timeouts map[uint64]time.Duration
}

func newPuller(n *Node) *puller {
	return &puller{node: n, leaders: make(map[raft.GroupID]raft.NodeID), timeouts: make(map[uint64]time.Duration)}
}

// pull sends a request and calls done with the response, from a goroutine of its own. The
// response is nil if no node has responded. Each move has at most one request in progress.
func (p *puller) pull(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse)) {
	n := p.node
	n.life.running.Go(func() {
		timeout := p.takeTimeout(q.GetMigration())
		ctx, cancel := context.WithTimeout(n.life.ctx, timeout)
		defer cancel()
		began := time.Now()
		r := p.ask(ctx, q)
		if next := 4 * time.Since(began); next > pullTimeout {
			p.setTimeout(q.GetMigration(), min(next, pullTimeoutMax))
		}
		done(r)
	})
}

// takeTimeout returns the time limit for the next request of a move.
func (p *puller) takeTimeout(move uint64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer delete(p.timeouts, move)
	return max(p.timeouts[move], pullTimeout)
}

// timeoutsMax limits the size of puller.timeouts. The map needs a limit, because an entry is left
// behind if another node continues the move.
const timeoutsMax = 1024

func (p *puller) setTimeout(move uint64, timeout time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.timeouts) >= timeoutsMax {
		clear(p.timeouts)
	}
	p.timeouts[move] = timeout
}

// ask tries the nodes that may lead the group, and those that they name as the leader. It
// returns the leader's response, otherwise the last response, or nil if no node has
// responded.
func (p *puller) ask(ctx context.Context, q *flotillav1.PullRequest) *flotillav1.PullResponse {
	group := raft.GroupID(q.GetGroup())
	candidates := p.likelyLeaders(group)
	var last *flotillav1.PullResponse
	for i := 0; i < len(candidates) && ctx.Err() == nil; i++ {
		target := candidates[i]
		r, err := p.askOne(ctx, target, q)
		if err != nil {
			continue
		}
		// A node that is stopping or has no replica any more answers UNAVAILABLE. It must not be
		// the first one to ask next time.
		if r.GetCode() != flotillav1.Code_NOT_LEADER && r.GetCode() != flotillav1.Code_UNAVAILABLE {
			p.remember(group, target)
			return r
		}
		last = r
		if leader := raft.NodeID(r.GetLeaderNode()); leader != 0 && !slices.Contains(candidates[:i+1], leader) {
			candidates = slices.Insert(candidates, i+1, leader)
		}
	}
	p.remember(group, 0)
	return last
}

func (p *puller) askOne(ctx context.Context, target raft.NodeID, q *flotillav1.PullRequest) (*flotillav1.PullResponse, error) {
	n := p.node
	if id, _ := n.ctrl.Identity(); id.Node == target {
		return n.kv.Pull(ctx, q)
	}
	addr := n.view.Address(target)
	if addr == "" {
		return nil, errUnknownNode
	}
	conn, err := n.conns.get(addr)
	if err != nil {
		return nil, err
	}
	return flotillav1.NewMigrationClient(conn).Pull(ctx, q)
}

// likelyLeaders returns the nodes that may lead a group, the most likely one first.
func (p *puller) likelyLeaders(group raft.GroupID) []raft.NodeID {
	n := p.node
	var knownLeader raft.Member
	if host := n.host.Load(); host != nil {
		knownLeader, _, _ = host.Leader(group)
	}
	var g shardmap.Group
	if m := n.ctrl.Maps().Current(); m != nil {
		g, _ = m.Group(group)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return g.LikelyLeaders(knownLeader.Node, p.leaders[group])
}

func (p *puller) remember(group raft.GroupID, leader raft.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if leader == 0 {
		delete(p.leaders, group)
		return
	}
	p.leaders[group] = leader
}
