package sim

import (
	"fmt"
	"hash/fnv"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// raftChecker observes every write, message and applied entry of all groups. It checks the properties in figure 3
// of the Raft paper, and a few others.
type raftChecker struct {
	w      *world
	groups map[raft.GroupID]*groupHistory
	// commits lists the commits that have not been checked against acknowledgements yet.
	commits []commit
}

// commit records that a leader has raised its commit index beyond the highest one known so far.
type commit struct {
	n     *node
	group raft.GroupID
	term  raft.Term
	index raft.Index
}

// groupHistory holds everything that the checker knows about a group. In this file, the chain at an index is the hash
// of all log entries up to and including that index.
type groupHistory struct {
	leaders map[raft.Term]*leader
	// terms lists the terms that had a leader, in the order of the elections.
	terms  []raft.Term
	chains map[position]uint64
	// committed[i-1] describes the entry at index i.
	committed []committedEntry
	logs      map[raft.ReplicaID]*logView
	// applied holds the hash of each entry as the first replica applied it.
	applied map[raft.Index]uint64
	// maxCommit is the highest commit index of any replica.
	maxCommit raft.Index
	acks      map[replicaTerm]acks
	// soleVoterStamp is the latest wrong time stamp that the group accepted while it had only one voter.
	soleVoterStamp int64
}

type replicaTerm struct {
	replica raft.ReplicaID
	term    raft.Term
}

// acks says what a replica has acknowledged in a term.
type acks struct {
	// counted is the highest acknowledged index that counts towards a quorum.
	counted raft.Index
	// suspect is the highest index that the replica acknowledged while it was suspect, that is, while it might have
	// lost entries. It does not count.
	suspect raft.Index
}

type position struct {
	index raft.Index
	term  raft.Term
}

// committedEntry describes a committed entry.
type committedEntry struct {
	known bool
	term  raft.Term
	chain uint64
	// commitTerm is the term of the first leader that announced the entry as committed.
	commitTerm raft.Term
}

// leader records an elected leader and its log at the time of the election.
type leader struct {
	replica raft.ReplicaID
	log     logView
}

// logView mirrors a replica's log by observing its writes.
type logView struct {
	// base is the index before the log's first entry. baseChain is the chain at base, if baseKnown is true.
	base      raft.Index
	baseChain uint64
	baseKnown bool
	terms     []raft.Term
	chains    []uint64
	// leaderTerm is the term in which the replica currently leads, or 0 if it is not the leader.
	leaderTerm raft.Term
	applied    raft.Index
}

func (v *logView) last() raft.Index { return v.base + raft.Index(len(v.chains)) }

// chainAt returns the chain at i. It returns false if i is neither v.base nor in the log, or if
// the chain at v.base is unknown.
func (v *logView) chainAt(i raft.Index) (uint64, bool) {
	switch {
	case !v.baseKnown:
		return 0, false
	case i == v.base:
		return v.baseChain, true
	case i > v.base && i <= v.last():
		return v.chains[i-v.base-1], true
	}
	return 0, false
}

func newRaftChecker(w *world) raftChecker {
	return raftChecker{w: w, groups: make(map[raft.GroupID]*groupHistory)}
}

func (c *raftChecker) group(id raft.GroupID) *groupHistory {
	g := c.groups[id]
	if g == nil {
		g = &groupHistory{
			leaders: make(map[raft.Term]*leader), chains: make(map[position]uint64),
			logs: make(map[raft.ReplicaID]*logView), applied: make(map[raft.Index]uint64), acks: make(map[replicaTerm]acks),
		}
		c.groups[id] = g
	}
	return g
}

func (g *groupHistory) log(id raft.ReplicaID) *logView {
	v := g.logs[id]
	if v == nil {
		v = &logView{baseKnown: true}
		g.logs[id] = v
	}
	return v
}

// committedChainAt returns the chain at a committed index.
func (g *groupHistory) committedChainAt(i raft.Index) (uint64, bool) {
	if i == 0 {
		return 0, true
	}
	if int(i) > len(g.committed) || !g.committed[i-1].known {
		return 0, false
	}
	return g.committed[i-1].chain, true
}

func extendChain(previousChain uint64, e *raft.Entry) uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d %d %d %d ", previousChain, e.Index, e.Term, e.Kind)
	h.Write(e.Data)
	return h.Sum64()
}

// watchedLog reports all writes to the checker.
type watchedLog struct {
	*logstore.ModelStore
	n *node
}

