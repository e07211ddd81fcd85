package multiraft

import (
	"maps"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// SnapshotProgress reports the progress of a snapshot for a replica. The replica's log lag does not show this progress,
// because the lag shrinks only once the whole snapshot is installed.
type SnapshotProgress struct {
	// For is the replica that receives the snapshot.
	For raft.ReplicaKey
	// Received is the number of bytes received so far, if the replica is on this node. Each attempt starts at 0.
	Received int64
	// Written estimates the disk space that these bytes take.
	Written int64
	// Queued is true if this node is waiting to send the snapshot to a learner, until other snapshots or a comparison
	// of the replicas have finished.
	Queued bool
}

// Snapshots lists the snapshots that this node is receiving, and those that it has queued for learners. It does not
// wait for the workers.
func (h *Host) Snapshots() []SnapshotProgress {
	return append(h.arrivals.list(), h.snapshotSender.queued()...)
}

// arrivals counts the bytes of the snapshots that are being received.
type arrivals struct {
	// mu guards progress.
	mu       sync.Mutex
	progress map[raft.ReplicaKey]SnapshotProgress
}

// count wraps the function nextChunk so that it counts the bytes of each chunk. The count is kept until the method end
// is called. A replica receives one snapshot at a time.
func (a *arrivals) count(key raft.ReplicaKey, install *statestore.Install, nextChunk func() ([]byte, error)) func() ([]byte, error) {
	progress := SnapshotProgress{For: key}
	return func() ([]byte, error) {
		chunk, err := nextChunk()
		progress.Received += int64(len(chunk))
		progress.Written = install.WrittenBytes()
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.progress == nil {
			a.progress = make(map[raft.ReplicaKey]SnapshotProgress)
		}
		a.progress[key] = progress
		return chunk, err
	}
}

func (a *arrivals) end(key raft.ReplicaKey) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.progress, key)
}

func (a *arrivals) list() []SnapshotProgress {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.progress))
}

// queued lists the snapshots for learners that are waiting only because this node or the receiver is busy. It omits
// voters, because thousands of them may be waiting after a long outage.
func (s *snapshotSender) queued() (result []SnapshotProgress) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, request := range slices.Concat(s.waiting, s.comparing) {
		if !request.isForVoter() && !request.failed && s.h.alive(request.to.Node) {
			result = append(result, SnapshotProgress{For: raft.ReplicaKey{Group: request.r.key.Group, Replica: request.to.Replica}, Queued: true})
		}
	}
	return result
}

// noteComparing reports a snapshot as queued while the replicas are compared, until the returned function is called.
// Otherwise the learner of a large group would look stalled.
func (s *snapshotSender) noteComparing(request sendRequest) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.comparing = append(s.comparing, request)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.comparing = slices.DeleteFunc(s.comparing, func(other sendRequest) bool { return other.r == request.r && other.to == request.to })
	}
}
