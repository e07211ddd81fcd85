package shardctrler

import (
	"cmp"
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ratePeriod is the time over which the rate of copies is averaged.
const ratePeriod = time.Minute

// activityAfter is how long no bytes must have been copied before the progress report says what the cluster is doing
// instead, such as comparing.
const activityAfter = 5 * time.Second

// abandonedRetention is how long a copy that was given up is remembered, in case the planner orders it again.
const abandonedRetention = 5 * time.Minute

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
	// total is the exact number of bytes to receive, or 0 if it is unknown. The source of a move learns it from its digest.
	total int64
	// firstPassDone is true once all data has been copied, and only later changes remain. After that, the count of
	// received bytes may fall without a failure.
	firstPassDone bool
	// isForecast is true for a copy of a replica that the planner has not ordered yet.
	isForecast bool
}

// copyHistory is the history of one copy.
type copyHistory struct {
	// furthestBytes is the most bytes that any attempt has received.
	furthestBytes int64
	restarts      int
	// abandonedAt is when the copy was given up, and advancedAt is when there was last any progress before that. Both
	// are zero while the copy is running or expected.
	abandonedAt, advancedAt time.Time
}

// copyMeter turns the byte counts that nodes report into the overall progress that operators see: bytes done and left, rate,
// and idle time, which is the time since the last progress. A copy is the move of a shard or the creation of a replica. It
// is open while it is running or expected. The meter resets when no copy is left. It does no I/O.
//
// Bytes that a copy receives again after a failure do not count as done. The first retry still resets the idle time,
// because a rolling restart can cause one. Later retries do not, so a copy that keeps failing is reported as stalled.
// While a replica is being copied, moves that catch up or compare do not reset the idle time either. They could
// otherwise hide that this copy is stuck.
type copyMeter struct {
	openCopies map[copyKey]copyState
	history    map[copyKey]copyHistory
	// doneBytes is the number of bytes that all copies have delivered since the meter was last reset.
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
	takenAt   time.Time
	doneBytes int64
}

// update records the copies that are running or expected, and returns the progress. It takes ownership of the map
// openCopies. The function hasArrived reports whether a copy that has ended was completed rather than abandoned.
// The argument work is the current activity of moves besides copying.
func (m *copyMeter) update(now time.Time, openCopies map[copyKey]copyState, hasArrived func(copyKey) bool, work activity) *flotillav1.CopyProgress {
	doneBefore := m.doneBytes
	ended := m.closeEnded(now, openCopies, hasArrived)
	if len(openCopies) == 0 {
		*m = copyMeter{history: m.history}
		return new(flotillav1.CopyProgress)
	}
	repeating, gotFurther := m.addReceived(now, openCopies)
	advanced := ended || gotFurther || m.advancedAt.IsZero()
	grew := advanced || m.doneBytes > doneBefore
	if grew {
		m.grewAt = now
	}
	countsAsProgress := (grew || work != noActivity) && !m.isCopyingReplica()
	if advanced || countsAsProgress {
		m.advancedAt = now
	}
	if work == noActivity && repeating {
		work = flotillav1.CopyProgress_ACTIVITY_REPEATING
	}
	p := &flotillav1.CopyProgress{DoneBytes: uint64(m.doneBytes), BytesPerS: m.rate(now), IdleMs: now.Sub(m.advancedAt).Milliseconds()}
	if now.Sub(m.grewAt) >= activityAfter {
		p.Activity = work
	}
	m.addLeft(p)
	return p
}

// addLeft adds what the open copies have yet to receive.
func (m *copyMeter) addLeft(p *flotillav1.CopyProgress) {
	expansion := m.expansionRatio()
	// excess is what copies of unknown size have received beyond their estimates.
	excess := int64(0)
	// least is what is left without the guess that all copies grow as these do. Unlike that guess, it only falls.
	least := int64(0)
	for key, c := range m.openCopies {
		p.LeftBytes += uint64(max(0, c.expected(expansion)-c.received))
		estimate := c.expected(m.finished.ratio())
		least += max(0, estimate-c.received)
		if c.total == 0 && !c.firstPassDone {
			excess += max(0, c.received-estimate)
			p.Underestimated = p.Underestimated || c.received > 2*estimate+sizeErrorBytes
		}
		if key.node == 0 {
			p.ShardsLeft++
		} else {
			p.ReplicasLeft++
		}
	}
	if p.Underestimated || uint64(excess) > p.LeftBytes {
		p.Underestimated, p.LeftBytes = true, uint64(least)
	}
}

