package multiraft

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Log is the node's durable log. *logstore.Store implements it.
type Log interface {
	LogRecords
	LogEntries
}

// LogRecords are the log store's records of replicas. The methods return when the change is
// durable.
type LogRecords interface {
	Create(id raft.ReplicaKey, first raft.Membership) error
	Remove(id raft.ReplicaKey) error
	Replicas() []logstore.Record
	MarkSuspect() error
	ClearSuspect(id raft.ReplicaKey) error
}

// LogEntries are the logs of the replicas.
type LogEntries interface {
	Load(id raft.ReplicaKey) (logstore.State, error)
	Reader(id raft.ReplicaKey) raft.LogReader
	Append(writes []logstore.Write, done func(error))
	Compact(id raft.ReplicaKey, through raft.Index)
	Sizes() map[raft.ReplicaKey]int64
}

// States is the node's state store. *statestore.Store implements it, both on Pebble and as a model
// for tests.
type States interface {
	Replica(id raft.ReplicaKey) *statestore.Replica
	EachApplied(visit func(raft.ReplicaKey, raft.Index)) error
	EachDurable(visit func(raft.ReplicaKey, raft.Index)) error
	AsyncFlush() error
}

// Transport carries messages and snapshots to other nodes, and knows which nodes are alive. The
// Host is its handler. *transport.Transport implements it.
type Transport interface {
	Send(to raft.NodeID, ms []raft.Message)
	SendSnapshot(ctx context.Context, to raft.NodeID, h transport.SnapshotHeader, next func() ([]byte, error)) error
	Alive(raft.NodeID) bool
	Leaving(raft.NodeID) bool                  // the node has told that it is about to stop
	Clock(raft.NodeID) (unixMs int64, ok bool) // of a peer; ok: the peer is alive
	Clocks() []int64                           // of this node and of the peers that are alive, unix ms
}

// Host runs the replicas of this node.
type Host struct {
	opts     Options
	log      *slog.Logger
	workers  []*worker
	appliers *appliers
	sends    *sends
	patches  *patches
	views    views
	arrivals arrivals
	partners partners
	trimmer  *trimmer
	progress *progress
	logPulse logPulse
	scratch  applyScratch // for RunOnce

	replicas  sync.Map     // raft.GroupID -> *replica
	lifecycle lifecycle    // which replicas may start, and whether the host runs
	rand      lockedRand   // shared by all goroutines
	cut       atomic.Bool  // the log has lost entries: the host sends nothing any more
	inFlight  atomic.Int64 // admitted bytes of all groups
	reads     atomic.Int64 // reads that are not answered yet
	slowUntil atomic.Int64 // other nodes should lead until then, unix ns; see slowDisk
	stats     counters
}

// lockedRand is a random source that is safe for concurrent use.
type lockedRand struct {
	mu   sync.Mutex // guards rand
	rand *rand.Rand
}

func (r *lockedRand) intN(n int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rand.IntN(n)
}

// duration returns a random duration below max.
func (r *lockedRand) duration(below time.Duration) time.Duration {
	return time.Duration(r.intN(int(max(below, 1))))
}

// now is the host's clock.
func (h *Host) now() time.Time { return h.opts.Clock() }

func (h *Host) find(g raft.GroupID) (*replica, bool) {
	r, ok := h.replicas.Load(g)
	if !ok {
		return nil, false
	}
	return r.(*replica), true
}

func (h *Host) workerOf(g raft.GroupID) *worker { return h.workers[uint64(g)%uint64(len(h.workers))] }

// alive reports whether a node is alive. This one always is.
func (h *Host) alive(node raft.NodeID) bool {
	return node == h.opts.Self || h.opts.Transport.Alive(node)
}
