package shardctrler

import (
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ratePeriod is the time over which the rate of copies is averaged.
const ratePeriod = time.Minute

// activityAfter is how long the count of copied bytes must stand still before the progress names the activity that
// happens instead of copying.
const activityAfter = 5 * time.Second

// abandonedKept is how long a copy that was given up is remembered, in case the planner orders it again.
const abandonedKept = 5 * time.Minute

type activity = flotillav1.CopyProgress_Activity

const noActivity = flotillav1.CopyProgress_ACTIVITY_UNSPECIFIED

// sizeErrorBytes is the tolerated error of a size estimate, however small the copy is.
const sizeErrorBytes = 4 << 20

// copyKey identifies the move of a shard to a group or, if node is set, the copy of a group to that node.
type copyKey struct {
	group raft.GroupID
	node  raft.NodeID
	shard shardmap.ShardID
}

// copySize is the size of a copy in bytes.
type copySize struct {
	// stored is the size of the data on the source's disk.
	stored int64
	// received counts the bytes received. It can exceed stored, because stored data is compressed.
	received int64
}

// copyState is the reported state of a copy that is running or expected.
type copyState struct {
	copySize
	// complete is true if the first pass over the data has ended. After that, the count of received bytes may fall
	// without a failure.
	complete bool
	// forecast is true for a copy of a replica that the planner has not ordered yet.
	forecast bool
}

// attempts is the history of one copy.
type attempts struct {
	// furthest is the most bytes that any attempt has received.
	furthest int64
	restarts int
	// abandonedAt is when the copy was given up, and advancedAt is copyMeter.advancedAt at that time. Both are zero
	// while the copy is open.
	abandonedAt, advancedAt time.Time
}

// copyMeter measures the total progress of copies. It resets when no copy is left. It does no I/O.
//
// Bytes that a copy receives again after a failure do not count as done. The first retry still resets the idle time,
// because a rolling restart can cause one. Later retries do not, so a copy that keeps failing is reported as stalled.
// While a replica is being copied, moves that catch up or compare do not reset the idle time either. They could
// otherwise hide that this copy is stuck.
type copyMeter struct {
	open    map[copyKey]copyState
	history map[copyKey]attempts
	// doneBytes is the sum of the bytes of all copies.
	doneBytes int64
	// finished is the total size of the copies that were seen running and have completed. It gives the compression
	// ratio.
	finished copySize
	// grewAt is when doneBytes last grew or a copy ended. advancedAt is when there was last any progress.
	grewAt, advancedAt time.Time
	// samples cover the last ratePeriod, oldest first.
	samples []progressSample
}

type progressSample struct {
	at   time.Time
	done int64
}

// update records the copies that are running or expected, and returns the progress. It takes ownership of the map
// open. The function arrived reports whether a copy that has ended was completed rather than abandoned.
// The argument work is the current activity of moves besides copying.
func (m *copyMeter) update(now time.Time, open map[copyKey]copyState, arrived func(copyKey) bool, work activity) *flotillav1.CopyProgress {
	before := m.doneBytes
	ended := m.closeEnded(now, open, arrived)
	if len(open) == 0 {
		*m = copyMeter{history: m.history}
		return new(flotillav1.CopyProgress)
	}
	repeating, copied := m.addReceived(now, open)
	advanced := ended || copied || m.advancedAt.IsZero()
	grew := advanced || m.doneBytes > before
	if grew {
		m.grewAt = now
	}
	if advanced || (grew || work != noActivity) && !m.isCopyingReplica() {
		m.advancedAt = now
	}
	if work == noActivity && repeating {
		work = flotillav1.CopyProgress_ACTIVITY_REPEATING
	}
	p := &flotillav1.CopyProgress{DoneBytes: uint64(m.doneBytes), BytesPerS: m.rate(now), IdleMs: now.Sub(m.advancedAt).Milliseconds()}
	if now.Sub(m.grewAt) >= activityAfter {
		p.Activity = work
	}
	expansion := m.expansion()
	for key, c := range open {
		// A copy that has outgrown its estimate is not over yet.
		p.LeftBytes += uint64(max(int64(float64(c.stored)*expansion)-c.received, c.received/20))
		if float64(c.received) > 2*float64(c.stored)*m.finished.ratio()+sizeErrorBytes {
			p.Underestimated = true
		}
		if key.node == 0 {
			p.ShardsLeft++
		} else {
			p.ReplicasLeft++
		}
	}
	return p
}

// isCopyingReplica reports whether an ordered copy of a replica is open.
func (m *copyMeter) isCopyingReplica() bool {
	for key, c := range m.open {
		if key.node != 0 && !c.forecast {
			return true
		}
	}
	return false
}

// closeEnded counts the remaining bytes of the copies that have just completed, and reports whether there were any. It
// remembers abandoned copies for abandonedKept.
func (m *copyMeter) closeEnded(now time.Time, open map[copyKey]copyState, arrived func(copyKey) bool) (ended bool) {
	maps.DeleteFunc(m.history, func(_ copyKey, a attempts) bool {
		return !a.abandonedAt.IsZero() && now.Sub(a.abandonedAt) >= abandonedKept
	})
	expansion := m.expansion()
	for key, c := range m.open {
		if _, stillOpen := open[key]; stillOpen {
			continue
		}
		a := m.history[key]
		delete(m.history, key)
		if !arrived(key) {
			if a.furthest > 0 {
				m.history[key] = attempts{furthest: a.furthest, restarts: a.restarts + 1, abandonedAt: now, advancedAt: m.advancedAt}
			}
			continue
		}
		ended = true
		m.doneBytes += max(0, int64(float64(c.stored)*expansion)-a.furthest)
		if c.received > 0 && c.stored > 0 {
			m.finished.stored += c.stored
			m.finished.received += c.received
		}
	}
	return ended
}

// addReceived counts what has arrived since the last update. It reports whether a copy is repeating a failed attempt,
// and whether a copy has got further in its first pass over the data.
func (m *copyMeter) addReceived(now time.Time, open map[copyKey]copyState) (repeating, copied bool) {
	if m.history == nil {
		m.history = make(map[copyKey]attempts)
	}
	for key, c := range open {
		a, before := m.history[key], m.open[key].received
		if a.advancedAt.After(m.advancedAt) {
			m.advancedAt = a.advancedAt // A pause between two attempts is no progress.
		}
		switch {
		case c.received == 0 || c.complete:
			// Either a report is missing, or the data has arrived and the copy is catching up.
			c.received = max(c.received, before)
			open[key] = c
		case c.received < before:
			a.restarts++
		}
		if a.restarts == 1 && c.received > before {
			m.advancedAt = now
		}
		repeating = repeating || 0 < c.received && c.received < a.furthest
		copied = copied || !c.complete && c.received > a.furthest
		m.doneBytes += max(0, c.received-a.furthest)
		m.history[key] = attempts{furthest: max(a.furthest, c.received), restarts: a.restarts}
	}
	m.open = open
	return repeating, copied
}

// expansion returns how many bytes are sent for each byte on a disk.
func (m *copyMeter) expansion() float64 {
	sum := m.finished
	for _, c := range m.open {
		if c.stored > 0 && c.received > c.stored && float64(c.received)/float64(c.stored) > m.finished.ratio() {
			sum.stored += c.stored
			sum.received += c.received
		}
	}
	return sum.ratio()
}

func (c copySize) ratio() float64 { return max(1, float64(c.received)/float64(max(1, c.stored))) }

// rate takes a sample and returns the rate in bytes per second. It returns 0 during the first second.
func (m *copyMeter) rate(now time.Time) uint64 {
	if len(m.samples) == 0 || now.Sub(m.samples[len(m.samples)-1].at) >= time.Second {
		m.samples = append(m.samples, progressSample{now, m.doneBytes})
	}
	for len(m.samples) > 1 && now.Sub(m.samples[1].at) >= ratePeriod {
		m.samples = m.samples[1:]
	}
	if len(m.samples) == 1 {
		return 0
	}
	return uint64(float64(m.doneBytes-m.samples[0].done) / now.Sub(m.samples[0].at).Seconds())
}

// copySet collects the running and expected copies of a state.
type copySet struct {
	state *topology.State
	sizes map[raft.GroupID]*flotillav1.GroupSize
	open  map[copyKey]copyState
	// behind has the voters that are damaged or have not caught up.
	behind map[copyKey]bool
	// work is the current activity of moves besides copying.
	work activity
}

// runningCopies returns the copies that have been ordered. It leaves out those of the config group, which are tiny.
func runningCopies(s *topology.State, sizes map[raft.GroupID]*flotillav1.GroupSize, reports []*flotillav1.NodeReport) copySet {
	c := copySet{state: s, sizes: sizes, open: make(map[copyKey]copyState), behind: make(map[copyKey]bool)}
	moveReports := make(map[topology.OperationID]*flotillav1.MoveReport)
	for _, r := range reports {
		for _, m := range r.Moves {
			moveReports[topology.OperationID(m.Id)] = m
			c.work = max(c.work, activityOf(m))
		}
		for _, g := range r.Groups {
			for _, m := range g.Replicas {
				if m.Damaged || m.MatchLag < 0 || m.MatchLag > topology.LearnerLagMax {
					c.behind[copyKey{group: raft.GroupID(g.Id), node: raft.NodeID(m.NodeId)}] = true
				}
			}
		}
	}
	for shard, m := range s.MovingShards() {
		c.addShard(shard, m.To, moveReports[m.ID])
	}
	snapshots := reportedCopies(reports)
	for _, g := range s.Groups {
		for _, m := range g.Members {
			if snapshot, receiving := snapshots[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}]; receiving || m.Learner {
				c.addReplica(g.ID, m.Node, copyState{copySize: copySize{received: snapshot.received}})
			}
		}
	}
	return c
}