// expected returns how many bytes the copy will have received at its end, given the bytes that are sent for each stored one.
func (c copyState) expected(expansion float64) int64 {
	return cmp.Or(c.total, int64(float64(c.stored)*expansion))
}

// isCopyingReplica reports whether an ordered copy of a replica is open.
func (m *copyMeter) isCopyingReplica() bool {
	for key, c := range m.openCopies {
		if key.node != 0 && !c.isForecast {
			return true
		}
	}
	return false
}

// closeEnded counts the remaining bytes of the copies that have just completed as done, and reports whether any copy has
// completed. It remembers abandoned copies for abandonedRetention.
func (m *copyMeter) closeEnded(now time.Time, openCopies map[copyKey]copyState, hasArrived func(copyKey) bool) (ended bool) {
	maps.DeleteFunc(m.history, func(_ copyKey, a copyHistory) bool {
		return !a.abandonedAt.IsZero() && now.Sub(a.abandonedAt) >= abandonedRetention
	})
	expansion := m.expansionRatio()
	for key, c := range m.openCopies {
		if _, stillOpen := openCopies[key]; stillOpen {
			continue
		}
		a := m.history[key]
		delete(m.history, key)
		if !hasArrived(key) {
			if a.furthestBytes > 0 {
				m.history[key] = copyHistory{furthestBytes: a.furthestBytes, restarts: a.restarts + 1, abandonedAt: now, advancedAt: m.advancedAt}
			}
			continue
		}
		ended = true
		m.doneBytes += max(0, c.expected(expansion)-a.furthestBytes)
		if c.received > 0 && c.stored > 0 {
			m.finished.stored += c.stored
			m.finished.received += max(c.received, c.total)
		}
	}
	return ended
}

// addReceived counts what has arrived since the last update. repeating is true if a copy is receiving bytes again that
// a failed attempt had already received. gotFurther is true if a copy in its first pass has received more than ever
// before.
func (m *copyMeter) addReceived(now time.Time, openCopies map[copyKey]copyState) (repeating, gotFurther bool) {
	if m.history == nil {
		m.history = make(map[copyKey]copyHistory)
	}
	for key, c := range openCopies {
		a, receivedBefore := m.history[key], m.openCopies[key].received
		c.total = cmp.Or(c.total, m.openCopies[key].total)
		if a.advancedAt.After(m.advancedAt) {
			m.advancedAt = a.advancedAt // A pause between two attempts is no progress.
		}
		switch {
		case c.received == 0 || c.firstPassDone:
			// Either a report is missing, or the data has arrived and the copy is catching up.
			c.received = max(c.received, receivedBefore)
		case c.received < receivedBefore:
			a.restarts++
		}
		openCopies[key] = c
		if a.restarts == 1 && c.received > receivedBefore {
			m.advancedAt = now
		}
		if 0 < c.received && c.received < a.furthestBytes {
			repeating = true
		}
		if !c.firstPassDone && c.received > a.furthestBytes {
			gotFurther = true
		}
		m.doneBytes += max(0, c.received-a.furthestBytes)
		m.history[key] = copyHistory{furthestBytes: max(a.furthestBytes, c.received), restarts: a.restarts}
	}
	m.openCopies = openCopies
	return repeating, gotFurther
}

// expansionRatio returns how many bytes are sent for each byte on a disk.
func (m *copyMeter) expansionRatio() float64 {
	sum := m.finished
	for _, c := range m.openCopies {
		if sent := max(c.received, c.total); c.stored > 0 && float64(sent)/float64(c.stored) > m.finished.ratio() {
			sum.stored += c.stored
			sum.received += sent
		}
	}
	return sum.ratio()
}

// ratio returns the bytes received for each stored byte. It is at least 1. Small copies hardly raise it, because their
// estimates can be off by any factor.
func (c copySize) ratio() float64 {
	return max(1, float64(c.received+sizeErrorBytes)/float64(c.stored+sizeErrorBytes))
}

// rate takes a sample and returns the rate in bytes per second. It returns 0 during the first second.
func (m *copyMeter) rate(now time.Time) uint64 {
	if len(m.samples) == 0 || now.Sub(m.samples[len(m.samples)-1].takenAt) >= time.Second {
		m.samples = append(m.samples, progressSample{now, m.doneBytes})
	}
	for len(m.samples) > 1 && now.Sub(m.samples[1].takenAt) >= ratePeriod {
		m.samples = m.samples[1:]
	}
	if len(m.samples) == 1 {
		return 0
	}
	return uint64(float64(m.doneBytes-m.samples[0].doneBytes) / now.Sub(m.samples[0].takenAt).Seconds())
}

