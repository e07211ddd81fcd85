package verifier

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file turns the results of the checks for damaged data into commands for the config group, and into the part of the
// cluster's status that says when everything was last verified, and which damage cannot be repaired (the losses).

// The checks are overdue if the oldest is older than overduePeriods times the setting verify-every, plus overdueSlack.
// An age of two periods is normal, because a pass over the data is dated by its beginning, but is recorded only when it
// has ended.
const (
	overduePeriods = 3
	overdueSlack   = time.Minute
)

// Commands returns the commands that record the results of checks in the config group. now is that group's time in
// Unix milliseconds.
func Commands(r *flotillav1.RecordChecksRequest, now int64) (commands []topology.Command) {
	if g := r.Compared; g != nil {
		pass := topology.Pass{Group: raft.GroupID(g.Group), Began: now - g.TookMs, Bytes: g.Bytes}
		commands = append(commands, topology.ReportPasses{Passes: []topology.Pass{pass}})
	}
	if d := r.Disputed; d != nil {
		commands = append(commands, topology.ReportDispute{Group: raft.GroupID(d.Group), Shards: d.Shards})
	}
	if len(r.Findings) > 0 {
		report := topology.ReportFindings{Node: raft.NodeID(r.NodeId)}
		for _, f := range r.Findings {
			report.Findings = append(report.Findings, topology.Finding{Number: f.Number, Time: f.TimeMs, Kind: f.Kind,
				Node: raft.NodeID(f.NodeId), Group: raft.GroupID(f.Group), Text: f.Text})
		}
		commands = append(commands, report)
	}
	return commands
}

// CompletesRun reports whether a change of the state seems to end a comparison of all groups, because it has more than
// halved the age of the oldest comparison. That happens only a few times in a run, however many groups there are.
func CompletesRun(before, after *topology.State) bool {
	age := func(s *topology.State) int64 { return after.Time - s.OldestComparison().Verified }
	return 2*age(after) < age(before)
}

// Recorded returns what the config group knows about checks. now is that group's time in Unix milliseconds.
func Recorded(s *topology.State, now int64) *flotillav1.RecordedChecks {
	summary := &flotillav1.Verification{VerifiedMs: s.Checks.Verified, Found: s.Checks.Found, Repaired: s.Checks.Repaired}
	for _, f := range s.Checks.Findings {
		summary.Findings = append(summary.Findings, &flotillav1.Finding{Number: f.Number, TimeMs: f.Time, Kind: f.Kind,
			NodeId: uint64(f.Node), Group: uint64(f.Group), Text: f.Text})
	}
	for _, r := range s.Comparisons {
		if r.Disputed != 0 {
			summary.Losses = append(summary.Losses, &flotillav1.Loss{Group: uint64(r.Group), Shards: r.Shards})
		}
	}
	oldest := s.OldestComparison()
	return &flotillav1.RecordedChecks{Summary: summary, ComparedMs: oldest.Verified, OldestGroup: uint64(oldest.Group),
		SinceMs: s.Checks.Since, NowMs: now}
}

// NodeChecks is what a node has reported about its checks.
type NodeChecks struct {
	Node raft.NodeID
	// Checks is nil if the node has not responded.
	Checks *flotillav1.NodeChecks
}

// Summarize returns the state of the checks. recorded comes from the leader of the config group, and is nil if that
// has not responded. warning is "" unless the checks are overdue.
func Summarize(m *shardmap.Map, recorded *flotillav1.RecordedChecks, reports []NodeChecks) (v *flotillav1.Verification, warning string) {
	v = &flotillav1.Verification{EveryMs: m.VerifyEvery.Milliseconds()}
	for _, r := range reports {
		v.Damaged = append(v.Damaged, r.Checks.GetDamaged()...)
	}
	summary := recorded.GetSummary()
	v.Broken = brokenValues(reports)
	v.Losses = losses(m, v.Damaged, summary.GetLosses())
	if v.Partial = summary == nil; v.Partial {
		return v, ""
	}
	v.Found = summary.Found
	v.Repaired = summary.Repaired
	v.Findings = summary.Findings
	oldestCheckMs, oldestItem := oldestCheck(m, recorded, reports)
	v.VerifiedMs = max(summary.VerifiedMs, oldestCheckMs)
	uncheckedMs := recorded.NowMs - max(v.VerifiedMs, recorded.SinceMs)
	v.Overdue = v.EveryMs > 0 && recorded.SinceMs > 0 && uncheckedMs > overduePeriods*v.EveryMs+overdueSlack.Milliseconds()
	if v.Overdue {
		warning = "the checks for damage are overdue, most of all for " + oldestItem + ": run flotilla verify to see why"
	}
	return v, warning
}

// brokenValues returns the values that lack a page, sorted by group. Several replicas may know of the same ones, so the
// highest count is used.
func brokenValues(reports []NodeChecks) (all []*flotillav1.BrokenValues) {
	for _, r := range reports {
		all = append(all, r.Checks.GetBroken()...)
	}
	slices.SortStableFunc(all, func(a, b *flotillav1.BrokenValues) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(b.Count, a.Count))
	})
	return slices.CompactFunc(all, func(a, b *flotillav1.BrokenValues) bool { return a.Group == b.Group })
}

