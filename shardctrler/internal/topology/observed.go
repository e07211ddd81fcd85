package topology

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Observed is what the planner knows of the running cluster. It is always incomplete, and anything that it omits is
// unknown.
type Observed struct {
	// Nodes is sorted by ID.
	Nodes []ObservedNode
	// Groups is sorted by ID. It has only the groups whose leaders have reported.
	Groups []ObservedGroup
	// SeemSlow lists the nodes whose present round trips are slow.
	SeemSlow []raft.NodeID
	// Standings is only for explanations. No plan may use it, because decisions do not store it.
	Standings map[raft.NodeID]*Standing
	// The field Quiet is the time since a config was last created or a shard last moved, as far as this node knows.
	// Loads that were measured before then are outdated.
	Quiet time.Duration
	// The field Steady is the time since a node last joined, was drained or was removed, as far as this node knows.
	Steady time.Duration
	// ZonesArriving is true while a rolling restart is giving the nodes their zones. State.ZonesArriving derives that
	// from the events. The planner cannot call that method itself, because the stored inputs of a decision omit the
	// events.
	ZonesArriving bool
	// CopiesMax limits the copies that run in the cluster. Repairs count, but never wait for it.
	// If it is 0, the limit follows from the number of nodes.
	CopiesMax uint64
	// Ending holds the moves that are catching up or handing off, sorted.
	Ending []OperationID
	// Imports holds the running moves that have copied something, sorted by ID.
	Imports []ObservedImport
	// Strains is set by TrackLoads.
	Strains Strains
}

// ObservedImport is how much of its shard the target of a move has received.
type ObservedImport struct {
	Move OperationID
	// ReceivedBytes and TotalBytes count keys and values before compression. TotalBytes is 0 if it is unknown.
	ReceivedBytes, TotalBytes int64
}

// Group returns what is observed of a group, or false if its leader has not reported.
func (o *Observed) Group(id raft.GroupID) (ObservedGroup, bool) {
	i, ok := slices.BinarySearchFunc(o.Groups, id, func(g ObservedGroup, id raft.GroupID) int { return cmp.Compare(g.ID, id) })
	if !ok {
		return ObservedGroup{}, false
	}
	return o.Groups[i], true
}

// ObservedNode says whether a node responds.
type ObservedNode struct {
	ID    raft.NodeID
	Alive bool
	// Silent is how long the node has not responded. It is 0 if Alive is true.
	Silent time.Duration
	// Ready is true if the node's last report said that it serves everything it should. A node that is starting or
	// stopping is not ready.
	Ready bool
	// Cores is the number of cores that the node may use, or 0 if it has not reported yet.
	Cores uint64
	// Millicores limits Cores, in thousandths of a core. It is 0 if there is no limit.
	Millicores uint64
	Disk       Disk
	// MovesMax is how many moves the node's pace allows out of the groups that it leads, and separately into them. It is 0
	// if the node has not reported yet.
	MovesMax uint64
	// BusyMillicores is the processor time that the node has used in about the last ten seconds, for any work, in
	// thousandths of a core. It is 0 if it is unknown.
	BusyMillicores uint64
	// HostShareMillicores is the node's part of a machine that it shares. It changes with the load, so the layout ignores it.
	// It is 0 if the node is alone there.
	HostShareMillicores uint64
}

// UsableCores returns the cores that the node may use, or 1 if it has not reported them.
func (n ObservedNode) UsableCores() float64 {
	cores := float64(max(1, n.Cores))
	if n.Millicores > 0 {
		return min(cores, float64(n.Millicores)/1000)
	}
	return cores
}

// ObservedGroup is a group as its leader reports it.
type ObservedGroup struct {
	ID     raft.GroupID
	Leader raft.NodeID
	Term   raft.Term
	Epoch  uint64
	// Joint is true while a membership change is in its joint phase or not committed yet.
	Joint bool
	// Members is sorted by replica ID.
	Members []ObservedMember
	// Hold is true if leadership must not be transferred now, because the leader is new or a transfer has just
	// failed.
	Hold bool
	// The field Measured is how long the leader has been measuring the loads. The field Over is how long the group
	// has had far more load than the others. Loads holds the load of each shard, sorted by shard, and may omit idle
	// shards.
	Measured time.Duration
	Over     time.Duration
	Loads    []ShardLoad
	// Cooling is true if the group was hot less than two minutes ago. Only releases up to 0.7.0 set it and Over, below feature
	// level 7. The planner ignores both, but stored decisions have them.
	Cooling bool
	Size    GroupSize
}

// Hot reports whether the group has had far more load than the others for at least LoadSettleTime.
func (g ObservedGroup) Hot() bool { return g.Over >= LoadSettleTime }

// ObservedMember is a member as its leader sees it.
type ObservedMember struct {
	shardmap.Member
	// Lag is how many entries the member is behind the leader, or -1 if that is unknown.
	Lag int64
	// Stalled is true for a learner that has made no progress for a long time.
	Stalled bool
	// WrittenBytes is the disk space that a learner's snapshot has taken so far.
	WrittenBytes int64
	// CatchingUp is true for a learner to which the leader is sending log entries, so it needs no snapshot.
	CatchingUp bool
	// Damaged is true if a part of the member's data is unreadable or wrong.
	Damaged bool
	// The field Unrepaired is how long the member has been damaged. It is 0 while a repair makes progress.
	Unrepaired time.Duration
}

// MembershipCommands returns the commands that report new memberships.
func MembershipCommands(s *State, o Observed) []Command {
	var commands []Command
	for _, observed := range o.Groups {
		g, known := s.Group(observed.ID)
		switch members := MembersOf(observed.Members); {
		case observed.Joint:
		case !known && s.Lost.Groups.contains(uint64(observed.ID)):
			commands = append(commands, AdoptGroup{Group: observed.ID, Epoch: observed.Epoch, Members: members})
		case known && observed.Epoch > g.Epoch:
			commands = append(commands, Observe{Group: observed.ID, Epoch: observed.Epoch, Members: members})
		}
	}
	return commands
}

// MembersOf returns the members without what is observed of them.
func MembersOf(members []ObservedMember) []shardmap.Member {
	plain := make([]shardmap.Member, 0, len(members))
	for _, m := range members {
		m.First = false
		plain = append(plain, m.Member)
	}
	return plain
}

// Disk describes the disk of a node's data directory, in bytes. All fields are 0 if the file system does not report
// them.
type Disk struct {
	Free, Total uint64
	// Reserve is the free space below which the node refuses new data.
	Reserve uint64
}

// GroupSize is the disk usage of a group's shards, as estimated by its leader's store.
type GroupSize struct {
	// Known is false if the leader has reported no size.
	Known bool
	// The field Usual is the size in bytes of each shard that is not listed in the field Unusual.
	Usual uint64
	// The field Unusual lists the shards that have another size, sorted by shard.
	Unusual []ShardSize
}

// ShardSize is the size of one shard.
type ShardSize struct {
	Shard shardmap.ShardID
	Bytes uint64
}
