package planner

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// givenOrder is an order, and the orders that take it back.
type givenOrder struct {
	order topology.Command
	// further repeats the order for other nodes, if it takes only one.
	further []topology.Command
	undo    []topology.Command
}

func undoneBy(order topology.Command, undo ...topology.Command) givenOrder {
	return givenOrder{order: order, undo: undo}
}

// kindOf returns the name of a command's type, or of the setting that it changes.
func kindOf(c topology.Command) string {
	if set, isSet := c.(topology.Set); isSet {
		return set.Name
	}
	return reflect.TypeOf(c).Name()
}

// order gives an order, with the checks that the leader of the config group makes first.
func (w *wideWorld) order(c topology.Command) error {
	if !w.canDecide() {
		return errors.New("the config group has no majority")
	}
	o := w.observe()
	err := CheckRoom(w.state, o, c)
	if maintain, isMaintain := c.(topology.MaintainNode); isMaintain {
		err = maintain.Check(w.state, o)
	}
	if remove, isRemove := c.(topology.RemoveNode); isRemove && !w.survivesWithout(remove.Node) {
		err = errors.New("a group would have no majority")
	}
	if err == nil {
		err, _ = w.apply(c).(error)
	}
	if err != nil {
		w.note("%T%+[1]v is refused: %v", c, err)
		return err
	}
	w.note("%T%+[1]v", c)
	w.ordered.record(w.state, c)
	if remove, isRemove := c.(topology.RemoveNode); isRemove {
		w.stop(remove.Node)
	}
	return nil
}

// survivesWithout reports whether the groups of a node have a majority of other nodes that run. The leader asks the nodes
// for that, because the state may not know of a failure yet.
func (w *wideWorld) survivesWithout(id raft.NodeID) bool {
	return !slices.ContainsFunc(w.state.Groups, func(g topology.Group) bool {
		return g.HasMember(id) && !hasMajorityOf(g.Members, func(other raft.NodeID) bool { return other != id && w.alive(other) })
	})
}

func (w *wideWorld) drawOrder() {
	next := oneOf(w.rng, w.drawDrain, w.drawDrain, w.drawDrain, w.drawRemoval, w.drawMaintenance, w.drawGroupOrder, w.drawShardOrder, w.drawMoveOrder,
		w.drawReplicaOrder, w.drawHold, w.drawReplicas, w.drawSetting, w.drawSetting, w.drawRareOrder)()
	if next.order != nil && w.give(next) {
		w.given = append(w.given, next)
	}
}

// give reports whether an order was accepted for any of its nodes.
func (w *wideWorld) give(o givenOrder) (accepted bool) {
	accepted = w.order(o.order) == nil
	for _, c := range o.further {
		accepted = w.order(c) == nil || accepted
	}
	return accepted
}

// drawSecondThought repeats an order or takes it back. Mostly that is the last one.
func (w *wideWorld) drawSecondThought() {
	if len(w.given) == 0 {
		return
	}
	earlier := oneOf(w.rng, w.given[len(w.given)-1], w.given[len(w.given)-1], oneOf(w.rng, w.given...))
	if w.rng.IntN(3) == 0 {
		w.give(earlier) // It may be refused by now.
		return
	}
	w.takeBack(earlier)
}

// takeBack reports whether all orders that undo an order were accepted.
func (w *wideWorld) takeBack(earlier givenOrder) (accepted bool) {
	accepted = true
	for _, c := range earlier.undo {
		accepted = w.order(c) == nil && accepted
	}
	return accepted
}

func (w *wideWorld) drawGroup() topology.Group { return oneOf(w.rng, w.state.DataGroups()...) }

func (w *wideWorld) drawDuration() time.Duration {
	return oneOf(w.rng, time.Minute, time.Hour, 24*time.Hour)
}

