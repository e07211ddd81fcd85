package shardctrler

import (
	"container/list"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// refreshEvery is how long a result is reused before the groups are examined again.
	refreshEvery = 500 * time.Millisecond
	// revisionsRetention is how long the revisions are kept after the last call.
	revisionsRetention = time.Minute
	// A readiness check examines every replica. So, to limit its cost, a ready node pauses between checks for
	// readyPauseFactor times the duration of the last check, and at most for readyPauseMax.
	readyPauseFactor = 1000
	readyPauseMax    = 10 * time.Second
	// busyFor is how long after its last Raft activity a group is still examined for moves and transactions. It must
	// exceed the second until a waiting move or transaction is first reported. A group stays busy for as long as it
	// reports one.
	busyFor = 6 * time.Second
	// sizesEvery is how often all groups are asked for their size. Flushes and compactions change it without any Raft activity.
	sizesEvery = 2 * time.Second
	// fullScanEvery is how often all groups are asked for their load. Otherwise only the busy groups are asked. That
	// misses stale reads, which cause load without any Raft activity.
	fullScanEvery = 30 * time.Second
	// lagStep is the granularity of reported lags. The followers of a busy group are always a few entries behind,
	// and that should not count as a change.
	lagStep = 256
)

// revisionTracker numbers the changes of the groups that this node leads, so that a caller can ask for only the changes
// since a revision. It does no work between calls.
type revisionTracker struct {
	// mu guards the fields below. It is held while waiting for the groups' workers, which delays only other
	// callers.
	mu sync.Mutex
	// refreshedAt is the time of the last refresh.
	refreshedAt time.Time
	// first is the first revision. It is random, so that a revision of an earlier process is not mistaken for a
	// valid one.
	first  uint64
	latest uint64
	groups map[raft.GroupID]*trackedGroup
	// byRecency holds the *trackedGroup values, most recently changed first.
	byRecency list.List
	replicas  int

	// busy holds the groups that may have moves, transactions or load. There are usually few.
	busy map[raft.GroupID]*trackedGroup
	// fullScanAt is when the method loads last examined all groups.
	fullScanAt time.Time
	// sizesAt is when the sizes of all groups were last updated.
	sizesAt time.Time
	moves   []*flotillav1.MoveReport
	waits   []*flotillav1.TxnWait

	// incomplete is true if the last refresh could not reach all groups.
	incomplete bool

	// nextReadyCheck is when readiness is checked next.
	nextReadyCheck time.Time
	ready          bool
	waitingFor     []*flotillav1.Wait
}

// trackedGroup is a group with the revision of its last change.
type trackedGroup struct {
	id       raft.GroupID
	revision uint64
	term     raft.Term
	// status is never modified. It is nil if the node no longer leads the group.
	status  *flotillav1.GroupStatus
	element *list.Element

	// activeAt is when the group was last active.
	activeAt time.Time
	// hasLoad is true if the group had load at the last check.
	hasLoad bool
}

// reportSince returns a report with only the groups that have changed since the revision in r.
func (c *Controller) reportSince(host Host, r *flotillav1.GetNodeReportRequest) *flotillav1.NodeReport {
	v := &c.revisions
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	if now.Sub(v.refreshedAt) >= refreshEvery {
		v.refresh(c, host)
	}
	if !v.ready || now.After(v.nextReadyCheck) {
		began := time.Now()
		v.ready, v.waitingFor = c.options.Home.Readiness()
		v.nextReadyCheck = now.Add(min(max(refreshEvery, readyPauseFactor*time.Since(began)), readyPauseMax))
	}
	report := &flotillav1.NodeReport{Replicas: uint64(v.replicas), Revision: v.latest, Moves: v.moves, TxnWaits: v.waits, Ready: v.ready, Waits: v.waitingFor}
	v.addGroups(report, r.GetGroupsAfter())
	if r.HotKeys {
		report.Loads = v.loads(c.options.Shards)
	}
	return report
}

// addGroups adds the groups that have changed since a revision, or all groups if the revision is unknown.
func (v *revisionTracker) addGroups(report *flotillav1.NodeReport, afterRevision uint64) {
	report.Partial = afterRevision >= v.first && afterRevision <= v.latest
	for e := v.byRecency.Front(); e != nil; e = e.Next() {
		g := e.Value.(*trackedGroup)
		switch {
		case report.Partial && g.revision <= afterRevision:
			return
		case g.status != nil:
			report.Groups = append(report.Groups, g.status)
		case report.Partial:
			report.Left = append(report.Left, uint64(g.id))
		}
	}
}

// loads returns the loads of the groups that have any.
func (v *revisionTracker) loads(shards ShardReporter) (loads []*flotillav1.GroupLoad) {
	groups := v.busy
	if now := time.Now(); now.Sub(v.fullScanAt) >= fullScanEvery {
		groups, v.fullScanAt = v.groups, now
	}
	for id, g := range groups {
		if g.status == nil || id == raft.ConfigGroup {
			continue
		}
		load := shards.Load(id, g.term, true /* keys */)
		g.hasLoad = len(load.GetShards()) > 0 || load.GetRequestsPerS() > 0
		if g.hasLoad {
			loads = append(loads, load)
			v.busy[id] = g
		}
	}
	return loads
}

