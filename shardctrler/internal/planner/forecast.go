package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// dryRun is a simulated cluster in which every operation completes at once. Predict runs the planner against it in a loop
// (observe, plan, carryOut), to show operators which shards and replicas would move. The real cluster is not touched.
type dryRun struct {
	state *topology.State
	index raft.Index
	// observed holds the nodes and their disks as they were at the start.
	observed topology.Observed
	// members holds the membership of each group according to its own log.
	members map[raft.GroupID][]shardmap.Member
	leaders map[raft.GroupID]raft.NodeID

	// shardBytes holds the size of each shard.
	shardBytes []int64
	// loads is sorted by shard.
	loads []topology.ShardLoad
	// storedAtStart is how many bytes each node stored when the disks in the field observed were measured.
	storedAtStart map[raft.NodeID]int64
	// copiedBytes is the total size of all simulated copies.
	copiedBytes int64
}

func newDryRun(s *topology.State, o topology.Observed) *dryRun {
	f := &dryRun{state: s, index: s.Revision, observed: topology.Observed{Nodes: slices.Clone(o.Nodes), ZonesArriving: o.ZonesArriving}, shardBytes: sizesOf(s, o).bytes,
		members: make(map[raft.GroupID][]shardmap.Member), leaders: make(map[raft.GroupID]raft.NodeID)}
	for _, g := range o.Groups {
		f.leaders[g.ID] = g.Leader
		f.loads = append(f.loads, topology.ServedShardLoads(s.Shards, g.ID, g.Loads)...)
	}
	slices.SortFunc(f.loads, func(a, b topology.ShardLoad) int { return cmp.Compare(a.Shard, b.Shard) })
	f.observed.Strains.ShedAt = o.Strains.ShedAt
	f.storedAtStart = f.storedBytes()
	return f
}

// assumeMedianHardware gives the median cores and disk to each node that has not reported its own.
func (f *dryRun) assumeMedianHardware() {
	var cores, millicores, disks, rooms, reserves []uint64
	for _, n := range f.observed.Nodes {
		if n.Cores > 0 {
			cores = append(cores, n.Cores)
			disks = append(disks, n.Disk.Total)
			reserves = append(reserves, n.Disk.Reserve)
			millicores = append(millicores, n.Millicores)
			rooms = append(rooms, n.Disk.Free+uint64(f.storedAtStart[n.ID]))
		}
	}
	for i := range f.observed.Nodes {
		if n := &f.observed.Nodes[i]; n.Cores == 0 {
			free := max(0, int64(median(rooms))-f.storedAtStart[n.ID])
			n.Millicores = median(millicores)
			n.Cores, n.Disk = max(1, median(cores)), topology.Disk{Free: uint64(free), Total: median(disks), Reserve: median(reserves)}
		}
	}
}

// groupBytes returns the size of each group.
func (f *dryRun) groupBytes() map[raft.GroupID]int64 {
	groups := make(map[raft.GroupID]int64, len(f.state.Groups))
	for i, assignment := range f.state.Shards {
		groups[assignment.Group] += f.shardBytes[i]
	}
	return groups
}

// storedBytes returns the total size of the voters on each node.
func (f *dryRun) storedBytes() map[raft.NodeID]int64 {
	groups, stored := f.groupBytes(), make(map[raft.NodeID]int64, len(f.state.Nodes))
	for _, g := range f.state.Groups {
		for _, m := range g.Members {
			if !m.Learner {
				stored[m.Node] += groups[g.ID]
			}
		}
	}
	return stored
}

// sizes returns the sizes of each group's shards, as its leader would report them.
func (f *dryRun) sizes() map[raft.GroupID]topology.GroupSize {
	sizes := make(map[raft.GroupID]topology.GroupSize, len(f.state.Groups))
	shards := make(map[raft.GroupID][]int64, len(f.state.Groups))
	for i, assignment := range f.state.Shards {
		shards[assignment.Group] = append(shards[assignment.Group], f.shardBytes[i])
	}
	for id, bytes := range shards {
		sizes[id] = topology.GroupSize{Known: true, Usual: uint64(median(bytes))}
	}
	for i, assignment := range f.state.Shards {
		if size := sizes[assignment.Group]; uint64(f.shardBytes[i]) != size.Usual {
			size.Unusual = append(size.Unusual, topology.ShardSize{Shard: shardmap.ShardID(i), Bytes: uint64(f.shardBytes[i])})
			sizes[assignment.Group] = size
		}
	}
	return sizes
}

func (f *dryRun) apply(commands ...topology.Command) error {
	f.index++
	next, answers := topology.Apply(f.state, f.index, f.state.Time, commands)
	f.state = next
	for _, answer := range answers {
		if err, refused := answer.(error); refused {
			return err
		}
	}
	return nil
}

func (f *dryRun) alive(id raft.NodeID) bool {
	return observedNodeOf(&f.observed, id).Alive
}

