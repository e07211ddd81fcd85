package virtual

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"google.golang.org/grpc/status"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// drawnOrder is an order, and the one that takes it back, if there is one.
type drawnOrder struct {
	text       string
	give, back order
}

func (o drawnOrder) takenBack() drawnOrder {
	return drawnOrder{"take back: " + o.text, o.back, o.give}
}

// orderTimeout is short, so that the history goes on while the config group has no majority.
const orderTimeout = 3 * time.Second

// give gives an order at any node, and reports whether it has been accepted.
func (h *anyHistory) give(o drawnOrder) bool {
	running := h.runningIDs()
	if len(running) == 0 || o.give == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(h.t.Context(), orderTimeout)
	defer cancel()
	_, err := o.give(ctx, h.Conn(h.machineOf(pickOne(h.random, running...))))
	if err != nil {
		h.logf("%s: refused: %s", o.text, status.Convert(err).Message())
		if ctx.Err() != nil {
			h.pass(10 * time.Second) // Otherwise an outage would use up most of the events.
		}
		return false
	}
	h.logf("%s", o.text)
	h.readMap()
	return true
}

// drawEvent gives, repeats or takes back an order, or changes the machines.
func (h *anyHistory) drawEvent() {
	switch n := h.random.IntN(100); {
	case n < 15 && len(h.given) > 0:
		h.give(h.given[len(h.given)-1].takenBack())
	case n < 22 && len(h.given) > 0:
		h.give(pickOne(h.random, h.given...).takenBack())
	case n < 28 && len(h.given) > 0:
		h.give(pickOne(h.random, h.given...))
	case n < 70:
		draw := pickOne(h.random, h.drawDrain, h.drawDrain, h.drawDrain, h.drawReplicas, h.drawReplicas, h.drawSetting, h.drawSetting,
			h.drawShardMoves, h.drawReplicaMove, h.drawGroupChange, h.drawHold, h.drawMaintenance, h.drawTransfer, h.drawRemoval)
		if o := draw(); h.give(o) {
			h.given = append(h.given, o)
		}
	default:
		pickOne(h.random, h.joinNodes, h.joinNodes, h.replaceNodes, h.restartNodes, h.restartNodes, h.loseNodes, h.loseZone, h.loseDisk, h.fillOrFreeDisk)()
	}
}

func drawnDrain(nodes []uint64) drawnOrder {
	drain := func(back bool) order {
		return changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_DrainNodes{DrainNodes: &v1.DrainNodes{Nodes: nodes, Back: back}}})
	}
	return drawnOrder{text: fmt.Sprint("drain the nodes ", nodes), give: drain(false), back: drain(true)}
}

// drawDrain usually leaves enough nodes, because the order is refused otherwise.
func (h *anyHistory) drawDrain() drawnOrder {
	up := h.nodesWhere(func(n *v1.Node) bool { return n.State == "up" })
	return drawnDrain(pickSome(h.random, max(1, len(up)-h.copies.replicas), up))
}

func settingOrder(name, value, valueBack string) drawnOrder {
	return drawnOrder{text: fmt.Sprint("set ", name, " ", value), give: setSetting(name, value), back: setSetting(name, valueBack)}
}

func (h *anyHistory) replicasOrder(replicas int) drawnOrder {
	return settingOrder("replicas", strconv.Itoa(replicas), strconv.Itoa(h.copies.replicas))
}

func (h *anyHistory) drawReplicas() drawnOrder {
	return h.replicasOrder(1 + 2*h.random.IntN(min(5, 1+len(h.runningIDs())/2)))
}

func (h *anyHistory) drawSetting() drawnOrder {
	return pickOne(h.random,
		settingOrder("groups", "auto", "fixed"), settingOrder("groups", "fixed", "auto"), settingOrder("balancing", "off", "on"),
		settingOrder("copy-rate", "64KiB", "default"), settingOrder("copy-min-rate", "1MiB", "default"), settingOrder("replace-after", "15s", "5s"),
		settingOrder("leader-zone", pickOne(h.random, h.zones...), "any"), settingOrder("leader-zone", pickOne(h.random, h.zones...), "any"))
}

func (h *anyHistory) drawDataGroup() *v1.Group { return pickOne(h.random, h.latest.Groups[1:]...) }

// drawShardMoves takes the order back by moving the shards back, or by unpinning them.
func (h *anyHistory) drawShardMoves() drawnOrder {
	shards, to, unpins := pickSome(h.random, 6, h.random.Perm(len(h.latest.Shards))), h.drawDataGroup().Id, h.random.IntN(2) == 0
	var there, back v1.MoveShards
	for _, shard := range shards {
		there.Shards = append(there.Shards, &v1.MoveShardRequest{Shard: uint64(shard), ToGroup: to})
		from := h.latest.Shards[shard].Group
		if unpins {
			from = 0
		}
		back.Shards = append(back.Shards, &v1.MoveShardRequest{Shard: uint64(shard), ToGroup: from})
	}
	move := func(m *v1.MoveShards) order {
		return changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_MoveShards{MoveShards: m}})
	}
	return drawnOrder{text: fmt.Sprintf("move the shards %v to group %d", shards, to), give: move(&there), back: move(&back)}
}

