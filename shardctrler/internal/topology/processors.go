package topology

import "github.com/flotilla-kv/flotilla/internal/base/cost"

// The utilization of a node or a group is the fraction of its limit that it uses. The gaps between these thresholds keep
// work from moving back and forth.
const (
	// A node or a group is near its limit from NearLimit on, and until it falls below StillNearLimit.
	NearLimit      = 0.80
	StillNearLimit = 0.75
	// Above Critical, requests queue for the processors. Leaders then leave sooner, and smaller reliefs pay.
	Critical = 0.90
)

const (
	// Core is the processor time of one core, in microseconds a second.
	Core = 1_000_000
	// groupLimit is one core, because a replica applies its log in one goroutine at a time.
	groupLimit = Core
	// coresMax limits reported figures, so that no sum overflows.
	coresMax = 1 << 16
)

// Budget is the processor time of a node or a group, in microseconds a second.
type Budget struct{ Used, Limit int64 }

// Utilization returns the fraction of the limit that is used.
func (b Budget) Utilization() float64 { return b.With(0) }

// With returns the utilization with some more processor time.
func (b Budget) With(micros int64) float64 { return float64(b.Used+micros) / float64(max(1, b.Limit)) }

// Room returns the processor time that is left up to a utilization. It may be negative.
func (b Budget) Room(utilization float64) int64 { return int64(utilization*float64(b.Limit)) - b.Used }

// Processors returns the budget of a node.
func (n ObservedNode) Processors() Budget {
	b := Budget{Limit: int64(min(n.coresForLoad(), coresMax) * Core)}
	if n.Alive {
		b.Used = int64(min(n.BusyMillicores, 1000*coresMax)) * (Core / 1000)
	}
	return b
}

// ReplicaWork is the processor time that follows a shard or a group when it moves, in microseconds a second. It omits the reads
// at followers, which follow the connections of clients.
type ReplicaWork struct {
	AtLeader int64
	// AtFollower is what the writes take at each follower.
	AtFollower int64
}

// Work returns the work that a shard's load causes.
func (l ShardLoad) Work() ReplicaWork {
	atLeader := min(l.Cost()-l.followerCost, coresMax*Core)
	writtenBytes := l.Bytes / max(1, l.Reads+l.Writes) * l.Writes
	return ReplicaWork{int64(atLeader), int64(min(atLeader, cost.Micros(l.Writes, writtenBytes, 0)))}
}

func (w *ReplicaWork) add(other ReplicaWork) {
	w.AtLeader += other.AtLeader
	w.AtFollower += other.AtFollower
}

// OfLeading returns the part that moves with the leadership.
func (w ReplicaWork) OfLeading() int64 { return w.AtLeader - w.AtFollower }

// InGroup returns the budget of a group that has this work.
func (w ReplicaWork) InGroup() Budget { return Budget{w.AtLeader, groupLimit} }
