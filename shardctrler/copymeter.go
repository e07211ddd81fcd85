package shardctrler

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ratePeriod is the time over which the rate of copies is averaged.
const ratePeriod = time.Minute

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

// copyMeter measures the total progress of copies. It resets when no copy is left. It does no I/O.
type copyMeter struct {
	open map[copyKey]copySize
	// done counts the bytes copied so far, including those of failed attempts.
	done int64
	// finished is the total size of the copies that were seen running and have completed. It gives the compression
	// ratio.
	finished copySize
	// advanced is when a copy last grew or ended.
	advanced time.Time
	// samples cover the last ratePeriod, oldest first.
	samples []progressSample
}

type progressSample struct {
	at   time.Time
	done int64
}

// update records the copies that are running or expected, and returns the progress. It takes ownership of open.
// arrived reports whether a copy that has ended was completed rather than abandoned.
func (m *copyMeter) update(now time.Time, open map[copyKey]copySize, arrived func(copyKey) bool) *flotillav1.CopyProgress {
	if len(open) == 0 {
		*m = copyMeter{}
		return new(flotillav1.CopyProgress)
	}
	before := m.done
	ended := m.closeEnded(open, arrived)
	m.addReceived(open)
	if ended || m.done > before || m.advanced.IsZero() {
		m.advanced = now
	}
	p := &flotillav1.CopyProgress{DoneBytes: uint64(m.done), BytesPerS: m.rate(now), IdleMs: now.Sub(m.advanced).Milliseconds()}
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

// closeEnded counts the remaining bytes of the copies that have just completed, and reports whether there were any.
func (m *copyMeter) closeEnded(open map[copyKey]copySize, arrived func(copyKey) bool) (ended bool) {
	expansion := m.expansion()
	for key, c := range m.open {
		if _, still := open[key]; still || !arrived(key) {
			continue
		}
		ended = true
		m.done += max(0, int64(float64(c.stored)*expansion)-c.received)
		if c.received > 0 && c.stored > 0 {
			m.finished.stored += c.stored
			m.finished.received += c.received
		}
	}
	return ended
}

// addReceived counts what has arrived since the last update.
func (m *copyMeter) addReceived(open map[copyKey]copySize) {
	for key, c := range open {
		switch before := m.open[key].received; {
		case c.received == 0:
			// Either a report is missing, or the data has arrived and the replica is catching up.
			open[key] = copySize{stored: c.stored, received: before}
		case c.received > before:
			m.done += c.received - before
		}
	}
	m.open = open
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
		m.samples = append(m.samples, progressSample{now, m.done})
	}
	for len(m.samples) > 1 && now.Sub(m.samples[1].at) >= ratePeriod {
		m.samples = m.samples[1:]
	}
	if len(m.samples) == 1 {
		return 0
	}
	return uint64(float64(m.done-m.samples[0].done) / now.Sub(m.samples[0].at).Seconds())
}

// copySet collects the running and expected copies of a state.
type copySet struct {
	state *topology.State
	sizes map[raft.GroupID]*flotillav1.GroupSize
	open  map[copyKey]copySize
}

// runningCopies returns the copies that have been ordered. It leaves out those of the config group, which are tiny.
func runningCopies(s *topology.State, sizes map[raft.GroupID]*flotillav1.GroupSize, reports []*flotillav1.NodeReport) copySet {
	c := copySet{state: s, sizes: sizes, open: make(map[copyKey]copySize)}
	moved := make(map[topology.OperationID]int64)
	for _, r := range reports {
		for _, m := range r.Moves {
			moved[topology.OperationID(m.Id)] = max(0, m.BytesDone)
		}
	}
	for shard, m := range s.MovingShards() {
		c.addShard(shard, m.To, moved[m.ID])
	}
	snapshots := reportedCopies(reports)
	for _, g := range s.Groups {
		for _, m := range g.Members {
			if snapshot, receiving := snapshots[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}]; receiving || m.Learner {
				c.addReplica(g.ID, m.Node, snapshot.received)
			}
		}
	}
	return c
}

// addForecast adds the copies that the planner is expected to order.
func (c copySet) addForecast(f topology.Foresight) {
	moving := c.state.MovingShards()
	for _, change := range f.Shards {
		if _, running := moving[change.Shard]; !running && c.state.Shards[change.Shard].Group == change.From {
			c.addShard(change.Shard, change.To, 0)
		}
	}
	for _, change := range f.Replicas {
		for _, node := range change.After {
			key := copyKey{group: change.Group, node: node}
			if _, running := c.open[key]; !running && !change.Created && !slices.Contains(change.Before, node) && !c.arrived(key) {
				c.addReplica(change.Group, node, 0)
			}
		}
	}
}

func (c copySet) addShard(shard shardmap.ShardID, to raft.GroupID, received int64) {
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
	c.open[copyKey{group: to, shard: shard}] = copySize{stored: int64(stored), received: received}
}

func (c copySet) addReplica(group raft.GroupID, node raft.NodeID, received int64) {
	if group != raft.ConfigGroup {
		c.open[copyKey{group: group, node: node}] = copySize{stored: int64(c.sizes[group].GetBytes()), received: received}
	}
}

// arrived reports whether the group serves the shard, or has a voter on the node.
func (c copySet) arrived(key copyKey) bool {
	if key.node == 0 {
		return c.state.Shards[key.shard].Group == key.group
	}
	g, _ := c.state.Group(key.group)
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == key.node && !m.Learner })
}
