package planner

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// namedObstacle is a reason that the planner gives for an unreached goal.
type namedObstacle struct {
	text string
	// isTrue is what the world says of it.
	isTrue bool
	// remove does what an operator would do about it.
	remove func()
}

// finish checks that the cluster comes to rest with its goals reached. Otherwise the planner must name obstacles, all must
// be true, and the goals must be reached once they are removed.
func (w *wideWorld) finish() {
	const obstaclesMax = 40
	for range obstaclesMax {
		w.rest()
		obstacles := w.checkRest()
		if len(obstacles) == 0 {
			return
		}
		o := oneOf(w.rng, obstacles...)
		w.note("an operator removes the obstacle %q", o.text)
		o.remove()
	}
	w.fail("after %d obstacles were removed, %s", obstaclesMax, w.unreachedGoals())
}

// checkRest checks what the planner says of a cluster at rest. It returns the obstacles, or none if all goals are reached.
func (w *wideWorld) checkRest() []namedObstacle {
	goals, obstacles := w.unreachedGoals(), w.namedObstacles()
	w.checkStalls(goals)
	for _, o := range obstacles {
		if !o.isTrue {
			w.fail("the obstacle %q is not true; unreached: %v", o.text, goals)
		}
	}
	if len(obstacles) > 0 {
		return obstacles
	}
	if outlook := LookAhead(w.state, w.observe()); len(goals) > 0 {
		w.fail("the planner names no obstacle, but %s; its outlook is %+v", goals[0], outlook.Obstacles)
	} else if !outlook.IsBalanced() {
		w.fail("all goals are reached, but a wait for balance would not end: %+v", outlook.Obstacles)
	}
	return nil
}

// checkStalls checks the warnings of a cluster at rest. Each names a cause. There is one if an order or a repair has
// stalled, and none if all goals are reached.
func (w *wideWorld) checkStalls(goals []string) {
	var watch StallWatch
	in := StallInput{Now: time.UnixMilli(w.clock()), State: w.state, Observed: w.observe()}
	watch.Update(in)
	in.Now = in.Now.Add(StallAfter)
	stalls := watch.Update(in)
	if work := w.stalledWork(); work != "" && len(stalls) == 0 {
		w.fail("nothing warns that %s makes no progress; unreached: %v", work, goals)
	}
	for _, stall := range stalls {
		if text := StallWarnings([]Stall{stall}, nil)[0]; len(goals) == 0 {
			w.fail("all goals are reached, but %s", text)
		} else if stall.Cause.String() == "" {
			w.fail("a warning names no obstacle: %s", text)
		}
	}
}

// namedObstacles returns the obstacles in the planner's queue, outlook and warnings. Those that only say that work is under way
// do not count.
func (w *wideWorld) namedObstacles() (all []namedObstacle) {
	o := w.observe()
	add := func(text string, obstacle namedObstacle) {
		if obstacle.text = text; obstacle.remove != nil {
			all = append(all, obstacle)
		}
	}
	outlook := LookAhead(w.state, o)
	for _, c := range outlook.Copies {
		add(fmt.Sprintf("a copy for group %d waits for %s", c.Group, c.WaitText()), w.obstacleOfCopy(c))
	}
	for _, obstacle := range outlook.Obstacles {
		add(obstacle.Text, w.obstacleOfCause(obstacle.Cause))
	}
	_, notes := PlanWithNotes(w.state, o)
	for _, text := range notes.Warnings {
		add(text, w.obstacleOfWarning(text))
	}
	return all
}

func (w *wideWorld) obstacleOfCopy(c Copy) namedObstacle {
	g, _ := w.state.Group(c.Group)
	switch {
	case c.Wait == WaitsForDisk && c.WaitNode != 0:
		return w.fullDisks(w.sizeOfCopy(c), c.WaitNode)
	case c.Wait == WaitsForDisk:
		return w.fullDisks(w.sizeOfCopy(c), w.freeNodes(g)...)
	case c.Wait == WaitsForNode && c.WaitNode != 0:
		return w.downNodes(func(id raft.NodeID) bool { return id == c.WaitNode })
	case c.Wait == WaitsForNode:
		return namedObstacle{isTrue: len(w.freeNodes(g)) == 0, remove: w.addNodeIn(w.drawZone())}
	case c.Wait == WaitsForMajority:
		return w.lostMajority(c.WaitGroup)
	}
	return namedObstacle{}
}

func (w *wideWorld) sizeOfCopy(c Copy) int64 {
	if c.Kind == ShardCopy {
		return w.knownBytes(c.Shard)
	}
	return w.sizeOf(c.Group)
}