func (h *anyHistory) drawReplicaMove() drawnOrder {
	g := h.drawDataGroup()
	free := h.nodesWhere(func(n *v1.Node) bool { return !isMemberOf(g, n.Id) })
	if len(free) == 0 {
		return drawnOrder{}
	}
	move := func(from, to uint64) order {
		return changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_MoveReplica{MoveReplica: &v1.MoveReplica{Group: g.Id, FromNode: from, ToNode: to}}})
	}
	from, to := pickOne(h.random, g.Members...).NodeId, pickOne(h.random, free...)
	unpin := changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_UnpinReplicas{UnpinReplicas: g.Id}})
	return drawnOrder{text: fmt.Sprintf("move the replica of group %d from node %d to %d", g.Id, from, to), give: move(from, to),
		back: pickOne(h.random, move(to, from), unpin)}
}

func (h *anyHistory) drawGroupChange() drawnOrder {
	added, removed := 1+h.random.Uint32N(2), h.drawDataGroup().Id
	return pickOne(h.random,
		drawnOrder{text: fmt.Sprintf("add %d groups", added), back: cancelAllMoves(0),
			give: changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_AddGroups{AddGroups: added}})},
		drawnOrder{text: fmt.Sprint("remove group ", removed), back: cancelAllMoves(0),
			give: changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_RemoveGroup{RemoveGroup: removed}})})
}

func (h *anyHistory) drawHold() drawnOrder {
	d := pickOne(h.random, 0, 10*time.Second)
	return pickOne(h.random,
		drawnOrder{text: fmt.Sprint("pause for ", d), give: pauseMoves(d), back: resumeMoves()},
		drawnOrder{text: fmt.Sprint("cancel all for ", d), give: cancelAllMoves(d), back: resumeMoves()},
		h.drawCancel())
}

func (h *anyHistory) drawCancel() drawnOrder {
	running := h.runningIDs()
	if len(running) == 0 {
		return drawnOrder{}
	}
	s, _ := h.StatusAt(h.machineOf(running[0]))
	if len(s.GetMoves()) == 0 {
		return drawnOrder{}
	}
	id := pickOne(h.random, s.Moves...).Id
	return drawnOrder{text: fmt.Sprint("cancel move ", id), back: resumeMoves(),
		give: orderOf(v1.NewClusterClient, v1.ClusterClient.CancelMove, &v1.CancelMoveRequest{MoveId: id})}
}

func (h *anyHistory) drawNode() uint64 { return pickOne(h.random, h.latest.Nodes...).Id }

func (h *anyHistory) drawMaintenance() drawnOrder {
	maintain := func(m *v1.MaintainNode) order {
		return changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_MaintainNode{MaintainNode: m}})
	}
	id := h.drawNode()
	return drawnOrder{text: fmt.Sprint("maintain node ", id), give: maintain(&v1.MaintainNode{Node: id, ForMs: 40_000}),
		back: maintain(&v1.MaintainNode{Node: id, End: true})}
}

func (h *anyHistory) drawTransfer() drawnOrder {
	g := h.drawDataGroup()
	to := pickOne(h.random, g.Members...).NodeId
	return drawnOrder{text: fmt.Sprintf("let node %d lead group %d", to, g.Id), give: transferLeader(g.Id, to), back: transferLeader(g.Id, g.PreferredNode)}
}

// drawRemoval removes a node that is lost for good.
func (h *anyHistory) drawRemoval() drawnOrder {
	lost := h.nodesWhere(func(n *v1.Node) bool {
		i := h.machineOf(n.Id)
		return i < 0 || (!h.IsRunning(i) && h.machines[i].restartAt.IsZero())
	})
	if len(lost) == 0 {
		return drawnOrder{}
	}
	id := pickOne(h.random, lost...)
	return drawnOrder{text: fmt.Sprint("remove node ", id), give: changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_RemoveNode{RemoveNode: id}})}
}

func (h *anyHistory) joinNodes() {
	for range min(1+h.random.IntN(3), h.size.nodesMax-len(h.Nodes)) {
		h.start(h.addMachine())
	}
}

// replaceNodes gives as many nodes a successor as may join, and drains them with one order.
func (h *anyHistory) replaceNodes() {
	old := h.nodesWhere(func(n *v1.Node) bool { return n.State == "up" })
	old = old[:min(len(old), h.size.nodesMax-len(h.Nodes))]
	for range old {
		h.start(h.addMachine())
	}
	h.pass(3 * time.Second)
	if o := drawnDrain(old); len(old) > 0 && h.give(o) {
		h.given = append(h.given, o)
	}
}