// oldestCheck returns the time since which everything has been checked, or 0. oldestItem describes the item that has
// gone unchecked longest.
func oldestCheck(m *shardmap.Map, recorded *flotillav1.RecordedChecks, reports []NodeChecks) (checkedAt int64, oldestItem string) {
	checkedAt, oldestItem = recorded.ComparedMs, fmt.Sprintf("the replicas of group %d", recorded.OldestGroup)
	hasData := make(map[raft.NodeID]bool)
	for _, g := range m.Groups {
		for _, member := range g.Members {
			hasData[member.Node] = true
		}
	}
	for _, r := range reports {
		filesReadAt := int64(0)
		if checks := r.Checks; checks != nil && checks.FilesAgeMs != nil {
			filesReadAt = max(0, recorded.NowMs-checks.GetFilesAgeMs())
		}
		if hasData[r.Node] && filesReadAt < checkedAt {
			n, _ := m.Node(r.Node)
			checkedAt, oldestItem = filesReadAt, fmt.Sprintf("the files of node %d (%s)", r.Node, n.Name)
		}
	}
	return checkedAt, oldestItem
}

// losses returns the damage that the cluster cannot repair, sorted by group.
func losses(m *shardmap.Map, damaged []*flotillav1.DamagedReplica, disputes []*flotillav1.Loss) (all []*flotillav1.Loss) {
	byGroup := make(map[raft.GroupID][]*flotillav1.DamagedReplica)
	for _, d := range damaged {
		byGroup[raft.GroupID(d.Group)] = append(byGroup[raft.GroupID(d.Group)], d)
	}
	for id, replicas := range byGroup {
		voters := votersIfAllDamaged(m, id, replicas)
		if reason, shards := lossOf(voters); reason != "" {
			all = append(all, &flotillav1.Loss{Group: uint64(id), Shards: shards, Reason: reason, LastNode: lastNotHalted(voters)})
		}
	}
	for _, d := range disputes {
		all = append(all, &flotillav1.Loss{Group: d.Group, Shards: d.Shards, Disputed: true, Reason: "its replicas differ, and no majority of them agrees"})
	}
	for _, loss := range all {
		if len(loss.Shards) > 0 {
			continue
		}
		for shard, a := range m.Shards {
			if uint64(a.Group) == loss.Group {
				loss.Shards = append(loss.Shards, uint64(shard))
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *flotillav1.Loss) int { return cmp.Compare(a.Group, b.Group) })
	return all
}

// HasHalted reports whether a group is beyond repair and all its voters, or all but one, have halted. The halted
// voters may be a majority that can elect a leader, but they cannot serve clients.
func HasHalted(m *shardmap.Map, group raft.GroupID, reports []*flotillav1.NodeReport) bool {
	var damaged []*flotillav1.DamagedReplica
	for _, r := range reports {
		damaged = append(damaged, r.GetChecks().GetDamaged()...)
	}
	voters := votersIfAllDamaged(m, group, damaged)
	reason, _ := lossOf(voters)
	return reason != "" && len(notHalted(voters)) <= 1
}

// votersIfAllDamaged returns the voters of a group, or nil if any of them has reported no damage. That voter may
// have a good copy, even if it is down.
func votersIfAllDamaged(m *shardmap.Map, id raft.GroupID, damaged []*flotillav1.DamagedReplica) (voters []*flotillav1.DamagedReplica) {
	g, _ := m.Group(id)
	for _, member := range g.Members {
		i := slices.IndexFunc(damaged, func(d *flotillav1.DamagedReplica) bool {
			return d.Group == uint64(g.ID) && d.NodeId == uint64(member.Node)
		})
		switch _, exists := m.Node(member.Node); {
		case !exists: // A node that was removed cannot bring its copy back.
		case member.Learner:
		case i < 0:
			return nil
		default:
			voters = append(voters, damaged[i])
		}
	}
	return voters
}

// notHalted returns the replicas that have not halted.
func notHalted(voters []*flotillav1.DamagedReplica) []*flotillav1.DamagedReplica {
	return slices.DeleteFunc(slices.Clone(voters), (*flotillav1.DamagedReplica).GetHalted)
}

// lastNotHalted returns the node of the only voter that has not halted, or 0.
func lastNotHalted(voters []*flotillav1.DamagedReplica) uint64 {
	if running := notHalted(voters); len(running) == 1 {
		return running[0].NodeId
	}
	return 0
}

// haltCause returns a clause that names the background work at which a voter has halted, or "" if none has. Without it,
// an operator would look for a client's write in vain.
func haltCause(voters []*flotillav1.DamagedReplica) string {
	for _, d := range voters {
		if d.HaltedAt != "" {
			return ", because " + d.HaltedAt + " needs an unreadable record"
		}
	}
	return ""
}

// lossOf returns why a group with these damaged voters cannot be repaired, or "" if a repair may be possible. If the
// returned list of shards is empty, any shard may be affected.
func lossOf(voters []*flotillav1.DamagedReplica) (reason string, shards []uint64) {
	running := notHalted(voters)
	anyRunning := len(running) > 0
	switch {
	case len(voters) == 0:
		return "", nil
	case len(voters) == 1 && anyRunning:
		return "its only replica has unreadable records", voters[0].Shards
	case len(voters) == 1:
		return "its only replica is damaged and has stopped" + haltCause(voters), nil
	case !anyRunning:
		return "all its replicas are damaged and have stopped" + haltCause(voters), nil
	}
	for _, d := range running {
		if !d.Lost {
			continue
		}
		reason = "none of its replicas can read some records"
		if len(running) < len(voters) {
			reason = "some records are unreadable, and the replicas that may have them have stopped at earlier writes"
		}
		if len(d.Shards) == 0 {
			return reason, nil
		}
		shards = append(shards, d.Shards...)
	}
	return reason, slices.Compact(slices.Sorted(slices.Values(shards)))
}