// copySet collects the running and expected copies of a state.
type copySet struct {
	state      *topology.State
	sizes      map[raft.GroupID]*flotillav1.GroupSize
	openCopies map[copyKey]copyState
	// behind has the voters that are damaged or have not caught up.
	behind map[copyKey]bool
	// work is the current activity of moves besides copying.
	work activity
	// verifying counts the shards that are at their targets, and are only being verified. They are not open copies.
	verifying uint64
}

// runningCopies returns the copies that have been ordered. It leaves out those of the config group, which are tiny.
func runningCopies(s *topology.State, sizes map[raft.GroupID]*flotillav1.GroupSize, reports []*flotillav1.NodeReport) copySet {
	c := copySet{state: s, sizes: sizes, openCopies: make(map[copyKey]copyState), behind: make(map[copyKey]bool)}
	moveReports := make(map[topology.OperationID]*flotillav1.MoveReport)
	for _, r := range reports {
		for _, m := range r.Moves {
			moveReports[topology.OperationID(m.Id)] = m
			c.work = max(c.work, activityOf(m))
		}
		for _, g := range r.Groups {
			for _, m := range g.Replicas {
				if m.Damaged || m.MatchLag < 0 || m.MatchLag > planner.LearnerLagMax {
					c.behind[copyKey{group: raft.GroupID(g.Id), node: raft.NodeID(m.NodeId)}] = true
				}
			}
		}
	}
	for shard, m := range s.MovingShards() {
		if s.Shards[shard].Group == m.To {
			c.verifying++
		} else {
			c.addShard(shard, m.To, moveReports[m.ID])
		}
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

// activityOf returns what a move is doing if its count of bytes shows no progress. A comparison has no such count.
// While the target catches up, changes may replace values of the same size, so the count may not grow. For a large
// shard, each of these phases takes minutes.
func activityOf(m *flotillav1.MoveReport) activity {
	switch isWaiting := m.GetWaitingFor() != ""; {
	case m.GetComparing(), m.GetPhase() == phaseVerifying && !isWaiting:
		return flotillav1.CopyProgress_ACTIVITY_COMPARING
	case (m.GetPhase() == phaseCatchingUp || m.GetPhase() == phaseHandingOff) && !isWaiting:
		return flotillav1.CopyProgress_ACTIVITY_CATCHING_UP
	}
	return noActivity
}

// addForecast adds the copies that the planner is expected to order.
func (c copySet) addForecast(f planner.Forecast) {
	moving := c.state.MovingShards()
	for _, change := range f.Shards {
		if _, running := moving[change.Shard]; !running && c.state.Shards[change.Shard].Group == change.From {
			c.addShard(change.Shard, change.To, nil)
		}
	}
	for _, change := range f.Replicas {
		for _, node := range change.After {
			key := copyKey{group: change.Group, node: node}
			if _, running := c.openCopies[key]; !running && !change.Created && !slices.Contains(change.Before, node) && !c.hasVoter(key) {
				c.addReplica(change.Group, node, copyState{isForecast: true})
			}
		}
	}
}

// addShard adds a move. report is nil if the move has not begun.
func (c copySet) addShard(shard shardmap.ShardID, to raft.GroupID, report *flotillav1.MoveReport) {
	size := observedSize(c.sizes[c.state.Shards[shard].Group])
	stored := size.Usual
	if i := slices.IndexFunc(size.Unusual, func(u topology.ShardSize) bool { return u.Shard == shard }); i >= 0 {
		stored = size.Unusual[i].Bytes
	}
	c.openCopies[copyKey{group: to, shard: shard}] = copyState{
		copySize:      copySize{stored: int64(stored), received: max(0, report.GetBytesDone())},
		total:         max(0, report.GetBytesTotal()),
		firstPassDone: report != nil && report.Phase != phaseImporting,
	}
}

func (c copySet) addReplica(group raft.GroupID, node raft.NodeID, state copyState) {
	if group != raft.ConfigGroup {
		state.stored = int64(c.sizes[group].GetBytes())
		c.openCopies[copyKey{group: group, node: node}] = state
	}
}

// hasArrived reports whether the group serves the shard, or has an undamaged, caught-up voter on the node.
func (c copySet) hasArrived(key copyKey) bool {
	if key.node == 0 {
		return c.state.Shards[key.shard].Group == key.group
	}
	return c.hasVoter(key) && !c.behind[key]
}

func (c copySet) hasVoter(key copyKey) bool {
	g, _ := c.state.Group(key.group)
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == key.node && !m.Learner })
}
