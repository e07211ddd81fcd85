package shortcut

import (
	"sync"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/localread"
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

// Replicas finds the replica on this node that can answer a frame (a batch of small reads for one group) without the
// router. It also tracks which replicas are avoided for a while after a failure. All Redis connections share it.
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

// find returns the replica that can answer a frame, or nil if there is none, or if the frame writes or is malformed.
// shard is that of the frame's first command, and count is the number of commands.
func (r *Replicas) find(commands []byte) (_ *replica, shard uint32, count int) {
	for _, first := range frame.Commands(commands) {
		if first.Kind&frame.Writes != 0 {
			break
		}
		m, self := r.node.Map(), r.node.ID()
		if m == nil || self == 0 {
			break
		}
		if _, count = frame.Check(commands, len(m.Shards)); count == 0 {
			break
		}
		return r.tableFor(m, self).byGroup[m.Shards[first.Shard].Group], first.Shard, count
	}
	return nil, 0, 0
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
	group     raft.GroupID
	pipelines atomic.Int32 // see localread.Read; includes the frames that the router has

	mu    sync.Mutex
	state localread.Replica
}