func (w *wideWorld) drawDrain() givenOrder {
	all := w.nodesWhere(func(n topology.Node) bool { return n.State != shardmap.NodeDown })
	// These are the most nodes whose drain is accepted.
	most := max(1, len(all)-int(w.state.Policy.Replicas))
	nodes := oneOf(w.rng, someOf(w.rng, all), someOf(w.rng, all), all[:most], all[len(all)-most:], all[:max(1, len(all)/2)])
	if len(nodes) == 1 && w.rng.IntN(2) == 0 {
		return undoneBy(topology.DrainNode{Node: nodes[0]}, topology.DrainNode{Node: nodes[0], Back: true})
	}
	return undoneBy(topology.DrainNodes{Nodes: nodes}, topology.DrainNodes{Nodes: nodes, Back: true})
}

func (w *wideWorld) drawRemoval() givenOrder {
	likely := w.nodesWhere(func(n topology.Node) bool { return n.State != shardmap.NodeUp })
	next := undoneBy(topology.RemoveNode{Node: cmp.Or(oneOf(w.rng, likely...), oneOf(w.rng, w.allNodes()...))})
	for _, id := range oneOf(w.rng, nil, someOf(w.rng, likely)) {
		next.further = append(next.further, topology.RemoveNode{Node: id})
	}
	return next
}

func (w *wideWorld) drawMaintenance() givenOrder {
	var begins, ends []topology.Command
	for _, id := range someOf(w.rng, w.allNodes()) {
		begins = append(begins, topology.MaintainNode{Node: id, For: w.drawDuration()})
		ends = append(ends, topology.MaintainNode{Node: id, End: true})
	}
	return givenOrder{order: begins[0], further: begins[1:], undo: ends}
}

func (w *wideWorld) drawGroupOrder() givenOrder {
	if w.rng.IntN(2) == 0 {
		return undoneBy(topology.RemoveGroup{Group: w.drawGroup().ID}, topology.CancelAllMoves{}, topology.ResumeMoves{})
	}
	n := 1 + w.rng.IntN(3)
	add, _ := AddGroupsCommand(w.state, w.observe(), n, w.state.Config().Num)
	next := givenOrder{order: add}
	for i := range raft.GroupID(n) {
		next.undo = append(next.undo, topology.RemoveGroup{Group: w.state.LastGroup + 1 + i})
	}
	return next
}

func (w *wideWorld) drawShardOrder() givenOrder {
	var there, back, unpinned topology.MoveShards
	to, isScattered := w.drawGroup().ID, w.rng.IntN(3) == 0
	for shard, a := range w.state.Shards {
		back.Shards = append(back.Shards, topology.Reassigned{Shard: shardmap.ShardID(shard), To: a.Group})
	}
	back.Shards = someOf(w.rng, back.Shards)
	for _, r := range back.Shards {
		there.Shards = append(there.Shards, topology.Reassigned{Shard: r.Shard, To: topology.Choose(isScattered, w.drawGroup().ID, to)})
		unpinned.Shards = append(unpinned.Shards, topology.Reassigned{Shard: r.Shard})
	}
	if len(there.Shards) == 1 && w.rng.IntN(2) == 0 {
		return undoneBy(topology.OrderMove(there.Shards[0]), back, topology.OrderMove(unpinned.Shards[0]))
	}
	return undoneBy(there, back, unpinned)
}

func (w *wideWorld) drawMoveOrder() givenOrder {
	active := topology.Without(w.state.Moves, func(m topology.Move) bool { return !m.Active() })
	m := oneOf(w.rng, active...)
	if i := slices.IndexFunc(active, func(m topology.Move) bool { return m.State == topology.MoveServed }); i >= 0 && w.rng.IntN(2) == 0 {
		return undoneBy(topology.FinishMove{Move: active[i].ID})
	}
	return undoneBy(topology.CancelMove{Move: m.ID}, topology.ResumeMoves{})
}