// activityOf returns the work of a move that its bytes do not show. A report does not say how far a comparison is, and
// changes may replace values of the same size. For a large shard, both take minutes.
func activityOf(m *flotillav1.MoveReport) activity {
	switch isWaiting := m.GetWaitingFor() != ""; {
	case m.GetComparing() || m.GetPhase() == phaseVerifying && !isWaiting:
		return flotillav1.CopyProgress_ACTIVITY_COMPARING
	case (m.GetPhase() == phaseCatchingUp || m.GetPhase() == phaseHandingOff) && !isWaiting:
		return flotillav1.CopyProgress_ACTIVITY_CATCHING_UP
	}
	return noActivity
}

// addForecast adds the copies that the planner is expected to order.
func (c copySet) addForecast(f topology.Foresight) {
	moving := c.state.MovingShards()
	for _, change := range f.Shards {
		if _, running := moving[change.Shard]; !running && c.state.Shards[change.Shard].Group == change.From {
			c.addShard(change.Shard, change.To, nil)
		}
	}
	for _, change := range f.Replicas {
		for _, node := range change.After {
			key := copyKey{group: change.Group, node: node}
			if _, running := c.open[key]; !running && !change.Created && !slices.Contains(change.Before, node) && !c.hasVoter(key) {
				c.addReplica(change.Group, node, copyState{forecast: true})
			}
		}
	}
}

