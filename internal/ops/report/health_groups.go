package report

import (
	"fmt"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file contains the checks of Judge that concern groups.

func (j *judge) checkLosses() {
	for _, loss := range Losses(j.status) {
		j.add(Problem, concern.BeyondRepair, "%s: %s", loss.Text(), strings.Join(loss.Commands, "; ")).Command = strings.Join(loss.Commands, " && ")
	}
}

// checkLeaders reports the groups that do not serve.
func (j *judge) checkLeaders() {
	for _, g := range j.status.GetGroups() {
		if g.LeaderNode != 0 {
			if !g.Born && g.Shards > 0 {
				j.add(Problem, concern.NotReady, "waiting for: the first shards of group %d", g.Id).Group = g.Id
			}
			continue
		}
		var c *Concern
		switch lost := hasLostQuorum(j.status, g); {
		case lost && g.Id == uint64(raft.ConfigGroup):
			trouble, _ := ConfigTrouble(j.status)
			c = j.add(Problem, concern.NoQuorum, "%s", trouble)
			c.Command = "flotilla config recover --help"
		case lost:
			c = j.add(Problem, concern.NoQuorum, "group %d has no leader and no quorum, so its %s cannot be used: start %s again, "+
				"or %s", g.Id, phrase.Count(g.Shards, "shard"), joinNames(j.unavailableVoters(g)), j.lastResort(g))
			c.Command = fmt.Sprintf("flotilla group recover %d", g.Id)
		case j.isEmpty(g):
			continue
		default:
			c = j.add(Problem, concern.NoLeader, "group %d has no leader", g.Id)
			c.Command = fmt.Sprintf("flotilla explain group %d", g.Id)
		}
		c.Group = g.Id
	}
}

// lastResort says what to do with a group whose majority does not come back.
func (j *judge) lastResort(g *flotillav1.GroupStatus) string {
	hasReplica := slices.ContainsFunc(g.Replicas, func(r *flotillav1.ReplicaStatus) bool { return IsServing(j.nodes[r.NodeId]) })
	if hasReplica || g.Shards == 0 {
		return "recover the group if they are lost for good"
	}
	return fmt.Sprintf("recover the group once one is back. If all are lost for good, give up its keys with "+
		"`flotilla group remove %d` and `flotilla shard remake --group %[1]d`", g.Id)
}

// unavailableVoters names the nodes of a group's voters that are down or removed.
func (j *judge) unavailableVoters(g *flotillav1.GroupStatus) (names []string) {
	for _, r := range g.Replicas {
		if r.Role != "learner" && !IsServing(j.nodes[r.NodeId]) {
			names = append(names, j.name(r.NodeId))
		}
	}
	return names
}

// checkCopies reports the groups with less redundancy than they should have.
func (j *judge) checkCopies(survival Survival) {
	for _, shortage := range survival.Problems() {
		kind := concern.FewCopies
		if shortage.Copies <= 1 {
			kind = concern.LastCopy
		}
		j.add(Problem, kind, "%s", shortage.Text)
	}
	reported := make(map[uint64]bool)
	for _, group := range survival.ShortGroups {
		reported[group.ID] = group.Failures >= 0
	}
	var others groupsByText
	for _, g := range j.status.GetGroups() {
		if reported[g.Id] || g.LeaderNode == 0 {
			continue
		}
		if downNodes := j.unavailableVoters(g); len(downNodes) > 0 {
			others.add(g.Id, fmt.Sprintf("%d of %d replicas down, on %s", len(downNodes), len(g.Replicas), joinNames(downNodes)))
		} else if n := j.countReplicas(g); n.failures < 0 && n.voters > 0 {
			others.add(g.Id, "no majority of replicas that are known to have caught up")
		}
	}
	for text, groups := range others.all {
		j.add(Problem, concern.FewCopies, "%s %s", groupsHave(groups), text)
	}
}

func (j *judge) checkZones(survival Survival) {
	if text := survival.ZoneWarning(j.status); survival.weakZoneIsProblem(j.status) {
		j.add(Problem, concern.WeakZone, "%s", text)
	} else if text != "" {
		j.add(Warning, concern.WeakZone, "%s", text)
	}
	if len(survival.nodesWithoutZone) > 0 {
		j.add(Warning, concern.NoZone, "%s, unlike the other nodes, so replicas may share a zone unnoticed: restart with --zone", survival.unzonedText())
	}
}

// checkGroupSpace reports the groups that refuse new data for lack of disk space.
func (j *judge) checkGroupSpace() {
	isLowOnSpace := make(map[uint64]bool)
	for _, n := range j.status.GetNodes() {
		isLowOnSpace[n.Node.GetId()] = isBelowReserve(n)
	}
	var fullGroups []uint64
	for _, g := range j.status.GetGroups() {
		voters, up, withSpace := 0, 0, 0
		for _, r := range g.Replicas {
			if r.Role == "learner" {
				continue
			}
			voters++
			if !IsServing(j.nodes[r.NodeId]) {
				continue
			}
			up++
			if !isLowOnSpace[r.NodeId] {
				withSpace++
			}
		}
		if g.Id != uint64(raft.ConfigGroup) && up > voters/2 && withSpace <= voters/2 {
			fullGroups = append(fullGroups, g.Id)
		}
	}
	if len(fullGroups) > 0 {
		j.add(Problem, concern.WritesRefused, "%s no room for new data: delete data or enlarge the disks", groupsHave(fullGroups))
	}
}

func (j *judge) checkTransactions() {
	for _, w := range j.status.GetTxnWaits() {
		if IsTxnProblem(w) {
			j.add(Problem, concern.TransactionsWait, "%s", TxnWaitText(j.status, w))
		}
	}
}