func (w *wideWorld) drawReplicaOrder() givenOrder {
	g := oneOf(w.rng, w.state.Groups...)
	from := oneOf(w.rng, g.Members...).Node
	if w.rng.IntN(4) == 0 {
		return undoneBy(topology.Prefer{Group: g.ID, Node: from}, topology.Prefer{Group: g.ID, Node: g.Preferred})
	}
	to := oneOf(w.rng, w.nodesWhere(func(n topology.Node) bool { return !g.HasMember(n.ID) })...)
	return undoneBy(topology.MoveReplica{Group: g.ID, From: from, To: to},
		oneOf[topology.Command](w.rng, topology.MoveReplica{Group: g.ID, From: to, To: from}, topology.UnpinReplicas{Group: g.ID}))
}

func (w *wideWorld) drawHold() givenOrder {
	length := oneOf(w.rng, 0, w.drawDuration(), 365*24*time.Hour)
	return undoneBy(oneOf[topology.Command](w.rng, topology.PauseMoves{For: length}, topology.CancelAllMoves{For: length}), topology.ResumeMoves{})
}

func (w *wideWorld) drawReplicas() givenOrder {
	return undoneBy(topology.Set{Name: topology.SettingReplicas, Number: oneOf[uint64](w.rng, 1, 3, 3, 5, 5, 7, 9)},
		topology.Set{Name: topology.SettingReplicas, Number: w.state.Policy.Replicas})
}

func (w *wideWorld) drawSetting() givenOrder {
	number := func(name string, before uint64, values ...uint64) givenOrder {
		return undoneBy(topology.Set{Name: name, Number: oneOf(w.rng, values...)}, topology.Set{Name: name, Number: before})
	}
	text := func(name, before, value string) givenOrder {
		return undoneBy(topology.Set{Name: name, Text: value}, topology.Set{Name: name, Text: before})
	}
	const second, hour = 1000, 3_600_000
	p := w.state.Policy
	if w.rng.IntN(4) == 0 {
		// No plan depends on these.
		return oneOf(w.rng, number(topology.SettingCopyRate, p.CopyRate, 64<<10, gb), number(topology.SettingRightsTimeout, p.RightsTimeout, hour),
			number(topology.SettingCopyMinRate, p.CopyMinRate, gb), number(topology.SettingVerifyEvery, 0, hour),
			text(topology.SettingMasterName, p.MasterName, "main"),
			text(topology.SettingClusterName, p.ClusterName, "blue"), text(topology.SettingKeyspaceEvents, p.KeyspaceEvents, "KEA"))
	}
	return oneOf(w.rng,
		number(topology.SettingGroups, topology.Choose[uint64](p.AutoGroups, 1, 0), 0, 1),
		number(topology.SettingBalancing, topology.Choose[uint64](p.Paused, 0, 1), 0, 0, 1),
		number(topology.SettingReplaceAfter, uint64(topology.ReplaceAfter(p).Milliseconds()), second, 60*second, hour, 365*24*hour),
		w.drawLeaderZone())
}

func (w *wideWorld) drawLeaderZone() givenOrder {
	return undoneBy(topology.Set{Name: topology.SettingLeaderZone, Text: w.drawZone()},
		topology.Set{Name: topology.SettingLeaderZone, Text: w.state.Policy.LeaderZone})
}

// drawRareOrder recovers a group that has no majority. If there is none, it finishes the upgrade.
func (w *wideWorld) drawRareOrder() givenOrder {
	for _, g := range w.state.DataGroups() {
		// This order cannot be repeated at will, because the leader first asks the replicas.
		if w.recoverGroup(g.ID) {
			return givenOrder{}
		}
	}
	return undoneBy(topology.RaiseLevel{Level: protocol.Level9, Nodes: w.allNodes(), By: "an operator"})
}

// recoverGroup reports whether a group has no majority, and is now recovered from one of its voters.
func (w *wideWorld) recoverGroup(id raft.GroupID) bool {
	survivors := topology.Without(w.members[id], func(m shardmap.Member) bool { return m.Learner || !w.alive(m.Node) })
	m := oneOf(w.rng, survivors...)
	return w.leader(id) == 0 && len(survivors) > 0 && w.order(topology.RecoverGroup{Group: id, Node: m.Node, Replica: m.Replica}) == nil
}