// addShard adds a move. report is nil if the move has not begun.
func (c copySet) addShard(shard shardmap.ShardID, to raft.GroupID, report *flotillav1.MoveReport) {
	from := c.state.Shards[shard].Group
	if from == to {
		// The shard is already at its target, and is only being verified.
		return
	}
	size := observedSize(c.sizes[from])
	stored := size.Usual
	if i := slices.IndexFunc(size.Unusual, func(u topology.ShardSize) bool { return u.Shard == shard }); i >= 0 {
		stored = size.Unusual[i].Bytes
	}
	c.open[copyKey{group: to, shard: shard}] = copyState{
		copySize: copySize{stored: int64(stored), received: max(0, report.GetBytesDone())},
		complete: report != nil && report.Phase != phaseImporting,
	}
}

func (c copySet) addReplica(group raft.GroupID, node raft.NodeID, state copyState) {
	if group != raft.ConfigGroup {
		state.stored = int64(c.sizes[group].GetBytes())
		c.open[copyKey{group: group, node: node}] = state
	}
}

// arrived reports whether the group serves the shard, or has an undamaged, caught-up voter on the node.
func (c copySet) arrived(key copyKey) bool {
	if key.node == 0 {
		return c.state.Shards[key.shard].Group == key.group
	}
	return c.hasVoter(key) && !c.behind[key]
}

func (c copySet) hasVoter(key copyKey) bool {
	g, _ := c.state.Group(key.group)
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == key.node && !m.Learner })
}
