package leaders

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Table merges what several nodes, its sources, announce about group leaders and moved shards, for routing. The highest term
// wins, and within it a denial (the leader has lost its majority). It is safe for concurrent use. The zero value is empty.
type Table struct {
	changed wakeup.Broadcast

	// mu guards the fields below.
	mu sync.Mutex
	// claims has at most one element for each source, with the highest term first. It has no empty lists.
	claims map[raft.GroupID][]claim
	owners map[shardmap.ShardID]ShardOwner
	// state is nil after a change, until the next call of State.
	state *State
}

// claim is a leader that one source has announced.
type claim struct {
	source raft.NodeID
	leader Leader
}

// Changed returns a channel that is closed when the result of State changes. Call it before State.
func (t *Table) Changed() <-chan struct{} { return t.changed.Wait() }

// State returns the announcements that count.
func (t *Table) State() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state == nil {
		s := new(State)
		for group := range t.claims {
			s.Leaders = append(s.Leaders, t.best(group))
		}
		slices.SortFunc(s.Leaders, func(a, b Leader) int { return cmp.Compare(a.Group, b.Group) })
		s.Owners = slices.SortedFunc(maps.Values(t.owners), func(a, b ShardOwner) int { return cmp.Compare(a.Shard, b.Shard) })
		t.state = s
	}
	return *t.state
}

// Apply takes a message of a source. The message may be nil.
func (t *Table) Apply(source raft.NodeID, update *flotillav1.LeadersUpdate) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.claims == nil {
		t.claims = make(map[raft.GroupID][]claim)
		t.owners = make(map[shardmap.ShardID]ShardOwner)
	}
	for _, l := range update.GetLeaders() {
		t.setClaim(claim{source, Leader{raft.GroupID(l.GetGroup()), raft.NodeID(l.GetNode()), raft.Term(l.GetTerm())}})
	}
	for _, o := range update.GetOwners() {
		assignment := shardmap.Assignment{Group: raft.GroupID(o.GetGroup()), Generation: shardmap.Generation(o.GetGeneration())}
		if shard := shardmap.ShardID(o.GetShard()); assignment.Generation > t.owners[shard].Generation {
			t.owners[shard] = ShardOwner{shard, assignment}
			t.noteChange()
		}
	}
}

// setClaim replaces the claim of a source, or removes it if the new one is a withdrawal. It also removes the claims with
// lower terms. Otherwise a frozen source would bring back an old leader as soon as the new one fails.
func (t *Table) setClaim(c claim) {
	group := c.leader.Group
	before := t.best(group)
	denial := Leader{Group: group, Term: c.leader.Term}
	endsDenial := c.leader.Node != 0 && slices.Contains(t.claims[group], claim{c.source, denial})
	claims := slices.DeleteFunc(t.claims[group], func(other claim) bool {
		isOutdated := other.leader.Term < c.leader.Term || (endsDenial && other.leader == denial)
		return other.source == c.source || isOutdated
	})
	if c.leader.Node != 0 || c.leader.isDenial() {
		claims = append(claims, c)
	}
	t.claims[group] = claims
	if len(claims) == 0 {
		delete(t.claims, group)
	}
	if t.best(group) != before {
		t.noteChange()
	}
}

func (t *Table) best(group raft.GroupID) (best Leader) {
	for i, c := range t.claims[group] {
		if i == 0 || (c.leader.isDenial() && c.leader.Term == best.Term) {
			best = c.leader
		}
	}
	return best
}

func (t *Table) noteChange() {
	t.state = nil
	t.changed.Fire()
}

// Prune forgets the owners that a shard map has caught up with.
func (t *Table) Prune(m *shardmap.Map) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for shard, o := range t.owners {
		if uint64(shard) >= uint64(len(m.Shards)) || m.Shards[shard].Generation >= o.Generation {
			delete(t.owners, shard)
			t.noteChange()
		}
	}
}

// Listen applies the messages of a source until its stream ends, and then withdraws its leaders. It returns whether a
// message has arrived, and why the stream has ended. A source must not have two streams at a time.
func (t *Table) Listen(
	ctx context.Context, source raft.NodeID, conn grpc.ClientConnInterface, request *flotillav1.WatchLeadersRequest,
) (wasServed bool, err error) {
	stream, err := flotillav1.NewLeadersClient(conn).WatchLeaders(ctx, request)
	if err != nil {
		return false, err
	}
	defer t.withdraw(source)
	for {
		update, err := stream.Recv()
		if err != nil {
			return wasServed, err
		}
		wasServed = true
		t.Apply(source, update)
	}
}

// withdraw removes the claims of a source.
func (t *Table) withdraw(source raft.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for group := range t.claims {
		t.setClaim(claim{source, Leader{Group: group}})
	}
}
