package pull

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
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

// Options connects a Puller with the rest of the node.
type Options struct {
	View *clusterview.View
	// Host returns nil before the node has an identity.
	Host func() *multiraft.Host
	// Local serves a request if the source is on this node.
	Local func(context.Context, *flotillav1.PullRequest) (*flotillav1.PullResponse, error)
	// Dial returns the connection to a node's address.
	Dial func(addr string) (grpc.ClientConnInterface, error)
	// DialPages returns another connection, for requests that may fill the link.
	DialPages func(addr string) (grpc.ClientConnInterface, error)
	// ForgetPages closes that connection.
	ForgetPages func(addr string)
	// Go runs work in a goroutine. When the node stops, it cancels the context and waits for the goroutine.
	Go func(work func(context.Context))
}

// Puller sends the requests with which a group fetches a moving shard from its old group, the source. It finds the source's
// leader, and leaves retries to its caller. The shard's data arrives in batches, called pages.
type Puller struct {
	options Options

	mu sync.Mutex // mu guards the fields below.
	// leaders holds the node that last responded as the leader of each group.
	leaders map[raft.GroupID]raft.NodeID
	// timeouts holds the timeout for the next request of each move whose last request was slow.
	timeouts map[uint64]time.Duration
	// pageCalls has the address of each call in progress on a connection for pages.
	pageCalls []string
}

// New returns a puller that knows no leaders yet.
func New(o Options) *Puller {
	return &Puller{options: o, leaders: make(map[raft.GroupID]raft.NodeID), timeouts: make(map[uint64]time.Duration)}
}

// Pull sends a request and calls done from another goroutine, with the response or with nil if no node has responded. Each
// move has at most one request in progress. Round-trip probes have no move ID, and may run beside it.
func (p *Puller) Pull(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse)) {
	p.options.Go(func(ctx context.Context) {
		timeout := p.takeTimeout(q.GetMigration())
		ctx, cancel := context.WithTimeout(ctx, timeout)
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
func (p *Puller) takeTimeout(move uint64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer delete(p.timeouts, move)
	return max(p.timeouts[move], pullTimeout)
}

// timeoutsMax limits the size of Puller.timeouts. The map needs a limit, because an entry is left
// behind if another node continues the move.
const timeoutsMax = 1024

func (p *Puller) setTimeout(move uint64, timeout time.Duration) {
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
func (p *Puller) ask(ctx context.Context, q *flotillav1.PullRequest) *flotillav1.PullResponse {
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
			p.Remember(group, target)
			return r
		}
		last = r
		if leader := raft.NodeID(r.GetLeaderNode()); leader != 0 && !slices.Contains(candidates[:i+1], leader) {
			candidates = slices.Insert(candidates, i+1, leader)
		}
	}
	p.Remember(group, 0)
	return last
}

func (p *Puller) askOne(ctx context.Context, target raft.NodeID, q *flotillav1.PullRequest) (*flotillav1.PullResponse, error) {
	if p.options.View.Self() == target {
		return p.options.Local(ctx, q)
	}
	addr := p.options.View.Address(target)
	if addr == "" {
		return nil, errUnknownNode
	}
	if mayFillLink(q) {
		return p.askForPages(ctx, addr, q)
	}
	return pullFrom(ctx, p.options.Dial, addr, q)
}

// askForPages uses the connection for pages. After a timeout it replaces that connection, which may have gone silent.
// But it interrupts no other call, because a large page on a slow link might then never arrive.
func (p *Puller) askForPages(ctx context.Context, addr string, q *flotillav1.PullRequest) (*flotillav1.PullResponse, error) {
	p.mu.Lock()
	p.pageCalls = append(p.pageCalls, addr)
	p.mu.Unlock()
	r, err := pullFrom(ctx, p.options.DialPages, addr, q)
	p.mu.Lock()
	i := slices.Index(p.pageCalls, addr)
	p.pageCalls = slices.Delete(p.pageCalls, i, i+1)
	isInUse := slices.Contains(p.pageCalls, addr)
	p.mu.Unlock()
	if status.Code(err) == codes.DeadlineExceeded && !isInUse {
		p.options.ForgetPages(addr)
	}
	return r, err
}

func pullFrom(ctx context.Context, dial func(string) (grpc.ClientConnInterface, error), addr string, q *flotillav1.PullRequest) (*flotillav1.PullResponse, error) {
	conn, err := dial(addr)
	if err != nil {
		return nil, err
	}
	return flotillav1.NewMigrationClient(conn).Pull(ctx, q)
}

// mayFillLink reports whether a request asks for the first copy, or for many changes.
func mayFillLink(q *flotillav1.PullRequest) bool {
	return q.GetWant() == flotillav1.PullRequest_WANT_SCAN || q.GetCreditBytes() > 0
}

// likelyLeaders returns the nodes that may lead a group, the most likely one first.
func (p *Puller) likelyLeaders(group raft.GroupID) []raft.NodeID {
	var knownLeader raft.Member
	if host := p.options.Host(); host != nil {
		knownLeader, _, _ = host.Leader(group)
	}
	var g shardmap.Group
	if m := p.options.View.Map(); m != nil {
		g, _ = m.Group(group)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return g.LikelyLeaders(knownLeader.Node, p.leaders[group])
}

// Remember records the node that leads a group, so that it is asked early. 0 forgets the leader.
func (p *Puller) Remember(group raft.GroupID, leader raft.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if leader == 0 {
		delete(p.leaders, group)
		return
	}
	p.leaders[group] = leader
}