// Append implements multiraft.Log.
func (l watchedLog) Append(writes []logstore.Write, done func(error)) {
	for _, w := range writes {
		l.n.w.raft.onWrite(l.n, w)
	}
	l.ModelStore.Append(writes, done)
}

// onWrite updates the view of a replica's log. It checks Leader Append-Only and Log Matching: if two logs have an
// entry with the same index and term, they are identical up to that entry.
func (c *raftChecker) onWrite(n *node, w logstore.Write) {
	g := c.group(w.ID.Group)
	v := g.log(w.ID.Replica)
	if mark := w.Write.Reset; mark != nil {
		chainHash, known := g.committedChainAt(mark.Index)
		*v = logView{base: mark.Index, baseChain: chainHash, baseKnown: known, applied: max(v.applied, mark.Index)}
		g.maxCommit = max(g.maxCommit, mark.Index)
	}
	if len(w.Write.Entries) == 0 {
		return
	}
	first := w.Write.Entries[0].Index
	if first <= v.base || first > v.last()+1 {
		c.w.fail("Log Matching", "node %d group %d: entry %d is written to a log that has (%d, %d]", n.num, w.ID.Group, first, v.base, v.last())
		return
	}
	if v.leaderTerm != 0 && first <= v.last() {
		c.w.fail("Leader Append-Only", "node %d leads group %d in term %d and overwrites its log from entry %d on; the log ended at %d", n.num, w.ID.Group, v.leaderTerm, first, v.last())
	}
	keptEntries := first - v.base - 1
	chainHash, known := v.chainAt(first - 1)
	v.terms = v.terms[:keptEntries]
	v.chains = v.chains[:keptEntries]
	for i := range w.Write.Entries {
		e := &w.Write.Entries[i]
		chainHash = extendChain(chainHash, e)
		v.terms = append(v.terms, e.Term)
		v.chains = append(v.chains, chainHash)
		p := position{e.Index, e.Term}
		if !known {
			continue
		}
		if other, seen := g.chains[p]; seen && other != chainHash {
			c.w.fail("Log Matching", "node %d group %d: entry %d of term %d differs from that entry at another replica, or the entries before it do", n.num, w.ID.Group, e.Index, e.Term)
		}
		g.chains[p] = chainHash
	}
}

// leaderChanged is called when a replica becomes or stops being leader. It checks
// Election Safety and Leader Completeness.
func (c *raftChecker) leaderChanged(n *node, change multiraft.LeaderChange) {
	g := c.group(change.Group)
	v := g.log(change.Replica)
	v.leaderTerm = 0
	if change.Role != raft.Leader {
		return
	}
	v.leaderTerm = change.Term
	if s, ok := n.host.Status(change.Group); ok {
		// The leader may have committed these entries in an earlier term without telling any other replica.
		g.maxCommit = max(g.maxCommit, s.Commit)
	}
	if other := g.leaders[change.Term]; other != nil {
		if other.replica != change.Replica {
			c.w.fail("Election Safety", "replicas %d and %d of group %d lead term %d", other.replica, change.Replica, change.Group, change.Term)
		}
		return
	}
	c.w.counts.Leaders++
	l := &leader{replica: change.Replica, log: *v}
	l.log.terms = append([]raft.Term(nil), v.terms...)
	l.log.chains = append([]uint64(nil), v.chains...)
	g.leaders[change.Term] = l
	g.terms = append(g.terms, change.Term)
	for i, entry := range g.committed {
		if entry.known && entry.commitTerm < change.Term {
			c.checkCompleteness(change.Group, g, change.Term, raft.Index(i+1))
		}
	}
}

// checkCompleteness checks that the leader of a term had the committed entry i when it was elected.
func (c *raftChecker) checkCompleteness(id raft.GroupID, g *groupHistory, term raft.Term, i raft.Index) {
	l := g.leaders[term]
	if i < l.log.base || !l.log.baseKnown {
		return
	}
	if chainHash, ok := l.log.chainAt(i); !ok || chainHash != g.committed[i-1].chain {
		c.w.fail("Leader Completeness", "replica %d of group %d was elected in term %d without committed entry %d of term %d", l.replica, id, term, i, g.committed[i-1].term)
	}
}

