package virtual

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// noticeMax is how long the planner may act on a node or a setting as it was before. It notices a dead node after 5
	// seconds (docs/internals/coordinator.md), and the test may see the result one order later.
	noticeMax = 7*time.Second + orderTimeout
	// restMin is longer than the 30 seconds for which the planner waits after a move.
	restMin = 35 * time.Second
	// silenceMax is longer than the wait for a lost zone, and than the two minutes after which a stall is reported.
	silenceMax = 4 * time.Minute
	// restWaitMax ends a history in which the map keeps changing.
	restWaitMax = 12 * time.Minute
)

// copyWatch follows the copies of data from one shard map to the next.
type copyWatch struct {
	// replicas is the setting. Until lowUntil, an operation may be under way that was planned for the number low.
	replicas, low int
	lowUntil      time.Time
	// made counts the shards that have moved, and the new voters of groups that have shards.
	made int
}

func (w *copyWatch) noteReplicas(replicas int) {
	w.low, w.lowUntil = w.fewestWanted(0), time.Now().Add(noticeMax)
	w.replicas = replicas
}

// fewestWanted returns the number of replicas to which the planner may reduce a group.
func (w *copyWatch) fewestWanted(group uint64) int {
	fewest := w.replicas
	if time.Now().Before(w.lowUntil) {
		fewest = min(fewest, w.low)
	}
	if group == uint64(raft.ConfigGroup) {
		return min(fewest, 3)
	}
	return fewest
}

// watchCopies checks that a change of the map takes no good copy that a group needs.
func (h *anyHistory) watchCopies(before, after *v1.ShardMap) {
	if after.Replicas != before.Replicas {
		h.copies.noteReplicas(int(after.Replicas))
	}
	hasShards := make(map[uint64]bool)
	for shard, a := range before.Shards {
		hasShards[a.Group] = true
		if after.Shards[shard].Group != a.Group {
			h.copies.made++
		}
	}
	for _, old := range before.Groups {
		i := slices.IndexFunc(after.Groups, func(g *v1.Group) bool { return g.Id == old.Id })
		if i < 0 {
			continue
		}
		// A node that has just started or stopped counts in the planner's favour.
		goodBefore, goodAfter, oldVoters := 0, 0, votersOf(old)
		for _, m := range oldVoters {
			if h.runs(m.NodeId) && !h.hasJustChanged(m.NodeId) {
				goodBefore++
			}
		}
		for _, m := range votersOf(after.Groups[i]) {
			if h.runs(m.NodeId) || h.hasJustChanged(m.NodeId) {
				goodAfter++
			}
			if hasShards[old.Id] && !slices.ContainsFunc(oldVoters, func(o *v1.GroupMember) bool { return o.ReplicaId == m.ReplicaId }) {
				h.copies.made++
			}
		}
		isNeeded := hasShards[old.Id] || old.Id == uint64(raft.ConfigGroup)
		if isNeeded && goodAfter < min(goodBefore, h.copies.fewestWanted(old.Id)) {
			h.t.Errorf("a group went from %d good copies to %d without a failure: from %v to %v", goodBefore, goodAfter, old, after.Groups[i])
		}
	}
}

func (h *anyHistory) hasJustChanged(id uint64) bool {
	i := slices.Index(h.Servers(), h.nodeOf(id).GetAddr())
	return i >= 0 && time.Since(h.machines[i].changedAt) < noticeMax
}

// awaitRest waits until the map has stopped changing, and checkGoals is content.
func (h *anyHistory) awaitRest() {
	h.t.Helper()
	h.changedAt = time.Now()
	for end := time.Now().Add(restWaitMax); ; {
		h.pass(5 * time.Second)
		err := errors.New("the map keeps changing")
		if time.Since(h.changedAt) >= restMin {
			err = h.checkGoals()
		}
		if err == nil {
			h.logf("at rest")
			return
		}
		if time.Now().After(end) || time.Since(h.changedAt) >= silenceMax {
			h.t.Fatalf("the cluster does not come to rest: %v", err)
		}
	}
}

// restingFacts is what an operator can see.
type restingFacts struct {
	status   *v1.ClusterStatus
	queue    *v1.ListCopiesResponse
	config   *v1.Config
	settings map[string]string
}

func (h *anyHistory) readFacts() (f restingFacts, err error) {
	ctx, cancel := context.WithTimeout(h.t.Context(), recoveryMax)
	defer cancel()
	i := h.machineOf(h.runningIDs()[0])
	var errs [4]error
	var settings *v1.ClusterSettings
	f.status, errs[0] = h.StatusAt(i)
	f.queue, errs[1] = v1.NewCopiesClient(h.Conn(i)).ListCopies(ctx, &v1.ListCopiesRequest{Confirm: true, Limit: 1})
	f.config, errs[2] = h.ClusterClient(i).GetConfig(ctx, new(v1.GetConfigRequest))
	settings, errs[3] = v1.NewSettingsClient(h.Conn(i)).GetSettings(ctx, new(v1.GetSettingsRequest))
	f.settings = make(map[string]string)
	for _, s := range settings.GetSettings() {
		f.settings[s.Name] = s.Value
	}
	return f, errors.Join(errs[:]...)
}

