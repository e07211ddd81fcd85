package raft_test

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/rafttest"
)

const electionTicks = 6

// group is a set of replicas whose messages, disk writes and applies the test drives step by step. The Raft paper's
// safety properties are checked after every step.
type group struct {
	t       *testing.T
	checker *rafttest.Checker
	options raft.Options
	// replicas holds replica i at index i-1.
	replicas []*rafttest.Replica
	// blocked holds the pairs of sender and receiver between which messages are lost.
	blocked map[[2]raft.ReplicaID]bool
	random  func(int) int
	// lost holds the messages that could not be delivered.
	lost []raft.Message
	// log, if set, receives a line for each event.
	log func(string)
}

// members returns the given replicas, each on the node with the same number.
func members(ids ...raft.ReplicaID) []raft.Member {
	var list []raft.Member
	for _, id := range ids {
		list = append(list, raft.Member{Replica: id, Node: raft.NodeID(id)})
	}
	return list
}

// newIdleGroup returns a group of n voters that have not done anything yet. Their
// election timeouts are exactly electionTicks.
func newIdleGroup(t *testing.T, n int) *group {
	t.Helper()
	g := &group{
		t: t, checker: rafttest.NewChecker(), blocked: map[[2]raft.ReplicaID]bool{},
		options: raft.Options{HeartbeatTicks: 1, ElectionTicks: electionTicks},
		random:  func(int) int { return 0 },
	}
	initial := raft.Membership{Epoch: 1}
	for id := raft.ReplicaID(1); id <= raft.ReplicaID(n); id++ {
		initial.Voters = append(initial.Voters, members(id)...)
	}
	for _, m := range initial.Voters {
		g.add(m, initial)
	}
	return g
}

// newLedGroup returns a group in which replica 1 leads term 1 and all replicas have applied that leader's no-op entry.
func newLedGroup(t *testing.T, n int) *group {
	t.Helper()
	g := newIdleGroup(t, n)
	g.elect(1)
	return g
}

func (g *group) add(m raft.Member, initial raft.Membership) *rafttest.Replica {
	g.t.Helper()
	r := rafttest.NewReplica(m, initial, g.checker)
	g.checker.Watch(r)
	g.replicas = append(g.replicas, r)
	g.start(m.Replica)
	return r
}

func (g *group) replica(id raft.ReplicaID) *rafttest.Replica { return g.replicas[id-1] }

func (g *group) core(id raft.ReplicaID) *raft.Raft { return g.replica(id).Core }