// onSend checks that everything a message promises is already on disk. It also learns the commit index from a
// leader's messages.
func (c *raftChecker) onSend(n *node, m *raft.Message) {
	id := raft.ReplicaKey{Group: m.Group, Replica: m.From}
	switch b := m.Body.(type) {
	case *raft.AppendEntries:
		c.onCommitIndex(n, m, b.LeaderCommit)
	case *raft.RequestVote:
		if hardState, _ := n.log.Durable(id); !b.PreVote && (hardState.Term != m.Term || hardState.Vote != m.From) {
			c.w.fail("Durable Promise", "node %d asks for votes of group %d in term %d, but its disk has term %d and a vote for %d", n.num, m.Group, m.Term, hardState.Term, hardState.Vote)
		}
	case *raft.RequestVoteReply:
		if hardState, _ := n.log.Durable(id); !b.PreVote && b.Granted && (hardState.Term != m.Term || hardState.Vote != m.To) {
			c.w.fail("Durable Promise", "node %d votes for replica %d of group %d in term %d, but its disk has term %d and a vote for %d", n.num, m.To, m.Group, m.Term, hardState.Term, hardState.Vote)
		}
	case *raft.AppendEntriesReply:
		if hardState, last := n.log.Durable(id); b.Success && (b.MatchIndex > last || hardState.Term < m.Term) {
			c.w.fail("Durable Promise", "node %d acknowledges entry %d of group %d in term %d, but its disk ends at entry %d and has term %d", n.num, b.MatchIndex, m.Group, m.Term, last, hardState.Term)
		}
		c.group(m.Group).acknowledged(m.From, m.Term, b)
	}
}

// acknowledged records a reply when it is sent.
func (g *groupHistory) acknowledged(id raft.ReplicaID, term raft.Term, reply *raft.AppendEntriesReply) {
	if !reply.Success {
		return
	}
	a := g.acks[replicaTerm{id, term}]
	if reply.Suspect {
		a.suspect = max(a.suspect, reply.MatchIndex)
	} else {
		a.counted = max(a.counted, reply.MatchIndex)
	}
	g.acks[replicaTerm{id, term}] = a
}

// onReceive records a message when it arrives. Once a replica is no longer suspect, the leader may also count its
// earlier acknowledgements of the same term.
func (c *raftChecker) onReceive(m *raft.Message) {
	if b, ok := m.Body.(*raft.AppendEntriesReply); ok && !b.Suspect {
		g := c.group(m.Group)
		a := g.acks[replicaTerm{m.From, m.Term}]
		a.counted = max(a.counted, a.suspect)
		a.suspect = 0
		g.acks[replicaTerm{m.From, m.Term}] = a
	}
}

// checkCommits checks Quorum Commit for all commits since the last call. The committed entry must be from the
// leader's own term (Raft section 5.4.2). A majority must have acknowledged it, not counting suspect replicas.
func (c *raftChecker) checkCommits() {
	commits := c.commits
	c.commits = nil
	for _, commit := range commits {
		g := c.group(commit.group)
		if !commit.n.up() || commit.n.host == nil {
			g.maxCommit = max(g.maxCommit, commit.index)
			continue
		}
		s, ok := commit.n.host.Status(commit.group)
		if !ok || s.Role != raft.Leader || s.Term != commit.term || s.Commit <= g.maxCommit {
			// The commit cannot be checked if the node no longer leads.
			g.maxCommit = max(g.maxCommit, commit.index)
			continue
		}
		g.maxCommit = s.Commit
		v := g.log(s.Key.Replica)
		if i := s.Commit - v.base; i > 0 && i <= raft.Index(len(v.terms)) && v.terms[i-1] != s.Term {
			c.w.fail("Quorum Commit", "node %d leads group %d in term %d and commits entry %d of term %d by counting",
				commit.n.num, commit.group, s.Term, s.Commit, v.terms[i-1])
		}
		// A membership change may have started since the commit, so a majority of the outgoing voters is enough too.
		if !g.hasQuorum(commit.n, s, s.Membership.Voters) &&
			!(s.Membership.Joint() && g.hasQuorum(commit.n, s, s.Membership.Outgoing)) {
			c.w.fail("Quorum Commit",
				"node %d leads group %d in term %d and commits entry %d, which no majority has acknowledged: %+v",
				commit.n.num, commit.group, s.Term, s.Commit, g.acks)
		}
	}
}