// unmetGoal is a goal, and the obstacle that the test knows of, or "".
type unmetGoal struct{ text, obstacle string }

// These are the obstacles that are checked against the warnings.
const (
	obstacleDisk  = "a disk is full"
	obstacleNodes = "no node can take a replica"
)

// checkGoals returns an error unless each goal is reached, or has an obstacle of which the status warns.
func (h *anyHistory) checkGoals() error {
	f, err := h.readFacts()
	if err != nil {
		return err
	}
	health := report.Judge(f.status, time.Now())
	alarms := health.ConcernsOfKind(concern.Stalled, concern.CannotPlace, concern.MoveHeld, concern.FewCopies, concern.LastCopy)
	unmet := h.unmetGoals(f)
	for _, goal := range unmet {
		if goal.obstacle == "" {
			return fmt.Errorf("%s, and nothing is in the way; the status says %v, and the planner %v", goal.text, health.Concerns, f.queue.Obstacles)
		}
	}
	switch {
	case len(unmet) > 0 && len(alarms) == 0:
		return fmt.Errorf("%q, but the status only says %v", unmet, health.Concerns)
	case len(unmet) > 0:
		h.logf("unmet: %q; the status says %v", unmet, alarms)
		return h.checkCauses(unmet, alarms)
	case len(alarms) > 0:
		return fmt.Errorf("the goals are reached, but the status says %v", alarms)
	}
	for _, o := range f.queue.Obstacles {
		// Balancing may wait for a disk, or for the end of a probation.
		if o.Kind != v1.BalanceObstacle_KIND_BLOCKED || (!h.hasFullDisk() && !h.hasProbation()) {
			return fmt.Errorf("the goals are reached, but the planner says %v", f.queue.Obstacles)
		}
	}
	if weak := health.ConcernsOfKind(concern.WeakZone); len(weak) > 0 && weak[0].Level == report.Problem && !h.hasFullDisk() && !h.hasProbation() {
		return errors.New(weak[0].Text)
	}
	return nil
}

// checkCauses returns an error unless the warnings name the lack of room or of nodes, and blame no disk that has room.
func (h *anyHistory) checkCauses(unmet []unmetGoal, alarms []report.Concern) error {
	text := fmt.Sprint(alarms)
	blamesDisk := strings.Contains(text, "% full") || strings.Contains(text, "free disk space")
	blamesNodes := strings.Contains(text, "new node") || strings.Contains(text, "a node that can take")
	needsCause := slices.ContainsFunc(unmet, func(g unmetGoal) bool { return g.obstacle == obstacleDisk || g.obstacle == obstacleNodes })
	switch {
	case blamesDisk && !h.hasFullDisk():
		return fmt.Errorf("no disk is full, but the status says %v", alarms)
	case needsCause && !blamesDisk && !blamesNodes, strings.Contains(text, "the cause is not known"):
		return fmt.Errorf("%q, but the status does not name the obstacle: %v", unmet, alarms)
	}
	return nil
}

// unmetGoals compares the cluster with its settings and orders. It does not ask the planner.
func (h *anyHistory) unmetGoals(f restingFacts) (unmet []unmetGoal) {
	var fullDisk string
	if h.hasFullDisk() {
		fullDisk = obstacleDisk
	}
	for _, g := range h.latest.Groups {
		voters := votersOf(g)
		staying := slices.DeleteFunc(slices.Clone(voters), func(m *v1.GroupMember) bool { return !h.stays(m.NodeId) })
		free := h.nodesWhere(func(n *v1.Node) bool { return h.canTakeReplicas(n) && !isMemberOf(g, n.Id) })
		want, obstacle := h.copies.replicas, ""
		if g.Id == uint64(raft.ConfigGroup) {
			want = len(voters)
		}
		if len(staying) < want && len(free) == 0 {
			obstacle = obstacleNodes
		}
		if len(staying) != want || len(g.Members) != want {
			unmet = append(unmet, unmetGoal{fmt.Sprintf("group %d has %d members and %d voters that stay, want %d", g.Id, len(g.Members), len(staying), want), obstacle})
		}
		if g.Id == uint64(raft.ConfigGroup) {
			continue
		}
		if !slices.ContainsFunc(f.config.Groups, func(wanted *v1.Group) bool { return wanted.Id == g.Id }) {
			unmet = append(unmet, unmetGoal{fmt.Sprintf("group %d is not removed", g.Id), fullDisk})
		}
		zone := f.settings["leader-zone"]
		if zone != "any" && !slices.ContainsFunc(staying, func(m *v1.GroupMember) bool { return h.nodeOf(m.NodeId).Zone == zone }) {
			unmet = append(unmet, unmetGoal{fmt.Sprintf("group %d has no replica in the leader-zone", g.Id), h.leaderZoneObstacle(f, zone)})
		}
	}
	for _, m := range f.config.GetPins().GetMoving() {
		unmet = append(unmet, unmetGoal{fmt.Sprintf("the replica of group %d is not on node %d", m.Group, m.ToNode), fullDisk})
	}
	for shard, a := range h.latest.Shards {
		if owner := f.config.Shards[shard]; a.Group != owner {
			unmet = append(unmet, unmetGoal{fmt.Sprintf("shard %d is not in group %d", shard, owner), fullDisk})
		}
	}
	for _, m := range f.status.Moves {
		unmet = append(unmet, unmetGoal{fmt.Sprintf("move %d has not ended", m.Id), fullDisk})
	}
	return unmet
}

