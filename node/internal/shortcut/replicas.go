package shortcut

import (
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/localread"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Node is what the shortcut needs of its node. No function may block.
type Node struct {
	// ID returns the node's ID, or 0 while its replicas cannot serve.
	ID func() raft.NodeID
	// Map returns the newest shard map, or nil if there is none yet.
	Map func() *shardmap.Map
	// Submit gives requests to the node's replicas; see shardkv.Server.SubmitLocal.
	Submit func(requests []*flotillav1.Request, done func(*flotillav1.Response))
	// ShareMoment tells the node's clients of a reading of the groups' clocks, and returns the latest one that they know.
	ShareMoment func(moment int64) int64
}

// Replicas knows which groups have a replica on this node, and which of those are paused. All lanes of a node share it.
type Replicas struct {
	node  Node
	table atomic.Pointer[table]
}

// New returns the Replicas of a node.
func New(node Node) *Replicas { return &Replicas{node: node} }

// table lists the node's voting replicas according to one shard map. It is immutable.
type table struct {
	shardMap *shardmap.Map
	byGroup  map[raft.GroupID]*replica
}

// find returns the replica that can answer a frame, or nil if there is none or the frame writes. shard is that of the
// frame's first command.
func (r *Replicas) find(commands []byte) (_ *replica, shard shardmap.ShardID) {
	for _, first := range frame.Commands(commands) {
		if first.Kind&frame.Writes != 0 {
			break
		}
		m, self := r.node.Map(), r.node.ID()
		if m == nil || self == 0 || m.Level < protocol.Level4 || int(first.Shard) >= len(m.Shards) {
			break
		}
		return r.tableFor(m, self).byGroup[m.Shards[first.Shard].Group], shardmap.ShardID(first.Shard)
	}
	return nil, 0
}

// tableFor returns the table of a shard map. Replicas keep their pauses from one table to the next.
func (r *Replicas) tableFor(m *shardmap.Map, self raft.NodeID) *table {
	previous := r.table.Load()
	if previous != nil && previous.shardMap == m {
		return previous
	}
	t := &table{shardMap: m, byGroup: make(map[raft.GroupID]*replica)}
	for _, g := range m.Groups {
		for _, member := range g.Members {
			switch {
			case member.Node != self || member.Learner || member.Gone:
			case previous != nil && previous.byGroup[g.ID] != nil:
				t.byGroup[g.ID] = previous.byGroup[g.ID]
			default:
				t.byGroup[g.ID] = &replica{group: g.ID}
			}
		}
	}
	r.table.CompareAndSwap(previous, t)
	return t
}

// replica is the node's replica of one group.
type replica struct {
	group raft.GroupID

	// mu guards the pause's fields, and changes of the pointer.
	mu sync.Mutex
	// pause is nil while the replica answers.
	pause atomic.Pointer[localread.Pause]
}

// admit reports whether the replica may get a read, and whether that read is its trial.
func (r *replica) admit(now time.Time) (ok, isTrial bool) {
	pause := r.pause.Load()
	if pause == nil {
		return true, false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	isTrial = pause.BeginTrial(now)
	return isTrial, isTrial
}

// passTrial ends the replica's pause.
func (r *replica) passTrial() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pause.Store(nil)
}

// fail begins the replica's pause, or doubles it after a trial.
func (r *replica) fail(now time.Time, wasTrial bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch pause := r.pause.Load(); {
	case pause == nil:
		r.pause.Store(localread.BeginPause(now))
	case wasTrial:
		pause.FailTrial(now)
	}
}