func (g *group) must(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

func (g *group) start(id raft.ReplicaID) {
	g.t.Helper()
	g.must(g.replica(id).Start(g.options, func(n int) int { return g.random(n) }))
	g.must(g.replica(id).Turn())
}

// turn handles every replica's Ready, but does not sync the writes or apply
// the entries.
func (g *group) turn() {
	g.t.Helper()
	for _, r := range g.replicas {
		if r.Up() {
			g.must(r.Turn())
		}
	}
}

// settle syncs writes, applies entries and delivers messages until nothing
// changes.
func (g *group) settle() {
	g.t.Helper()
	for progressed := true; progressed; {
		progressed = g.round()
	}
}

// round syncs the writes, applies the entries and delivers the messages of
// each replica once. It reports whether there was anything to do.
func (g *group) round() (progressed bool) {
	g.t.Helper()
	g.turn()
	var out []raft.Message
	for _, r := range g.replicas {
		if !r.Up() {
			continue
		}
		if n := r.Unsynced(); n > 0 {
			g.must(r.Persist(n))
			g.logf("  %d syncs %d", r.Member.Replica, n)
			progressed = true
		}
		if n := r.Unapplied(); n > 0 {
			es, err := r.Apply(n)
			g.must(err)
			g.logf("  %d applies [%s]", r.Member.Replica, rafttest.DescribeEntries(es))
			progressed = true
		}
		out = append(out, r.Outbox...)
		r.Outbox = nil
	}
	for _, m := range out {
		progressed = true
		g.deliver(m)
	}
	return progressed
}

// deliver steps a message at its receiver. The message is lost if the link is blocked or the receiver is not running.
func (g *group) deliver(m raft.Message) {
	g.t.Helper()
	if g.blocked[[2]raft.ReplicaID{m.From, m.To}] || int(m.To) > len(g.replicas) || !g.replica(m.To).Up() {
		g.lost = append(g.lost, m)
		g.logf("  lost %s", rafttest.Describe(&m))
		return
	}
	g.logf("  %s", rafttest.Describe(&m))
	if err := g.core(m.To).Step(m); err != nil {
		g.logf("    refused: %v", err)
	}
	g.must(g.replica(m.To).Turn())
}

func (g *group) logf(format string, args ...any) {
	if g.log != nil {
		g.log(fmt.Sprintf(format, args...))
	}
}

// isolate cuts a replica off from all others, until heal is called.
func (g *group) isolate(id raft.ReplicaID) {
	for _, r := range g.replicas {
		other := r.Member.Replica
		g.blocked[[2]raft.ReplicaID{id, other}], g.blocked[[2]raft.ReplicaID{other, id}] = true, true
	}
}

func (g *group) heal() { g.blocked = map[[2]raft.ReplicaID]bool{} }

// crash stops a replica, which loses what it has not synced.
func (g *group) crash(id raft.ReplicaID) { g.replica(id).Crash(0 /* keep */) }

// tick ticks a replica n times and delivers nothing.
func (g *group) tick(id raft.ReplicaID, n int) {
	g.t.Helper()
	for range n {
		g.core(id).Tick()
		g.must(g.replica(id).Turn())
	}
}

// elect makes a replica the leader. The others act as if they had not heard from a leader for an election timeout.
func (g *group) elect(id raft.ReplicaID) {
	g.t.Helper()
	for _, r := range g.replicas {
		if r.Up() && r.Member.Replica != id && r.Core.Role() != raft.Leader {
			r.Core.LeaderLost()
		}
	}
	g.core(id).Campaign()
	g.settle()
	if g.core(id).Role() != raft.Leader {
		g.t.Fatalf("replica %d is not the leader: %+v", id, g.core(id).Status())
	}
}

// propose appends a command at the leader, and runs the group until nothing
// changes.
func (g *group) propose(id raft.ReplicaID, data string) raft.Index {
	g.t.Helper()
	i, _, err := g.core(id).Propose([]byte(data))
	g.must(err)
	g.settle()
	return i
}

// takeMessages removes and returns a replica's outgoing messages of one kind.
func takeMessages[B raft.Body](g *group, id raft.ReplicaID) []raft.Message {
	var kept, taken []raft.Message
	for _, m := range g.replica(id).Outbox {
		if _, ok := m.Body.(B); ok {
			taken = append(taken, m)
		} else {
			kept = append(kept, m)
		}
	}
	g.replica(id).Outbox = kept
	return taken
}

// step delivers a message to a replica, syncs the replica's disk, and returns its replies.
func (g *group) step(from, to raft.ReplicaID, term raft.Term, body raft.Body) []raft.Message {
	g.t.Helper()
	r := g.replica(to)
	r.Outbox = nil
	if err := r.Core.Step(raft.Message{Group: rafttest.Group, From: from, To: to, Term: term, Body: body}); err != nil {
		g.t.Logf("refused: %v", err)
	}
	g.must(r.Turn())
	g.must(r.Persist(r.Unsynced()))
	out := r.Outbox
	r.Outbox = nil
	return out
}

// onlyReply returns the body of the only message in out. It fails the test if there is not exactly one.
func onlyReply[B raft.Body](g *group, out []raft.Message) B {
	g.t.Helper()
	var none B
	if len(out) != 1 {
		g.t.Fatalf("want one reply, got %+v", out)
		return none
	}
	b, ok := out[0].Body.(B)
	if !ok {
		g.t.Fatalf("the reply is a %T, want a %T", out[0].Body, none)
	}
	return b
}

// entries returns commands of the given terms, starting at index first.
func entries(first raft.Index, terms ...raft.Term) []raft.Entry {
	var list []raft.Entry
	for i, t := range terms {
		list = append(list, raft.Entry{Index: first + raft.Index(i), Term: t, Kind: raft.EntryCommand, Data: []byte{byte(t)}})
	}
	return list
}

// newGroupWithLog returns a group of n replicas in which replica id has a log with one entry for each of the given
// terms. That replica's current term is the last of them.
func newGroupWithLog(t *testing.T, n int, id raft.ReplicaID, terms ...raft.Term) *group {
	t.Helper()
	g := newIdleGroup(t, n)
	g.fillLog(id, terms...)
	return g
}

// fillLog gives a replica a log, by sending it messages from a leader that then disappears.
func (g *group) fillLog(id raft.ReplicaID, terms ...raft.Term) {
	g.t.Helper()
	if len(terms) == 0 {
		return
	}
	other := id%raft.ReplicaID(len(g.replicas)) + 1
	g.step(other, id, terms[len(terms)-1], &raft.AppendEntries{Entries: entries(1, terms...)})
	for range 2 * electionTicks {
		if g.core(id).Leader() != 0 {
			g.core(id).LeaderLost()
		}
	}
}