func (h *anyHistory) leaderZoneObstacle(f restingFacts, zone string) string {
	switch {
	case len(h.nodesWhere(func(n *v1.Node) bool { return n.Zone == zone && h.canTakeReplicas(n) })) == 0:
		return "no node of the zone can take a replica"
	case f.settings["balancing"] == "off":
		return "balancing is off"
	case len(f.config.GetPins().GetPlaced()) > 0:
		return "replicas are pinned"
	}
	return ""
}

// stays reports whether a node runs, and is not drained.
func (h *anyHistory) stays(id uint64) bool { return h.runs(id) && h.nodeOf(id).State == "up" }

func (h *anyHistory) canTakeReplicas(n *v1.Node) bool {
	return h.stays(n.Id) && !n.OnProbation && !h.machines[h.machineOf(n.Id)].disk.isFull.Load()
}

func (h *anyHistory) hasFullDisk() bool {
	return slices.ContainsFunc(h.RunningNodes(), func(i int) bool { return h.machines[i].disk.isFull.Load() })
}

func (h *anyHistory) hasProbation() bool { return len(h.nodesWhere((*v1.Node).GetOnProbation)) > 0 }

// removeObstacles frees the disks, and adds the nodes that the groups lack. It reports whether it has changed anything.
func (h *anyHistory) removeObstacles() bool {
	f, err := h.readFacts()
	if err != nil {
		h.t.Fatal(err)
	}
	if len(h.unmetGoals(f)) == 0 && !h.hasFullDisk() {
		return false
	}
	h.logf("all disks are free")
	for _, m := range h.machines {
		m.disk.isFull.Store(false)
	}
	for range max(h.copies.replicas, len(votersOf(h.latest.Groups[0]))) - len(h.nodesWhere(h.canTakeReplicas)) {
		h.start(h.addMachine())
	}
	if f.settings["leader-zone"] != "any" {
		h.give(settingOrder("leader-zone", "any", "any"))
	}
	return true
}

// checkTakingBack gives an order to the resting cluster, and takes it back while its copies run.
func (h *anyHistory) checkTakingBack() {
	h.give(settingOrder("copy-rate", "64KiB", "64KiB"))
	madeAtRest := h.copies.made
	var undo drawnOrder
	switch spare, n := len(h.nodesWhere(h.canTakeReplicas))-h.copies.replicas, h.random.IntN(3); {
	case n == 0 && spare >= 2 && h.copies.replicas < 9:
		undo = h.giveAndPlanUndo(h.replicasOrder(h.copies.replicas + 2))
	case n <= 1 && spare >= 1:
		undo = h.giveAndPlanUndo(h.drawDrain())
	default:
		undo = h.growAndPlanUndo()
	}
	h.pass(pickOne(h.random, 0, time.Second, 3*time.Second))
	if !h.give(undo) {
		h.t.Fatal("the order cannot be taken back")
	}
	// A copy that is just ending counts as done.
	h.pass(time.Second)
	done := h.copies.made - madeAtRest
	h.awaitRest()
	afterwards := h.copies.made - madeAtRest - done
	h.logf("the order has made %d copies, and taking it back %d", done, afterwards)
	if limit := 2*done + 3; afterwards > limit {
		h.t.Errorf("want at most %d copies for taking it back", limit)
	}
}

func (h *anyHistory) giveAndPlanUndo(o drawnOrder) drawnOrder {
	if !h.give(o) {
		h.t.Fatal("the resting cluster has refused an order")
	}
	return o.takenBack()
}

// growAndPlanUndo starts new nodes, and waits for a while until they have a replica, or until there are new groups. It
// returns their drain.
func (h *anyHistory) growAndPlanUndo() drawnOrder {
	first, groups, awaitsGroups := len(h.Nodes), len(h.latest.Groups), h.random.IntN(2) == 0
	for range 1 + h.random.IntN(3) {
		h.start(h.addMachine())
	}
	var added []uint64
	for range restMin / time.Second {
		h.pass(time.Second)
		added = h.nodesWhere(func(n *v1.Node) bool { return h.machineOf(n.Id) >= first })
		hasNewNode := func(g *v1.Group) bool {
			return slices.ContainsFunc(added, func(id uint64) bool { return isMemberOf(g, id) })
		}
		hasBegun := len(h.latest.Groups) > groups || (!awaitsGroups && slices.ContainsFunc(h.latest.Groups[1:], hasNewNode))
		if len(added) == len(h.Nodes)-first && hasBegun {
			break
		}
	}
	return drawnDrain(added)
}
