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
	// lookAgain is how old the answer may be that the next caller gets.
	lookAgain = 500 * time.Millisecond
	// revisionsKept is for how long after a call the revisions are kept.
	revisionsKept = time.Minute
	// readyRest is the pause before a node that was ready checks again whether it is, as a multiple of the time
	// that the last check took: it looks at each replica. readyRestMax is its limit.
	readyRest    = 1000
	readyRestMax = 10 * time.Second
	// busyFor is for how long after the last step of a group the node looks for moves and transactions in
	// it. Those that wait are reported after a second, and from then on it looks until they end. A size follows
	// within five.
	busyFor = 6 * time.Second
	// combEvery is how often all groups are asked for their load. Only stale reads can cause load without a step
	// of the group.
	combEvery = 30 * time.Second
	// lagStep is by how many entries a lag has to change to count. Followers of a busy group are some
	// entries behind at any moment.
	lagStep = 256
)

// revisions number the changes of the groups that this node leads, so that a caller who names a
// revision gets only what has changed since. Without calls it does nothing.
type revisions struct {
	mu       sync.Mutex // guards what follows; held while the groups' workers answer, which delays only other callers
	at       time.Time  // of the last look
	first    uint64     // random, so that no caller names a revision of an earlier process by accident
	latest   uint64
	groups   map[raft.GroupID]*revised
	order    list.List // of *revised, those that changed last first
	replicas int

	busy   map[raft.GroupID]*revised // groups that may have moves, transactions or load: usually few
	combed time.Time                 // when loads last looked at all groups
	moves  []*flotillav1.MoveReport
	waits  []*flotillav1.TxnWait

	incomplete bool // the last look could not ask for all groups

	readyAt time.Time // when to check again
	ready   bool
	waiting []string
}

// revised is a group with the revision in which it changed last.
type revised struct {
	id       raft.GroupID
	revision uint64
	term     raft.Term
	status   *flotillav1.GroupStatus // never modified; nil: the node does not lead the group any more
	element  *list.Element

	stepped time.Time // when something last happened to the group
	loaded  bool      // it had load when that was last asked for
}

// reportSince reports the groups that have changed since a revision, and what else is asked for.
func (c *Controller) reportSince(host Host, r *flotillav1.GetNodeReportRequest) *flotillav1.NodeReport {
	v := &c.revisions
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	if now.Sub(v.at) >= lookAgain {
		v.refresh(c, host)
	}
	if !v.ready || now.After(v.readyAt) {
		began := time.Now()
		v.ready, v.waiting = c.options.Ready()
		v.readyAt = now.Add(min(max(lookAgain, readyRest*time.Since(began)), readyRestMax))
	}
	report := &flotillav1.NodeReport{Replicas: uint64(v.replicas), Revision: v.latest, Moves: v.moves, TxnWaits: v.waits, Ready: v.ready, WaitingFor: v.waiting}
	v.addGroups(report, r.GetGroupsAfter())
	if r.HotKeys {
		report.Loads = v.loads(c.options.Shards)
	}
	return report
}

// addGroups adds the groups that have changed since a revision, or all groups if the revision is unknown.
func (v *revisions) addGroups(report *flotillav1.NodeReport, after uint64) {
	report.Partial = after >= v.first && after <= v.latest
	for e := v.order.Front(); e != nil; e = e.Next() {
		g := e.Value.(*revised)
		switch {
		case report.Partial && g.revision <= after:
			return
		case g.status != nil:
			report.Groups = append(report.Groups, g.status)
		case report.Partial:
			report.Left = append(report.Left, uint64(g.id))
		}
	}
}

// loads returns the loads of the groups that have any.
func (v *revisions) loads(shards Shards) (loads []*flotillav1.GroupLoad) {
	groups := v.busy
	if now := time.Now(); now.Sub(v.combed) >= combEvery {
		groups, v.combed = v.groups, now
	}
	for id, g := range groups {
		if g.status == nil || id == raft.ConfigGroup {
			continue
		}
		load := shards.Load(id, g.term, true)
		g.loaded = len(load.GetShards()) > 0
		if g.loaded {
			loads = append(loads, load)
			v.busy[id] = g
		}
	}
	return loads
}

// forget frees the memory if there was no call for a while. It does not wait for a call in progress.
func (v *revisions) forget() {
	if !v.mu.TryLock() {
		return
	}
	defer v.mu.Unlock()
	if v.groups != nil && time.Since(v.at) >= revisionsKept {
		v.groups, v.busy, v.moves, v.waits = nil, nil, nil, nil
		v.order.Init()
	}
}

