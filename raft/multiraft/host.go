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

// LogRecords is the part of the log store that records which replicas exist on this node. The methods that make a
// change return when it is durable.
type LogRecords interface {
	Create(id raft.ReplicaKey, first raft.Membership) error
	Remove(id raft.ReplicaKey) error
	Replicas() []logstore.Record
	MarkSuspect() error
	ClearSuspect(id raft.ReplicaKey) error
}

// LogEntries is the part of the log store that reads and writes the replicas' entries.
type LogEntries interface {
	Load(id raft.ReplicaKey) (logstore.State, error)
	Reader(id raft.ReplicaKey) raft.LogReader
	Append(writes []logstore.Write, done func(error))
	Compact(id raft.ReplicaKey, through raft.Index)
	CompactKeeping(id raft.ReplicaKey, through raft.Index, m raft.Membership)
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
	// Leaving reports whether the node has announced that it is about to stop.
	Leaving(raft.NodeID) bool
	// Clock returns a peer's wall clock. ok is false if the peer is not alive.
	Clock(raft.NodeID) (unixMs int64, ok bool)
	// Clocks returns the wall clocks of this node and its live peers, in Unix milliseconds.
	Clocks() []int64
}

// Host runs the replicas of this node.
type Host struct {
	nodeView
	opts           Options
	log            *slog.Logger
	workers        []*worker
	appliers       *appliers
	snapshotSender *snapshotSender
	patches        *patches
	views          views
	// arrivals counts the bytes of incoming snapshots.
	arrivals    arrivals
	partners    partners
	trimmer     *trimmer
	watchdog    *watchdog
	logActivity logActivity
	// scratch holds the apply buffers of RunOnce.
	scratch applyScratch

	// replicas maps a raft.GroupID to its *replica.
	replicas  sync.Map
	lifecycle lifecycle
	rand      lockedRand
	// muted is set when a log turns out to have lost entries, or to have diverged. The host then sends no more messages.
	muted atomic.Bool
	// inFlight is the size of the admitted, unanswered proposals of all groups.
	inFlight atomic.Int64
	// reads counts the unanswered reads.
	reads atomic.Int64
	// slowUntil is the time, in Unix nanoseconds, until which other nodes should lead because this node's disk is slow.
	slowUntil atomic.Int64
	stats     counters
}

// lockedRand is a random source that is safe for concurrent use.
type lockedRand struct {
	// mu guards rand.
	mu   sync.Mutex
	rand *rand.Rand
}

func (r *lockedRand) intN(n int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rand.IntN(n)
}

// duration returns a random duration in [0, limit).
func (r *lockedRand) duration(limit time.Duration) time.Duration {
	return time.Duration(r.intN(int(max(limit, 1))))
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

// alive reports whether a node is alive. The local node always is.
func (h *Host) alive(node raft.NodeID) bool {
	return node == h.opts.Self || h.opts.Transport.Alive(node)
}