// leader returns the node that would lead a group, or 0 if the group has no majority.
func (f *dryRun) leader(id raft.GroupID) raft.NodeID {
	voters, liveVoters, leaderNode := 0, 0, raft.NodeID(0)
	for _, m := range f.members[id] {
		if m.Learner {
			continue
		}
		voters++
		if f.alive(m.Node) {
			liveVoters++
			if leaderNode == 0 || m.Node == f.leaders[id] {
				leaderNode = m.Node
			}
		}
	}
	if liveVoters <= voters/2 {
		return 0
	}
	f.leaders[id] = leaderNode
	return leaderNode
}

// observe returns what the planner would see after a long wait. No group counts as overloaded, so no shard moves
// because of its load.
func (f *dryRun) observe() topology.Observed {
	o := topology.Observed{Nodes: slices.Clone(f.observed.Nodes), Quiet: topology.LoadSettleTime, Steady: topology.LoadSettleTime, ZonesArriving: f.observed.ZonesArriving}
	stored, sizes := f.storedBytes(), f.sizes()
	for i := range o.Nodes {
		n := &o.Nodes[i]
		n.Disk.Free = uint64(max(0, int64(n.Disk.Free)+f.storedAtStart[n.ID]-stored[n.ID]))
	}
	loads := make(map[raft.GroupID][]topology.ShardLoad)
	for _, l := range f.loads {
		group := f.state.Shards[l.Shard].Group
		loads[group] = append(loads[group], l)
	}
	for _, g := range f.state.Groups {
		if f.members[g.ID] == nil {
			f.members[g.ID] = slices.Clone(g.Members)
		}
		leader := f.leader(g.ID)
		if leader == 0 {
			continue
		}
		observed := topology.ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: leader, Measured: topology.LoadSettleTime, Loads: loads[g.ID], Size: sizes[g.ID]}
		for _, m := range f.members[g.ID] {
			lag := int64(0)
			if !f.alive(m.Node) {
				lag = -1
			}
			observed.Members = append(observed.Members, topology.ObservedMember{Member: m, Lag: lag})
		}
		o.Groups = append(o.Groups, observed)
	}
	topology.TrackLoads(f.state, &o, f.observed, 0 /* elapsed */)
	return o
}

// carryOut completes all pending operations and moves at once. It ignores the limits on concurrent moves.
func (f *dryRun) carryOut() error {
	commands := f.completeOperations()
	for _, m := range f.state.Moves {
		if !m.Active() {
			continue
		}
		state := topology.MoveCancelled
		if !m.Cancel {
			state = topology.MoveDone
			f.copiedBytes += int64(len(f.members[m.To])) * f.shardBytes[m.Shard]
		}
		commands = append(commands, topology.ReportMove{Move: m.ID, State: state, Bytes: -1})
	}
	if len(commands) == 0 {
		return nil
	}
	return f.apply(commands...)
}

// completeOperations carries out the pending operations, and returns the commands that report them.
func (f *dryRun) completeOperations() []topology.Command {
	var commands []topology.Command
	groups := f.groupBytes()
	for _, o := range slices.Clone(f.state.Operations) {
		id, _ := o.Group()
		if g, ok := f.state.Group(id); ok && f.members[id] == nil {
			f.members[id] = slices.Clone(g.Members)
		}
		hasLeader := f.leader(id) != 0
		switch b := o.Body.(type) {
		case topology.ChangeMembership:
			if hasLeader {
				f.copiedBytes += int64(b.Added) * groups[id]
				f.members[id] = slices.Clone(b.Members)
				commands = append(commands, topology.Observe{Group: id, Epoch: b.Epoch + 1, Members: b.Members})
				continue
			}
		case topology.Recover:
			f.members[id] = []shardmap.Member{{Replica: b.Replica, Node: b.Node}}
			commands = append(commands, topology.Observe{Group: id, Epoch: b.Epoch, Members: f.members[id]})
			continue
		case topology.TransferLeader:
			if hasLeader {
				f.leaders[id] = b.To
			}
		}
		if b, isSettle := o.Body.(topology.Settle); isSettle && hasLeader {
			commands = append(commands, f.shardsReport(o.ID, b.Group))
			continue
		}
		commands = append(commands, topology.Finish{Operation: o.ID, Done: hasLeader})
	}
	return commands
}

// shardsReport returns the report of a group that has exactly the shards that the table assigns to it.
func (f *dryRun) shardsReport(operation topology.OperationID, id raft.GroupID) topology.ReportShards {
	g, _ := f.state.Group(id)
	c := topology.ReportShards{Operation: operation, Epoch: g.Epoch}
	for _, shard := range f.state.ShardsOf(id) {
		c.Shards = append(c.Shards, topology.Claim{Shard: shard, Generation: f.state.Shards[shard].Generation, Serves: true})
	}
	return c
}
