package shardkv

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// group is a replica on this node.
type group struct {
	id             raft.GroupID
	server         *Server
	machine        *Machine
	replica        *statestore.Replica
	committingTime atomic.Bool // an entry that only advances the time is being committed
	raisingLevel   atomic.Bool // the group's feature level is being raised
	over           overSessions
	folds          folds
	largeWrites    admit.Window
	counts         counts
	keyCount       keyCount
	meter          meter
	size           measuredSize
	leaving        sync.Map                   // shardmap.ShardID; those whose HandOff is being decided
	leaderTerm     atomic.Pointer[leaderTerm] // see leadsSince

	mu          sync.Mutex // guards leader; never held while something is proposed, sent or answered
	leader      *leader.Group
	busy, slows atomic.Bool // what leader said after its last step

	raising  sync.Mutex   // held while a moment is proposed; see raiseMoment
	proposed atomic.Int64 // the latest one, 0 if that failed
}

// host is that of the server, which must have been attached.
func (g *group) host() Host { return *g.server.host.Load() }

// leadership returns the group's term, and whether this node leads it.
func (g *group) leadership() (raft.Term, bool) {
	member, term, ok := g.host().Leader(g.id)
	return term, ok && member.Node != 0 && member.Node == g.server.options.Self()
}

func (g *group) leads() bool {
	_, leads := g.leadership()
	return leads
}

// group returns the replica of a group, or nil. It hides one that has halted, so that nothing is answered from its
// state. If its state machine could not be restored, it might even report an unverified import as done.
func (s *Server) group(id raft.GroupID) *group {
	g, ok := s.groups.Load(id)
	if !ok || g.(*group).machine.halted() {
		return nil
	}
	return g.(*group)
}

// now is the time for everything that waits for a time. A server without goroutines gets it from the
// caller of RunOnce.
func (s *Server) now() time.Time {
	if s.options.Manual {
		return s.turned
	}
	return time.Now()
}

func (s *Server) sortedGroups() []*group {
	var all []*group
	s.groups.Range(func(_, v any) bool {
		all = append(all, v.(*group))
		return true
	})
	slices.SortFunc(all, func(a, b *group) int { return cmp.Compare(a.id, b.id) })
	return all
}

// Born reports whether the group's replica here knows its shards, or did so before it halted.
func (s *Server) Born(id raft.GroupID) bool {
	g, ok := s.groups.Load(id)
	return ok && g.(*group).machine.Born()
}

// BackedUp returns when the last complete backup of a group was made, in unix ms. It is 0 if there is none, or the group is not on this
// node.
func (s *Server) BackedUp(id raft.GroupID) int64 {
	if g := s.group(id); g != nil {
		return g.machine.backedUp.Load()
	}
	return 0
}

// GroupLevel returns the feature level of a group, as this node's replica has applied it. It is 0
// if the node has no replica of the group that is ready.
func (s *Server) GroupLevel(id raft.GroupID) uint32 {
	if g, ok := s.groups.Load(id); ok {
		return g.(*group).machine.level.Load()
	}
	return 0
}

// goesTo is the group that a shard was handed to, or is about to be handed to. It is 0 if the
// shard stays.
func (g *group) goesTo(shard shardmap.ShardID) raft.GroupID {
	x, exporting := g.machine.movesNow().Exporting(shard)
	if exporting && (x.Record.State == machine.ShardHandedOff || g.isLeaving(shard)) {
		return x.Record.Peer
	}
	return 0
}

// isLeaving reports whether a shard's HandOff is being decided.
func (g *group) isLeaving(shard shardmap.ShardID) bool {
	_, leaving := g.leaving.Load(shard)
	return leaving
}

// Moments of clients may be far in the future, because the clocks were ahead before, and backups rely on them. So there is
// only a limit to what a faulty client can send. Cuts of backups can go beyond it, one millisecond after the other.
const (
	clientMomentMax = math.MaxInt64 / 4
	cutMax          = math.MaxInt64 / 2
)

// credible is how much of a client's moment the group believes. If it has passed clientMomentMax itself, that is its next moment: a
// cut takes all groups one further.
func (g *group) credible(moment int64) int64 {
	return min(moment, max(clientMomentMax, g.machine.moment.Load()+1))
}

// raiseMoment raises the group's moment to one that a client got from another group, before the client's write follows in
// the log. So no backup has the write without what the client knew. There is something to do only if the clocks of two
// groups differ.
func (g *group) raiseMoment(moment int64) {
	host := g.host()
	if moment <= g.machine.moment.Load() || moment <= host.GroupClock(g.id) || g.machine.level.Load() < protocol.Level2 {
		return
	}
	g.raising.Lock() // so that whoever finds the moment proposed comes later in the log
	defer g.raising.Unlock()
	if moment <= g.proposed.Load() {
		return
	}
	g.proposed.Store(moment)
	host.ProposeUrgent(g.id, machine.EncodeCommand(machine.TimeOnly{Moment: moment}), func(r multiraft.Result) {
		if r.Err != nil {
			g.proposed.Store(0)
		}
	})
}

// recordMoment keeps the latest moment that clients and other groups have sent to this server.
func (s *Server) recordMoment(moment int64) {
	for latest := s.latestMoment.Load(); moment > latest && !s.latestMoment.CompareAndSwap(latest, moment); {
		latest = s.latestMoment.Load()
	}
}

// withMoments adds the latest moment that is known here to the requests of the node's client, and records those in the
// answers. Redis commands may use keys of several groups, and their clients then know what all of these have answered.
func (s *Server) withMoments(send batches.Send) batches.Send {
	if send == nil {
		return nil
	}
	return func(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
		q.Moment = max(q.Moment, s.latestMoment.Load())
		send(q, func(r *flotillav1.Response, err error) {
			s.recordMoment(r.GetMoment())
			done(r, err)
		})
	}
}

// clusterLevel is the highest feature level that groups may have.
func (s *Server) clusterLevel() uint32 {
	if s.options.Level == nil {
		return protocol.Lowest
	}
	return min(s.options.Level(), protocol.Highest)
}