// kill kills nodes. They start again after downFor, unless that is 0.
func (h *anyHistory) kill(ids []uint64, downFor time.Duration) {
	for _, id := range ids {
		i := h.machineOf(id)
		h.logf("node %d (%s) is killed for %v (0s is for good)", id, h.Nodes[i].Name, downFor)
		h.Kill(i)
		h.machines[i].changedAt = time.Now()
		if downFor > 0 {
			h.machines[i].restartAt = time.Now().Add(downFor)
		}
	}
}

// restartNodes may take any group's majority for a while.
func (h *anyHistory) restartNodes() {
	h.kill(pickSome(h.random, 3, h.runningIDs()), pickOne(h.random, time.Second, 7*time.Second, 25*time.Second))
}

func (h *anyHistory) loseNodes() {
	if ids := pickSome(h.random, 4, h.runningIDs()); h.survivesLossOf(ids) {
		h.kill(ids, 0)
	} else if len(ids) > 1 && h.survivesLossOf(ids[:1]) {
		h.kill(ids[:1], 0)
	}
}

// loseZone lets the zone return if a group needs it.
func (h *anyHistory) loseZone() {
	zone := pickOne(h.random, h.zones...)
	ids := h.nodesWhere(func(n *v1.Node) bool { return n.Zone == zone && h.runs(n.Id) })
	if h.survivesLossOf(ids) {
		h.kill(ids, 0)
	} else {
		h.kill(ids, 25*time.Second)
	}
}

// loseDisk restarts a node under its name with an empty directory.
func (h *anyHistory) loseDisk() {
	ids := pickSome(h.random, 1, h.runningIDs())
	if len(ids) == 0 || !h.survivesLossOf(ids) {
		return
	}
	i := h.machineOf(ids[0])
	h.kill(ids, time.Second)
	h.logf("its disk is lost")
	h.Nodes[i].DataDir, h.wipedNodes[ids[0]] = h.t.TempDir(), true
}

func (h *anyHistory) fillOrFreeDisk() {
	i := h.random.IntN(len(h.machines))
	h.setDiskFull(i, !h.machines[i].disk.isFull.Load())
}

func (h *anyHistory) setDiskFull(i int, isFull bool) {
	h.machines[i].disk.isFull.Store(isFull)
	h.logf("the disk of %s is full: %t", h.Nodes[i].Name, isFull)
}

// survivesLossOf reports whether every group keeps a majority without the given nodes and those that are down. It
// assumes the worst of a change that may be under way: that learners on such nodes vote, and that other voters leave.
func (h *anyHistory) survivesLossOf(ids []uint64) bool {
	h.readMap()
	return !slices.ContainsFunc(h.latest.Groups, func(g *v1.Group) bool {
		failed := 0
		for _, m := range g.Members {
			if !h.runs(m.NodeId) || slices.Contains(ids, m.NodeId) {
				failed++
			}
		}
		return 2*failed >= min(len(votersOf(g)), h.copies.fewestWanted(g.Id))
	})
}

// endEvents restarts the nodes that return, and ends all pauses and cancellations.
func (h *anyHistory) endEvents() {
	for i, m := range h.machines {
		if !m.restartAt.IsZero() {
			h.start(i)
		}
	}
	for tries := 0; !h.give(drawnOrder{text: "resume", give: resumeMoves()}); tries++ {
		if tries == 10 {
			h.t.Fatal("the cluster takes no orders, although every group has a majority")
		}
		h.pass(time.Second)
	}
}

// obstruct drains or loses a member of a group, and leaves no node to replace it. The other events rarely end like that.
func (h *anyHistory) obstruct() {
	h.pass(noticeMax)
	g := h.drawDataGroup()
	leaving := []uint64{pickOne(h.random, g.Members...).NodeId}
	isDrained := h.random.IntN(2) == 0 && h.give(drawnDrain(leaving))
	if !isDrained && h.runs(leaving[0]) && h.survivesLossOf(leaving) {
		h.kill(leaving, 0)
	}
	losesNodes := h.random.IntN(2) == 0
	for _, id := range h.nodesWhere(func(n *v1.Node) bool { return h.canTakeReplicas(n) && !isMemberOf(g, n.Id) }) {
		if losesNodes && h.survivesLossOf([]uint64{id}) {
			h.kill([]uint64{id}, 0)
		} else {
			h.setDiskFull(h.machineOf(id), true)
		}
	}
}

func isMemberOf(g *v1.Group, id uint64) bool {
	return slices.ContainsFunc(g.Members, func(m *v1.GroupMember) bool { return m.NodeId == id })
}

func votersOf(g *v1.Group) []*v1.GroupMember {
	return slices.DeleteFunc(slices.Clone(g.Members), (*v1.GroupMember).GetLearner)
}
