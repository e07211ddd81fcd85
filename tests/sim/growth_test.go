package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	gib = 1 << 30
	// stableFor exceeds the delay after which the planner starts to balance.
	stableFor = 35 * time.Second
	// stableWithin is how soon the cluster must stabilize after a change.
	stableWithin = 10 * time.Minute
)

// growth is a run in which the planner manages the number of groups, while clients work and all properties
// are checked.
type growth struct {
	*world
	t *testing.T
	// nextDiskBytes returns the disk size for a new node.
	nextDiskBytes func() uint64
}

func newGrowth(t *testing.T, seed uint64, shards int) *growth {
	// Seeds of this form have three zones.
	w := newWorld(Options{Seed: 3*seed + 2})
	w.rollout = rollout{release: newRelease, level: newRelease}
	w.clocks.jumpAhead = 0
	p := &w.profile
	p.beQuiet()
	p.nodes = 3
	p.replicas = 3
	p.groups = 4
	p.shards = shards
	p.clients = 2
	p.openCallsMax = 1
	p.keys = 3
	p.smallPages = false
	p.concurrencyMax = 0
	p.replaceAfter = 20 * time.Second
	p.opEvery = time.Second
	p.duration = 1000 * time.Hour
	w.hardware = &fakeHardware{diskBytes: make(map[*node]uint64), partners: make(map[*node]partnerCache), shardBytes: 1 << 20}
	g := &growth{world: w, t: t, nextDiskBytes: func() uint64 { return 1000 * gib }}
	w.bootstrap()
	for _, n := range w.nodes {
		w.hardware.diskBytes[n] = g.nextDiskBytes()
	}
	g.waitUntil("the cluster serves", func() bool { return w.phase == phaseFaulty })
	g.waitUntil("the planner owns the groups", func() bool {
		g.propose(ctrltest.Set{Name: "groups", Number: 1}) // 1 turns on Policy.AutoGroups
		return g.state().Policy.AutoGroups
	})
	t.Cleanup(w.end)
	return g
}

// advance runs the simulation for d, and then checks that no disk is full.
func (g *growth) advance(d time.Duration) {
	g.t.Helper()
	endedByTimer := false
	g.after(d, func() {
		endedByTimer = !g.done
		g.done = true
	})
	g.runEvents()
	if g.err != nil {
		g.t.Fatalf("seed %d: %v", g.options.Seed, g.err)
	}
	g.done = !endedByTimer
	for _, n := range g.upNodes() {
		if n.host != nil && g.hardware.storedBytes(n) > g.hardware.diskBytes[n] {
			g.t.Fatalf("seed %d: after %v the disk of node %d is full", g.options.Seed, g.now, n.id)
		}
	}
}

func (g *growth) waitUntil(description string, condition func() bool) {
	g.t.Helper()
	for began := g.now; !condition(); g.advance(time.Second) {
		if g.now-began > stableWithin {
			s := g.state()
			g.t.Fatalf("seed %d: timed out after %v waiting until %s; %s; last events: %+v", g.options.Seed, stableWithin, description, g.pendingMove(), s.Events[max(0, len(s.Events)-10):])
		}
	}
}

// state returns the latest state of the config group.
func (g *growth) state() *shardctrler.State {
	latest := new(shardctrler.State)
	for _, n := range g.upNodes() {
		if m := n.control.machine; m != nil && m.State().Applied > latest.Applied {
			latest = m.State()
		}
	}
	return latest
}

func (g *growth) propose(c ctrltest.Command) {
	for _, n := range g.upNodes() {
		if n.leadsConfigGroup() {
			n.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(c), func(multiraft.Result) {})
			n.runUntilIdle()
		}
	}
}

// join starts new nodes at random times within a few seconds, and waits until they are registered.
func (g *growth) join(nodes int) {
	for range nodes {
		n := g.newNode()
		g.hardware.diskBytes[n] = g.nextDiskBytes()
		g.after(g.upTo(8*time.Second), n.start)
	}
	g.advance(8 * time.Second)
	g.waitUntil("all nodes are registered", func() bool {
		return !slices.ContainsFunc(g.upNodes(), func(n *node) bool { return n.host == nil })
	})
}

// lose kills a node permanently, and removes it as an operator would.
func (g *growth) lose(n *node) {
	n.crash()
	n.wiped = true
	g.waitUntil("the node is removed", func() bool {
		g.propose(ctrltest.RemoveNode{Node: n.id})
		return slices.ContainsFunc(g.state().Nodes, func(o ctrltest.Node) bool { return o.ID == n.id && o.State == shardmap.NodeRemoved })
	})
}

