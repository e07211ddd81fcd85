package shardkv

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

// group is a replica on this node.
type group struct {
	id      raft.GroupID
	server  *Server
	machine *stateMachine
	replica *statestore.Replica
	reads   reads.Replica
	// marksEndedAt is the last machine.TxnChanges.MarksEndedAt.
	marksEndedAt atomic.Uint64
	// committingTime is true while an entry that only advances the time is being committed.
	committingTime atomic.Bool
	// raisingLevel is true while the group's feature level is being raised.
	raisingLevel    atomic.Bool
	expiredSessions expiredSessions
	compactor       sessionCompactor
	largeWrites     admit.WriteWindow
	shardCounts     shardCounts
	keyCount        keyCount
	meter           meter
	size            measuredSize
	broken          brokenValues
	publisher       publisher
	// leaving holds the shardmap.ShardID of each shard whose HandOff is being committed.
	leaving sync.Map
	// leaderTerm records the current term, and when this node ran its first batch in it; see firstBatchTime.
	leaderTerm atomic.Pointer[leaderTerm]

	// mu guards leader. It is never held while proposing, sending or responding.
	mu     sync.Mutex
	leader *leader.Group
	// isBusy is true if the leader had waiting requests or open transactions after its last step. throttlesShard
	// is true if it was slowing down the requests for a moving shard. Both can be read without mu.
	isBusy, throttlesShard atomic.Bool
}

// host returns the server's host, which must have been attached.
func (g *group) host() Host { return g.server.host.Load() }

// leadership returns the group's term, and whether this node leads it.
func (g *group) leadership() (raft.Term, bool) {
	member, term, ok := g.host().Leader(g.id)
	return term, ok && member.Node != 0 && member.Node == g.server.options.Self()
}

func (g *group) leads() bool {
	_, leads := g.leadership()
	return leads
}

// group returns this node's replica of a group, or nil if there is none. It also returns nil for a halted replica, so
// that nothing is served from its state. For example, a replica that halted because its state machine could not be
// restored might report an unverified import as done.
func (s *Server) group(id raft.GroupID) *group {
	g, ok := s.groups.Load(id)
	if !ok || g.(*group).machine.halted() {
		return nil
	}
	return g.(*group)
}

// now returns the server's current time. A manual server gets it from the caller of
// RunOnce.
func (s *Server) now() time.Time {
	if s.options.Manual {
		return s.wheelTime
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

// Born reports whether this node's replica of the group knows its shards, or did so before
// it halted.
func (s *Server) Born(id raft.GroupID) bool {
	g, ok := s.groups.Load(id)
	return ok && g.(*group).machine.Born()
}

// BackedUp returns when the last complete backup of a group was made, in Unix milliseconds. It is 0 if there is none,
// or if the group is not on this node.
func (s *Server) BackedUp(id raft.GroupID) int64 {
	if g := s.group(id); g != nil {
		return g.machine.lastBackupAt.Load()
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

// nextOwner returns the group that a shard was handed to, or is about to be handed to. It
// returns 0 if the shard stays.
func (g *group) nextOwner(shard shardmap.ShardID) raft.GroupID {
	export, exporting := g.machine.currentMoves().FindExport(shard)
	if exporting && (export.Record.State == machine.ShardHandedOff || g.isLeaving(shard)) {
		return export.Record.Peer
	}
	return 0
}

// isLeaving reports whether a shard's HandOff is being committed.
func (g *group) isLeaving(shard shardmap.ShardID) bool {
	_, leaving := g.leaving.Load(shard)
	return leaving
}

// A client sends the latest moment (hybrid logical time) that it has seen. That may legitimately be far in the
// future, if the cluster's clocks were once ahead, and backups are consistent only if groups accept it. So
// clientMomentMax is huge, and only guards against faulty clients. Each backup and each view can raise the moment by one
// beyond it.
const (
	clientMomentMax = math.MaxInt64 / 4
	cutMax          = math.MaxInt64 / 2
)

// plausibleMomentMax returns the highest moment that backups and views can have reached. With a fixed limit, a faulty
// client that has reached it would keep all later views from opening.
func plausibleMomentMax(now time.Time) int64 {
	const cutsPerMillisecond = 1024
	return clientMomentMax + now.UnixMilli()*cutsPerMillisecond
}

// clampMoment limits a client's moment to clientMomentMax, unless the client may have seen it in another group.
func (g *group) clampMoment(moment int64) int64 {
	if moment <= clientMomentMax || moment <= plausibleMomentMax(g.server.now()) {
		return moment
	}
	return min(moment, max(clientMomentMax, g.machine.moment.Load()+1))
}

// raiseMoment makes the group's next entries get at least the given moment, which a client got from another group. It is
// called before the client's write is proposed. So a backup that includes the write also includes everything that the
// client had seen.
func (g *group) raiseMoment(moment int64) { storeMax(&g.machine.requiredMoment, moment) }

// recordMoment keeps the latest moment that clients and other groups have sent to this server.
func (s *Server) recordMoment(moment int64) { storeMax(&s.latestMoment, moment) }

func storeMax(highest *atomic.Int64, value int64) {
	for old := highest.Load(); value > old && !highest.CompareAndSwap(old, value); {
		old = highest.Load()
	}
}

// withMoments wraps the node's client. It adds the latest known moment to requests, and
// records the moments of responses. A Redis command may use keys of several groups, and its
// client then depends on the responses of all of them.
func (s *Server) withMoments(send batches.SendFunc) batches.SendFunc {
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

// clusterLevel returns the highest feature level that groups may have.
func (s *Server) clusterLevel() uint32 {
	if s.options.Level == nil {
		return protocol.Serving
	}
	return min(s.options.Level(), protocol.Highest)
}