func (w *wideWorld) obstacleOfCause(cause string) namedObstacle {
	s := w.state
	switch cause {
	case "no-groups":
		return namedObstacle{isTrue: len(w.usableNodes()) < int(s.Policy.Replicas), remove: w.addNodeIn(w.drawZone())}
	case "no-node":
		lacksNode := func(g topology.Group) bool { return w.unreachedGoalOf(g) != "" && len(w.freeNodes(g)) == 0 }
		return namedObstacle{isTrue: slices.ContainsFunc(s.Groups, lacksNode), remove: w.addNodeIn(w.drawZone())}
	case "down", "too-many-down":
		times := topology.Choose[time.Duration](cause == "down", 1, 12)
		return w.downNodes(func(id raft.NodeID) bool { return topology.ReplicasAt(s, id) > 0 && !w.isOverdue(id, times) })
	case fmt.Sprint("wait-", int(WaitsForNode)):
		// The queue has all other copies.
		if pin, isPending := s.Placement(raft.ConfigGroup).Pending(); isPending && !w.alive(pin.Node) {
			return w.downNodes(func(id raft.NodeID) bool { return id == pin.Node })
		}
	case "leaders":
		i := slices.IndexFunc(s.Groups, func(g topology.Group) bool { return w.leader(g.ID) == 0 })
		return w.lostMajority(s.Groups[max(0, i)].ID)
	case "pause":
		return namedObstacle{isTrue: s.Holds.Pause.IsOn(), remove: w.ordering(topology.ResumeMoves{})}
	case "cancellation":
		return namedObstacle{isTrue: s.Holds.Cancellation.IsOn() || len(s.Holds.Spared) > 0, remove: w.ordering(topology.ResumeMoves{})}
	case "maintenance", fmt.Sprint("wait-", int(WaitsForMaintenance)):
		var ends []topology.Command
		for _, m := range s.Maintenances {
			ends = append(ends, topology.MaintainNode{Node: m.Node, End: true})
		}
		return namedObstacle{isTrue: len(ends) > 0, remove: w.ordering(ends...)}
	}
	return namedObstacle{}
}

func (w *wideWorld) obstacleOfWarning(text string) namedObstacle {
	s, says := w.state, func(part string) bool { return strings.Contains(text, part) }
	inLeaderZone := slices.DeleteFunc(w.usableNodes(), func(id raft.NodeID) bool { return w.node(id).Zone != s.Policy.LeaderZone })
	largest := int64(0)
	for _, g := range s.Groups {
		largest = max(largest, w.sizeOf(g.ID))
	}
	switch {
	case says("no node of that zone"):
		return namedObstacle{isTrue: len(inLeaderZone) == 0, remove: w.addNodeIn(s.Policy.LeaderZone)}
	case says("balancing is off"):
		return namedObstacle{isTrue: s.Policy.Paused, remove: w.ordering(topology.Set{Name: topology.SettingBalancing, Number: 1})}
	case says("disks of that zone"):
		// Shards that are on their way may take the room, and this counts as balancing, which stops at 80 %.
		return w.fullDisks(largest, inLeaderZone...).orIf(func(id raft.NodeID) bool { return w.fillWith(id, largest+w.dueBytes()) > 0.799 }, inLeaderZone)
	case says("replicas are pinned"):
		var unpins []topology.Command
		for _, p := range s.Placements {
			if len(p.Pins) > 0 {
				unpins = append(unpins, topology.UnpinReplicas{Group: p.Group})
			}
		}
		return namedObstacle{isTrue: len(unpins) > 0, remove: w.ordering(unpins...)}
	case says("a disk would be"), says("its disk would be"):
		return w.fullDisks(largest, slices.DeleteFunc(w.allNodes(), func(id raft.NodeID) bool { return !w.fullDisks(largest, id).isTrue })...)
	}
	return namedObstacle{}
}

// orIf also counts the obstacle as true if the condition holds for all the nodes.
func (o namedObstacle) orIf(holds func(raft.NodeID) bool, nodes []raft.NodeID) namedObstacle {
	o.isTrue = o.isTrue || (len(nodes) > 0 && len(topology.Without(nodes, holds)) == 0)
	return o
}

// dueBytes returns the size of the shards that are not in their assigned groups.
func (w *wideWorld) dueBytes() (bytes int64) {
	for shard, owner := range w.state.Owners() {
		if w.state.Shards[shard].Group != owner {
			bytes += w.shardBytes[shard]
		}
	}
	return bytes
}

// worldFillMax is the manual's limit, less an allowance for rounding.
const worldFillMax = 0.849

// fullDisks is true if none of the nodes has room for the bytes.
func (w *wideWorld) fullDisks(bytes int64, nodes ...raft.NodeID) namedObstacle {
	enlarge := func() {
		for _, id := range nodes {
			disk := &w.hardware(id).Disk
			disk.Total = 2*disk.Total + 4*uint64(bytes)
			disk.Free = disk.Total
		}
	}
	isFull := func(id raft.NodeID) bool {
		disk := w.hardware(id).Disk
		return w.fillWith(id, bytes) >= worldFillMax || w.takenWith(id, bytes) >= int64(disk.Free)-int64(disk.Reserve)
	}
	return namedObstacle{remove: enlarge}.orIf(isFull, nodes)
}

// downNodes is true if one of the selected nodes does not run. Those that cannot return are removed.
func (w *wideWorld) downNodes(selected func(raft.NodeID) bool) namedObstacle {
	down := w.nodesWhere(func(n topology.Node) bool { return !w.alive(n.ID) && selected(n.ID) })
	return namedObstacle{isTrue: len(down) > 0, remove: func() {
		for _, id := range down {
			if !w.restart(id) {
				_ = w.order(topology.RemoveNode{Node: id}) // It is refused until the others are back.
			}
		}
	}}
}

func (w *wideWorld) lostMajority(group raft.GroupID) namedObstacle {
	o := w.downNodes(func(id raft.NodeID) bool {
		return slices.ContainsFunc(w.members[group], func(m shardmap.Member) bool { return m.Node == id })
	})
	return namedObstacle{isTrue: w.leader(group) == 0, remove: func() {
		o.remove()
		w.recoverGroup(group)
	}}
}

func (w *wideWorld) addNodeIn(zone string) func() {
	return func() { w.join(machine{zone, 4, 1000 * gb}) }
}

func (w *wideWorld) ordering(orders ...topology.Command) func() {
	return func() {
		for _, c := range orders {
			if err := w.order(c); err != nil {
				w.fail("the order that removes an obstacle is refused: %v", err)
			}
		}
	}
}