// refresh records what has changed since the last call.
func (v *revisions) refresh(c *Controller, host Host) {
	if len(v.groups) > 2*v.replicas+1000 { // mostly groups that this node led long ago
		v.groups = nil
		v.order.Init()
	}
	changes, all, complete := changesOf(host, v.groups == nil || v.incomplete)
	v.incomplete = !complete
	if v.groups == nil {
		v.groups, v.busy = make(map[raft.GroupID]*revised), make(map[raft.GroupID]*revised)
		v.first = 1 + rand.Uint64N(1<<62)
		v.latest = v.first
	}
	v.at, v.replicas = time.Now(), changes.Replicas
	for i := range changes.Led {
		v.setLed(c, &changes.Led[i])
	}
	for _, id := range changes.Others {
		v.setStatus(id, 0, nil)
	}
	if all {
		for id, g := range v.groups {
			if g.stepped != v.at {
				v.setStatus(id, 0, nil)
			}
		}
	}
	v.collectWaits(c.options.Shards)
	v.updateSizes(c.options.Shards)
}

func (v *revisions) setLed(c *Controller, st *GroupStatus) {
	status := describe(c.options.Shards, *st)
	c.addLevel(status)
	for _, r := range status.Replicas {
		if r.MatchLag > 0 {
			r.MatchLag -= r.MatchLag % lagStep
		}
		r.UnderWay = 0 // only the planner needs it
	}
	v.setStatus(st.Group, st.Term, status)
	g := v.groups[st.Group]
	g.stepped = v.at
	if st.Group != raft.ConfigGroup {
		v.busy[st.Group] = g
	}
}

// updateSizes looks at the sizes of the busy groups. An estimate follows a write only after some seconds.
func (v *revisions) updateSizes(shards Shards) {
	sizes, known := shards.(GroupSizes)
	if !known {
		return
	}
	for id, g := range v.busy {
		if size := sizes.Size(id); size != g.status.Size {
			status := proto.CloneOf(g.status)
			status.Size = size
			v.setStatus(id, g.term, status)
		}
	}
}

// collectWaits collects the moves and transactions under way.
func (v *revisions) collectWaits(shards Shards) {
	v.moves, v.waits = nil, nil
	txns, _ := shards.(TxnWaits)
	for id, g := range v.busy {
		if g.status == nil {
			delete(v.busy, id)
			continue
		}
		moves := shards.MoveReports(id)
		v.moves = append(v.moves, moves...)
		var waits []*flotillav1.TxnWait
		if txns != nil {
			waits = txns.TxnWaits(id)
			v.waits = append(v.waits, waits...)
		}
		if len(moves)+len(waits) == 0 && !g.loaded && v.at.Sub(g.stepped) >= busyFor {
			delete(v.busy, id)
		}
	}
}

// setStatus gives a group a new revision if its status has changed.
func (v *revisions) setStatus(id raft.GroupID, term raft.Term, status *flotillav1.GroupStatus) {
	g := v.groups[id]
	switch {
	case g == nil && status == nil:
		return
	case g == nil:
		g = &revised{id: id}
		g.element = v.order.PushFront(g)
		v.groups[id] = g
	case sameStatus(g.status, status):
		return
	}
	v.latest++
	g.revision, g.term, g.status = v.latest, term, status
	v.order.MoveToFront(g.element)
}

func sameStatus(a, b *flotillav1.GroupStatus) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.LeaderNode == b.LeaderNode && a.Term == b.Term && a.Born == b.Born && a.Epoch == b.Epoch && a.Joint == b.Joint &&
		proto.Equal(a.Closure, b.Closure) &&
		a.Level == b.Level && a.BackedUp == b.BackedUp && a.Size == b.Size && slices.EqualFunc(a.Replicas, b.Replicas, func(a, b *flotillav1.ReplicaStatus) bool {
		return a.ReplicaId == b.ReplicaId && a.NodeId == b.NodeId && a.Role == b.Role && a.MatchLag == b.MatchLag && a.Suspect == b.Suspect &&
			a.Damaged == b.Damaged
	})
}

// changesOf returns what may have changed since the last call. all: Led has all groups that the node leads, as far as they
// answer. If some do not, complete is false, and the next call must ask for everything.
func changesOf(host Host, everything bool) (c Changes, all, complete bool) {
	groups, known := host.(GroupChanges)
	if known {
		if !everything {
			if c, ok := groups.Changes(false); ok {
				return c, false, true
			}
		}
		if c, ok := groups.Changes(true); ok {
			return c, true, true
		}
	}
	statuses := host.Statuses()
	c.Replicas = len(statuses)
	c.Led = slices.DeleteFunc(statuses, func(st GroupStatus) bool { return !st.IsLeader })
	return c, true, !known
}
