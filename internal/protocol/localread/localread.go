// Package localread holds the rules for local reads, which the client's router follows, and so does the shortcut by which
// the Redis port bypasses that router. A local read is a linearizable read that a nearby replica answers. The replica asks
// the leader for its commit index, once for all reads that wait, so keys and values do not travel to the leader and back.
//
// The package has no clock and no lock, so pure code can use it.
package localread

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
)

const (
	// Timeout limits a local read at a busy or distant replica. It is long, because every read that it ends is done
	// twice, which hurts under overload.
	Timeout = time.Second
	// ShortTimeout limits any other local read. It covers a round trip between continents.
	ShortTimeout = 300 * time.Millisecond

	// PauseMin and PauseMax bound the pause of a Replica.
	PauseMin = 100 * time.Millisecond
	PauseMax = 5 * time.Second

	// Above PipelinesMax pipelines in flight, it is cheaper to let the router merge their reads into shared requests. The
	// Replica then declines the next MergedReads reads, which bridges the gaps as merged requests end together.
	PipelinesMax = 32
	MergedReads  = 8 * PipelinesMax
)

// Read describes one attempt to read.
type Read struct {
	IsSmall       bool  // the read fits a frame
	IsAmongMany   bool  // many reads of the group are in flight
	IsBehindWrite bool  // a write to the group is in flight, which the replica would have to apply first
	IsLeaderFar   bool  // the reader's zone has a replica, but not the leader
	Pipelines     int32 // the group's frames in flight with several reads; only the shortcut counts them
	isProbe       bool
}

// StaysOnNode reports whether the replica on the reader's node should answer. Even a single read gains: in a group of
// three, it needs two messages instead of six. But a large one is better done by the leader, where it has more time.
func (r Read) StaysOnNode() bool {
	savesCPU := (r.IsSmall || r.IsAmongMany) && !r.IsBehindWrite
	return r.IsLeaderFar || savesCPU
}

// TimeLimit returns how long the replica may take. The leader gets at least half of the time that is left.
func (r Read) TimeLimit(left time.Duration) time.Duration {
	if r.IsSmall && !r.IsAmongMany && !r.IsLeaderFar {
		return min(ShortTimeout, left/2)
	}
	return min(Timeout, left/2)
}

// Replica limits the harm that a lagging replica can do. After a failure, the replica gets no local reads for a pause,
// and then one, as a probe. If that fails too, the pause doubles. The zero value is a replica that works.
type Replica struct {
	failures    int       // the first failure and the failed probes since
	toMerge     int       // how many more reads are left to the router
	pausedUntil time.Time // no read is admitted before this time
}

// Admit reports whether the replica may get a read. Other reads stay away during a probe.
func (r *Replica) Admit(now time.Time, read *Read) bool {
	r.toMerge = max(r.toMerge-1, 0)
	if read.Pipelines > PipelinesMax {
		r.toMerge = MergedReads
	}
	if r.toMerge > 0 || now.Before(r.pausedUntil) {
		return false
	}
	if read.isProbe = r.failures > 0; read.isProbe {
		r.pausedUntil = now.Add(Timeout)
	}
	return true
}

// Record takes the outcome of a read that was admitted. A refusal is no failure if any follower would have refused.
func (r *Replica) Record(now time.Time, read Read, code flotillav1.Code, isLeaderOnly bool) {
	works := code == flotillav1.Code_OK || code == flotillav1.Code_MOVED || code == flotillav1.Code_INVALID || isLeaderOnly
	switch {
	case r.failures > 0 && !read.isProbe:
		// The read was sent before the replica failed.
	case !works:
		r.pausedUntil = now.Add(backoff.Backoff{First: PauseMin, Max: PauseMax}.Delay(r.failures))
		r.failures++
	case read.isProbe:
		*r = Replica{}
	}
}
