package multiraft

import (
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// SnapshotProgress says how far the snapshot for a replica is. The log's lag does not, because it falls
// only when the whole snapshot is installed.
type SnapshotProgress struct {
	For raft.ReplicaKey
	// Received is how many bytes have arrived, if the replica is here. It starts at 0 with each attempt.
	Received int64
	// Queued means that the replica is a learner on another node, and that its snapshot waits here for
	// other snapshots to end, or for a comparison of the replicas.
	Queued bool
}

// Snapshots lists the snapshots that arrive here, and those for learners that wait here for their turn.
// It does not wait for the workers.
func (h *Host) Snapshots() []SnapshotProgress {
	return append(h.arrivals.list(), h.sends.queued()...)
}

// arrivals counts the bytes of the snapshots that are being received.
type arrivals struct {
	mu    sync.Mutex // guards bytes
	bytes map[raft.ReplicaKey]int64
}

// count returns next, with its chunks counted until end is called. A replica receives one snapshot at a time.
func (a *arrivals) count(key raft.ReplicaKey, next func() ([]byte, error)) func() ([]byte, error) {
	return func() ([]byte, error) {
		chunk, err := next()
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.bytes == nil {
			a.bytes = make(map[raft.ReplicaKey]int64)
		}
		a.bytes[key] += int64(len(chunk))
		return chunk, err
	}
}

func (a *arrivals) end(key raft.ReplicaKey) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.bytes, key)
}

func (a *arrivals) list() (all []SnapshotProgress) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for key, bytes := range a.bytes {
		all = append(all, SnapshotProgress{For: key, Received: bytes})
	}
	return all
}

// queued lists the sends to learners that wait only because this node or the receiver has enough to do.
// Voters are left out, because after a long absence thousands of them may wait.
func (s *sends) queued() (all []SnapshotProgress) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range slices.Concat(s.waiting, s.comparing) {
		voters := w.r.voters.Load()
		if isVoter := voters != nil && slices.Contains(*voters, w.to.Node); !isVoter && !w.failed && s.h.alive(w.to.Node) {
			all = append(all, SnapshotProgress{For: raft.ReplicaKey{Group: w.r.key.Group, Replica: w.to.Replica}, Queued: true})
		}
	}
	return all
}

// noteComparing lets a send count as queued until end is called. Otherwise the learner of a large group would look stalled.
func (s *sends) noteComparing(next send) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.comparing = append(s.comparing, next)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.comparing = slices.DeleteFunc(s.comparing, func(other send) bool { return other.r == next.r && other.to == next.to })
	}
}