// waitStable waits until the planner has made no decision for stableFor, and then checks the cluster.
func (g *growth) waitStable(change string) {
	g.t.Helper()
	began, lastDecision, stableSince := g.now, ctrltest.DecisionID(0), g.now
	g.waitUntil("the cluster is stable after "+change, func() bool {
		if s := g.state(); s.LastDecision != lastDecision || g.pendingMove() != "" {
			lastDecision = s.LastDecision
			stableSince = g.now
		}
		return g.now-stableSince >= stableFor
	})
	s, fullest, emptiest := g.state(), 0.0, 1.0
	for _, n := range g.upNodes() {
		usedFraction := float64(g.hardware.storedBytes(n)) / float64(g.hardware.diskBytes[n])
		fullest = max(fullest, usedFraction)
		emptiest = min(emptiest, usedFraction)
	}
	g.t.Logf("%s: at rest after %v with %d nodes, %d groups, and disks that are %.0f to %.0f %% full",
		change, stableSince-began, len(g.upNodes()), len(s.Groups)-1, 100*emptiest, 100*fullest)
	if fullest > 0.85 || len(s.Groups)-1 < len(g.upNodes()) {
		g.t.Errorf("the fullest disk is %.0f %% full and there are %d data groups, want at most 85 %% and at least %d groups",
			100*fullest, len(s.Groups)-1, len(g.upNodes()))
	}
	for _, group := range s.Groups {
		zones := make(map[string]int)
		for _, m := range group.Members {
			zone := g.find(m.Node).zone()
			zones[zone]++
			if 2*zones[zone] >= len(group.Members) {
				g.t.Errorf("the loss of zone %s would stop group %d: %+v", zone, group.ID, group.Members)
			}
		}
	}
}

// withoutZone takes a zone down for d. All groups must have a leader in the meantime.
func (g *growth) withoutZone(zone string, d time.Duration) {
	g.t.Helper()
	zoneNodes := slices.DeleteFunc(g.upNodes(), func(n *node) bool { return n.zone() != zone })
	for _, n := range zoneNodes {
		n.crash()
	}
	g.advance(5 * time.Second)
	for _, group := range g.state().Groups {
		if !slices.ContainsFunc(group.Members, func(m shardmap.Member) bool {
			n := g.find(m.Node)
			if !n.up() {
				return false
			}
			s, ok := n.host.Status(group.ID)
			return ok && s.Role == raft.Leader
		}) {
			g.t.Errorf("without zone %s, group %d has no leader", zone, group.ID)
		}
	}
	g.advance(d - 5*time.Second)
	for _, n := range zoneNodes {
		n.restartIfDown()
	}
}

// finish ends the run with the usual final checks of the replicas and of the clients' history.
func (g *growth) finish() {
	g.t.Helper()
	g.heal()
	g.runEvents()
	if g.err != nil {
		g.t.Fatalf("seed %d: %v", g.options.Seed, g.err)
	}
	g.t.Logf("%v of simulated time: %d operations of clients, %d shards moved, %d decisions", g.now, g.counts.Operations, g.counts.Moved, g.state().LastDecision)
}

// TestGroupsComeAndGoWhileNodesCrash lets the planner add and remove groups while random nodes crash,
// including leaders.
func TestGroupsComeAndGoWhileNodesCrash(t *testing.T) { growAndShrink(t, *firstFlag) }

func growAndShrink(t *testing.T, seed uint64) {
	g := newGrowth(t, seed, 64 /* shards */)
	// crashUntilGroups crashes five random nodes in turn while shards move, and waits until there are so many data groups.
	crashUntilGroups := func(groups int) {
		g.waitUntil(fmt.Sprint("there are ", groups, " groups"), func() bool { return len(g.state().Config().Groups) >= groups || g.state().MovesToPlan() > 0 })
		for range 5 {
			g.advance(g.upTo(time.Second))
			n := g.anyUp()
			n.crash()
			g.advance(g.upTo(time.Second))
			n.restartIfDown()
		}
		g.waitUntil("the moves have ended", func() bool { return len(g.state().Groups) == groups+1 && g.pendingMove() == "" })
	}
	g.join(3)
	crashUntilGroups(6)
	last := g.nodes[5]
	g.waitUntil("the node is drained", func() bool {
		g.propose(ctrltest.DrainNode{Node: last.id})
		return !slices.ContainsFunc(g.state().Groups, func(group ctrltest.Group) bool { return group.HasMember(last.id) })
	})
	g.lose(last)
	// Groups are evened out only at rest, which the crashes at steps of transactions would prevent for good.
	faultRate := g.txns.leaderFaultRate
	g.txns.leaderFaultRate = 0
	// The moves take less than a second, so waitUntil could miss them.
	for began := g.now; len(g.state().ServingGroups()) > 5; g.advance(50 * time.Millisecond) {
		if g.now-began > stableWithin {
			t.Fatalf("seed %d: no group is removed; events: %+v", seed, g.state().Events)
		}
	}
	g.txns.leaderFaultRate = faultRate
	crashUntilGroups(5)
	g.finish()
}