// freeIfUnused drops the tracked groups if nobody has asked for changes for revisionsRetention. It does nothing while
// a call is in progress.
func (v *revisionTracker) freeIfUnused() {
	if !v.mu.TryLock() {
		return
	}
	defer v.mu.Unlock()
	if v.groups != nil && time.Since(v.refreshedAt) >= revisionsRetention {
		v.groups, v.busy, v.moves, v.waits = nil, nil, nil, nil
		v.byRecency.Init()
	}
}

// refresh records what has changed since the last call.
func (v *revisionTracker) refresh(c *Controller, host Host) {
	if len(v.groups) > 2*v.replicas+1000 {
		// Start over, because most of the tracked groups are ones that this node no longer leads.
		v.groups = nil
		v.byRecency.Init()
	}
	changes, listsAll, complete := changesOf(host, v.groups == nil || v.incomplete)
	v.incomplete = !complete
	if v.groups == nil {
		v.groups, v.busy = make(map[raft.GroupID]*trackedGroup), make(map[raft.GroupID]*trackedGroup)
		v.first = 1 + rand.Uint64N(1<<62)
		v.latest = v.first
	}
	v.refreshedAt, v.replicas = time.Now(), changes.Replicas
	for i := range changes.Led {
		v.recordLedGroup(c, &changes.Led[i])
	}
	for _, id := range changes.Others {
		v.setStatus(id, 0, nil)
	}
	if listsAll {
		for id, g := range v.groups {
			if g.activeAt != v.refreshedAt {
				v.setStatus(id, 0, nil)
			}
		}
	}
	v.collectWaits(c.options.Shards)
	v.updateSizes(c.options.Shards)
}

func (v *revisionTracker) recordLedGroup(c *Controller, st *GroupStatus) {
	status := describeGroup(c.options.Shards, *st)
	c.addLevel(status)
	for _, r := range status.Replicas {
		if r.MatchLag > 0 {
			r.MatchLag -= r.MatchLag % lagStep
		}
		// Only the planner needs UnderWay.
		r.UnderWay = 0
	}
	v.setStatus(st.Group, st.Term, status)
	g := v.groups[st.Group]
	g.activeAt = v.refreshedAt
	if st.Group != raft.ConfigGroup {
		v.busy[st.Group] = g
	}
}

// updateSizes refreshes the sizes of all groups, if that is due.
func (v *revisionTracker) updateSizes(shards ShardReporter) {
	if v.refreshedAt.Sub(v.sizesAt) < sizesEvery {
		return
	}
	v.sizesAt = v.refreshedAt
	for id, g := range v.groups {
		if g.status == nil || id == raft.ConfigGroup {
			continue
		}
		if size := shards.Size(id); size != g.status.Size {
			status := proto.CloneOf(g.status)
			status.Size = size
			v.setStatus(id, g.term, status)
		}
	}
}

// collectWaits collects the moves and the waiting transactions of the busy groups. It also removes the groups that are
// no longer busy from that set.
func (v *revisionTracker) collectWaits(shards ShardReporter) {
	v.moves, v.waits = nil, nil
	for id, g := range v.busy {
		if g.status == nil {
			delete(v.busy, id)
			continue
		}
		moves := shards.MoveReports(id)
		v.moves = append(v.moves, moves...)
		waits := shards.TxnWaits(id)
		v.waits = append(v.waits, waits...)
		if len(moves)+len(waits) == 0 && !g.hasLoad && v.refreshedAt.Sub(g.activeAt) >= busyFor {
			delete(v.busy, id)
		}
	}
}

// setStatus gives a group a new revision if its status has changed.
func (v *revisionTracker) setStatus(id raft.GroupID, term raft.Term, status *flotillav1.GroupStatus) {
	g := v.groups[id]
	switch {
	case g == nil && status == nil:
		return
	case g == nil:
		g = &trackedGroup{id: id}
		g.element = v.byRecency.PushFront(g)
		v.groups[id] = g
	case sameStatus(g.status, status):
		return
	}
	v.latest++
	g.revision, g.term, g.status = v.latest, term, status
	v.byRecency.MoveToFront(g.element)
}

func sameStatus(a, b *flotillav1.GroupStatus) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.LeaderNode == b.LeaderNode && a.Term == b.Term && a.Born == b.Born && a.Epoch == b.Epoch && a.Joint == b.Joint &&
		proto.Equal(a.Closure, b.Closure) &&
		a.Level == b.Level && a.BackedUp == b.BackedUp && a.Size == b.Size &&
		slices.EqualFunc(a.Replicas, b.Replicas, sameReplicaStatus) && slices.EqualFunc(a.Outgoing, b.Outgoing, sameReplicaStatus)
}

func sameReplicaStatus(a, b *flotillav1.ReplicaStatus) bool {
	return a.ReplicaId == b.ReplicaId && a.NodeId == b.NodeId && a.Role == b.Role && a.MatchLag == b.MatchLag &&
		a.Suspect == b.Suspect && a.Damaged == b.Damaged
}

// changesOf returns the groups that may have changed since the last call. If the result listsAll is true, c.Led lists
// every responding group that the node leads. If a group did not respond, complete is false, and the next call
// must ask for everything.
func changesOf(host Host, wantAll bool) (c Changes, listsAll, complete bool) {
	if !wantAll {
		if c, ok := host.Changes(false /* all */); ok {
			return c, false, true
		}
	}
	if c, ok := host.Changes(true /* all */); ok {
		return c, true, true
	}
	statuses := host.Statuses()
	c.Replicas = len(statuses)
	c.Led = slices.DeleteFunc(statuses, func(st GroupStatus) bool { return !st.IsLeader })
	return c, true, false
}
