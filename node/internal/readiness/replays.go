package readiness

import (
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// replays tracks the replicas that existed before the node started, until they are ready. A
// replica has replayed its log once it has applied as many entries as the log had at the
// first check. It must also catch up with what its group has committed meanwhile, because
// the next node may be stopped as soon as this one is ready. After that the replica stays
// ready, even if it later lags behind a busy leader.
type replays struct {
	mu sync.Mutex // mu guards the fields below.
	// replayEnd is the index up to which each replica has to replay its log, or 0 once it has.
	replayEnd map[raft.ReplicaKey]raft.Index
	// catchingUp holds the replicas that have not caught up yet. The value is true while
	// hasCaughtUp waits for a read index.
	catchingUp map[raft.ReplicaKey]bool
}

func newReplays() replays {
	return replays{replayEnd: make(map[raft.ReplicaKey]raft.Index), catchingUp: make(map[raft.ReplicaKey]bool)}
}

// addExisting records a replica that existed before the start.
func (r *replays) addExisting(key raft.ReplicaKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.catchingUp[key] = false
}

// isReady reports whether a replica has replayed its log and caught up, or was created after the start.
func (r *replays) isReady(key raft.ReplicaKey) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, isBehind := r.catchingUp[key]
	return !isBehind
}

// indexReader is the part of multiraft.Host that hasCaughtUp uses.
type indexReader interface {
	ReadIndex(raft.GroupID, multiraft.ReadOptions, func(raft.Index, error))
}

// hasCaughtUp reports whether a replica from before the start has applied all that its group had
// committed at the first check. It asks the leader in the background, and again if that fails.
func (r *replays) hasCaughtUp(host indexReader, key raft.ReplicaKey) bool {
	r.mu.Lock()
	isAsking, isBehind := r.catchingUp[key]
	if isBehind {
		r.catchingUp[key] = true
	}
	r.mu.Unlock()
	if isBehind && !isAsking {
		host.ReadIndex(key.Group, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) {
			r.mu.Lock()
			defer r.mu.Unlock()
			if err == nil {
				delete(r.catchingUp, key)
			} else {
				r.catchingUp[key] = false
			}
		})
	}
	return !isBehind
}

// hasReplayed checks whether a replica has replayed its log, and remembers it.
func (r *replays) hasReplayed(s multiraft.GroupStatus) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, isBehind := r.catchingUp[s.Key]; !isBehind {
		return true
	}
	end, seen := r.replayEnd[s.Key]
	if !seen {
		end = s.Last
	}
	if s.Applied >= min(end, s.Last) { // A leader may have replaced the end of the log with fewer entries.
		end = 0
	}
	r.replayEnd[s.Key] = end
	return end == 0
}