// hasQuorum reports whether a majority of voters has acknowledged the leader's commit index.
func (g *groupHistory) hasQuorum(leader *node, s multiraft.GroupStatus, voters []raft.Member) bool {
	ackCount := 0
	for _, m := range voters {
		ackedIndex := g.acks[replicaTerm{m.Replica, s.Term}].counted
		if m.Replica == s.Key.Replica {
			_, ackedIndex = leader.log.Durable(s.Key)
		}
		if ackedIndex >= s.Commit {
			ackCount++
		}
	}
	return ackCount > len(voters)/2
}

// onCommitIndex records the commitIndex that a leader announces.
func (c *raftChecker) onCommitIndex(n *node, m *raft.Message, commitIndex raft.Index) {
	g := c.group(m.Group)
	v := g.log(m.From)
	if commitIndex > v.last() {
		c.w.fail("State Machine Safety", "node %d leads group %d and commits entry %d, but its log ends at %d", n.num, m.Group, commitIndex, v.last())
		return
	}
	if commitIndex > g.maxCommit {
		c.commits = append(c.commits, commit{n, m.Group, m.Term, commitIndex})
	}
	for i := raft.Index(len(g.committed)) + 1; i <= commitIndex; i++ {
		g.committed = append(g.committed, committedEntry{})
	}
	for i := commitIndex; i > v.base && v.baseKnown; i-- {
		chainHash, _ := v.chainAt(i)
		entry := &g.committed[i-1]
		if entry.known {
			if entry.chain != chainHash {
				c.w.fail("State Machine Safety", "node %d commits entry %d of group %d with term %d, but the committed one has term %d", n.num, i, m.Group, v.terms[i-v.base-1], entry.term)
			}
			// Equal chains imply that all earlier entries are equal too.
			break
		}
		*entry = committedEntry{known: true, term: v.terms[i-v.base-1], chain: chainHash, commitTerm: m.Term}
		for _, t := range g.terms {
			if t > m.Term {
				c.checkCompleteness(m.Group, g, t, i)
			}
		}
	}
}

// watchedMachine reports all applied entries to the checker.
type watchedMachine struct {
	multiraft.StateMachine
	n     *node
	state *statestore.Replica
}

// Apply implements multiraft.StateMachine and checks Clean Apply. In production, a state machine skips a condition of a
// command if its record of recent writes proves that the condition holds. With shardkv.Options.Manual it evaluates such
// conditions anyway, and returns an error if one fails.
func (m watchedMachine) Apply(b *statestore.Batch, e multiraft.Applied, results []any) error {
	m.n.checkHalted(m.state)
	m.n.w.raft.onApply(m.n, m.state.ID(), e)
	m.n.w.raft.checkStamp(m.n, m.state, e)
	m.n.w.levels.checkEntry(m.n, m.state.ID().Group, e)
	m.n.w.onEntryApplied(m.n, m.state.ID(), e)
	err := m.StateMachine.Apply(b, e, results)
	if statestore.IsDamage(err) {
		m.n.w.counts.Halts++
	} else if err != nil {
		// Fail now. The node would stop, and a restart could hide the cause.
		m.n.w.fail("Clean Apply", "node %d, group %d, entry %d: %v", m.n.num, m.state.ID().Group, e.Index, err)
	}
	return err
}

// Committed implements multiraft.StateMachine.
func (m watchedMachine) Committed(applied raft.Index) {
	m.StateMachine.Committed(applied)
	// A repair may begin or end at any index, so compare after every batch.
	if m.n.w.options.Unreadable {
		m.n.w.states.compareState(m.n, m.state.ID())
	}
	m.n.w.levels.checkLevel(m.n, m.state.ID().Group, applied)
}

// Restored implements multiraft.StateMachine.
func (m watchedMachine) Restored(r *statestore.Replica) error {
	if err := m.StateMachine.Restored(r); err != nil {
		return err
	}
	applied, _, _, err := r.Applied()
	if err != nil {
		return err
	}
	m.n.w.levels.checkLevel(m.n, r.ID().Group, applied)
	if v := m.n.w.raft.group(r.ID().Group).log(r.ID().Replica); m.n.w.options.Unreadable {
		// A halted replica repeats the batch that failed.
		v.applied = applied
	}
	return nil
}

// SetDamage implements multiraft.DamageObserver.
func (m watchedMachine) SetDamage(d raft.Damage) {
	if observer, ok := m.StateMachine.(multiraft.DamageObserver); ok {
		observer.SetDamage(d)
	}
}

// EndsBatch implements multiraft.BatchEnder.
func (m watchedMachine) EndsBatch() bool {
	ender, ok := m.StateMachine.(multiraft.BatchEnder)
	return ok && ender.EndsBatch()
}

// Preface implements multiraft.Prefacer.
func (m watchedMachine) Preface(stamp int64) []byte {
	if prefacer, ok := m.StateMachine.(multiraft.Prefacer); ok {
		return prefacer.Preface(stamp)
	}
	return nil
}

// stampAheadMax is how far a correct clock may get ahead during a run. Clocks run up to 30% too fast.
const stampAheadMax = time.Minute

// checkStamp checks Group Time: a single wrong clock does not determine the time of
// a group, unless the group has one voter, or had one when the entry was stamped.
func (c *raftChecker) checkStamp(n *node, state *statestore.Replica, e multiraft.Applied) {
	aheadMS := e.Stamp - c.w.clock().Add(c.w.clocks.jumpAhead).UnixMilli()
	g := c.group(state.ID().Group)
	if aheadMS <= stampAheadMax.Milliseconds() || e.Stamp <= g.soleVoterStamp {
		return
	}
	if _, _, m, err := state.Applied(); err == nil && len(m.Voters) <= 1 {
		g.soleVoterStamp = e.Stamp
		return
	}
	c.w.fail("Group Time", "node %d group %d: entry %d has a time stamp that is %d s ahead", n.num, state.ID().Group, e.Index, aheadMS/1000)
}

// onApply checks that all replicas apply the same entry at an index, and that each applies entries in ascending
// order.
func (c *raftChecker) onApply(n *node, key raft.ReplicaKey, e multiraft.Applied) {
	g := c.group(key.Group)
	v := g.log(key.Replica)
	if e.Index <= v.applied {
		c.w.fail("State Machine Safety", "node %d group %d applies entry %d after entry %d", n.num, key.Group, e.Index, v.applied)
	}
	v.applied = e.Index
	switch {
	case e.Index <= g.maxCommit:
	case v.leaderTerm != 0:
		c.commits = append(c.commits, commit{n, key.Group, v.leaderTerm, e.Index})
	default:
		g.maxCommit = e.Index
	}
	h := fnv.New64a()
	fmt.Fprintf(h, "%d %d ", e.Term, e.Stamp)
	for _, command := range e.Commands {
		h.Write(command)
	}
	sum := h.Sum64()
	if first, known := g.applied[e.Index]; known && first != sum {
		c.w.fail("State Machine Safety", "node %d group %d applies an entry %d that differs from the others'", n.num, key.Group, e.Index)
	}
	g.applied[e.Index] = sum
}

// crashed records that the node is no longer leader of any group.
func (c *raftChecker) crashed(n *node) {
	c.forEachReplica(n, func(_ *groupHistory, _ raft.ReplicaKey, v *logView) { v.leaderTerm = 0 })
}

// restarted rebuilds the views of a node's logs from its disk.
func (c *raftChecker) restarted(n *node) {
	c.forEachReplica(n, func(g *groupHistory, key raft.ReplicaKey, v *logView) {
		r := n.store.Reader(key)
		base := r.FirstIndex() - 1
		chainHash, known := g.committedChainAt(base)
		*v = logView{base: base, baseChain: chainHash, baseKnown: known}
		if last := r.LastIndex(); last > base {
			entries, err := r.Entries(base+1, last+1, 1<<30)
			if err != nil {
				c.w.fail("Assertion", "node %d: the log of group %d cannot be read: %v", n.num, key.Group, err)
				return
			}
			for i := range entries {
				chainHash = extendChain(chainHash, &entries[i])
				v.terms = append(v.terms, entries[i].Term)
				v.chains = append(v.chains, chainHash)
			}
		}
	})
}

// reopened learns from the states on disk what is committed. The state machines
// do not see all entries, because the core handles some itself.
func (c *raftChecker) reopened(n *node) {
	for _, s := range n.host.Statuses() {
		g := c.group(s.Key.Group)
		g.maxCommit = max(g.maxCommit, s.Commit)
	}
}

// forEachReplica calls the function visit for the replicas in the node's log store.
func (c *raftChecker) forEachReplica(n *node, visit func(*groupHistory, raft.ReplicaKey, *logView)) {
	for _, key := range n.log.Known() {
		g := c.group(key.Group)
		visit(g, key, g.log(key.Replica))
	}
}
