package rafttest

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Violation says which property was violated, and where.
type Violation struct {
	Property string
	Detail   string
}

// Error returns the property followed by the detail.
func (v *Violation) Error() string { return v.Property + ": " + v.Detail }

func newViolation(property, format string, args ...any) error {
	return &Violation{Property: property, Detail: fmt.Sprintf(format, args...)}
}

// Checker observes every step of every replica of one group. It reports
// violations of the properties in figure 3 of the paper, and of the core's own
// contract.
type Checker struct {
	replicas map[raft.ReplicaID]*Replica

	leaders map[raft.Term]*leaderTerm
	// terms lists the keys of leaders in the order of election.
	terms []raft.Term
	// chains holds the hash of the log through each entry that any replica has written.
	chains map[position]uint64
	// committed[i-1] describes the committed entry at index i.
	committed []committedEntry
	observed  map[raft.ReplicaID]*observation
	// rules checks how the core votes and changes memberships. It must see every vote
	// as a core sends it, so it is nil in tests that construct messages by hand.
	rules *rules
	// Cuts counts how often a log has lost durable entries; see Disk.Cut. After that, committed entries may no longer
	// be durable on a quorum.
	Cuts int
}

type position struct {
	index raft.Index
	term  raft.Term
}

// committedEntry describes a committed entry.
type committedEntry struct {
	term  raft.Term
	chain uint64
	// commitTerm is the current term of the replica that first saw the entry committed.
	commitTerm raft.Term
}

// leaderTerm is the leader of a term, with its log at the election.
type leaderTerm struct {
	leader raft.ReplicaID
	log    logView
}

// observation is the last observed state of a running replica.
type observation struct {
	role   raft.Role
	term   raft.Term
	commit raft.Index
	last   raft.Index
	// chain is the hash of the log through last.
	chain uint64
}

// NewChecker returns a Checker that has not observed anything yet.
func NewChecker() *Checker {
	return &Checker{
		replicas: map[raft.ReplicaID]*Replica{},
		leaders:  map[raft.Term]*leaderTerm{},
		chains:   map[position]uint64{},
		observed: map[raft.ReplicaID]*observation{},
	}
}

// Watch adds a replica to those that the checker observes.
func (c *Checker) Watch(r *Replica) { c.replicas[r.Member.Replica] = r }

// Committed returns the highest index that any replica knows to be committed.
func (c *Checker) Committed() raft.Index { return raft.Index(len(c.committed)) }

// DecidedTerm returns the term of the committed entry at i, or 0 if there is
// none.
func (c *Checker) DecidedTerm(i raft.Index) raft.Term {
	if i == 0 || i > c.Committed() {
		return 0
	}
	return c.committed[i-1].term
}

// chainOf returns the hash of the log through a committed index.
func (c *Checker) chainOf(i raft.Index) uint64 {
	if i == 0 {
		return 0
	}
	return c.committed[i-1].chain
}

// logView mirrors a core's log, as reconstructed from its writes. For each entry it holds the chain, which is the hash of
// the log through that entry.
type logView struct {
	base      raft.Index
	baseChain uint64
	terms     []raft.Term
	chains    []uint64
}

func (v *logView) open(d *Disk) {
	*v = logView{base: d.base, baseChain: d.baseChain}
	for i := range d.entries {
		v.terms = append(v.terms, d.entries[i].Term)
		v.chains = append(v.chains, d.chains[i])
	}
}

func (v *logView) last() raft.Index { return v.base + raft.Index(len(v.chains)) }

func (v *logView) chainAt(i raft.Index) (uint64, bool) {
	switch {
	case i == v.base:
		return v.baseChain, true
	case i > v.base && i <= v.last():
		return v.chains[i-v.base-1], true
	}
	return 0, false
}

func (v *logView) copy() logView {
	c := *v
	c.terms = append([]raft.Term(nil), v.terms...)
	c.chains = append([]uint64(nil), v.chains...)
	return c
}

// checkWrite updates the view of the log and checks Log Matching: if two logs have
// an entry with the same index and term, they are equal through that entry.
func (c *Checker) checkWrite(r *Replica, w *raft.Write) error {
	v := &r.view
	if w.Reset != nil {
		*v = logView{base: w.Reset.Index, baseChain: c.chainOf(w.Reset.Index)}
	}
	if len(w.Entries) == 0 {
		return nil
	}
	first := w.Entries[0].Index
	if first <= v.base || first > v.last()+1 {
		return fmt.Errorf("replica %d writes entry %d to a log that has (%d, %d]", r.Member.Replica, first, v.base, v.last())
	}
	keep := first - v.base - 1
	hash, _ := v.chainAt(first - 1)
	v.terms = v.terms[:keep:keep]
	v.chains = v.chains[:keep:keep]
	for i := range w.Entries {
		e := &w.Entries[i]
		hash = chainHash(hash, e)
		v.terms = append(v.terms, e.Term)
		v.chains = append(v.chains, hash)
		p := position{e.Index, e.Term}
		if knownHash, ok := c.chains[p]; ok && knownHash != hash {
			return newViolation("Log Matching", "entry %[2]d of term %[3]d at replica %[1]d differs from the same entry at another replica, or the entries before it do", r.Member.Replica, e.Index, e.Term)
		}
		c.chains[p] = hash
	}
	return c.rules.checkWrite(r, w)
}

// checkSentMessage checks that the term, vote and entries on which a message depends are on disk.
func (c *Checker) checkSentMessage(r *Replica, m *raft.Message) error {
	d, id := r.Disk, r.Member.Replica
	c.rules.recordVote(m)
	switch b := m.Body.(type) {
	case *raft.RequestVote:
		if !b.PreVote && (d.Hard.Term != m.Term || d.Hard.Vote != id) {
			return fmt.Errorf("durable vote: replica %d asks for votes in term %d, but its disk has term %d and a vote for %d", id, m.Term, d.Hard.Term, d.Hard.Vote)
		}
		return nil
	case *raft.RequestVoteReply:
		if b.PreVote {
			return nil
		}
		if b.Granted && (d.Hard.Term != m.Term || d.Hard.Vote != m.To) {
			return fmt.Errorf("durable vote: replica %d votes for %d in term %d, but its disk has term %d and a vote for %d", id, m.To, m.Term, d.Hard.Term, d.Hard.Vote)
		}
		if b.Granted && r.Suspect {
			return fmt.Errorf("suspect: replica %d votes", id)
		}
	case *raft.AppendEntriesReply:
		if b.Success {
			if err := c.checkAcknowledged(r, m, b); err != nil {
				return err
			}
		}
	}
	if d.Hard.Term < m.Term {
		return fmt.Errorf("durable term: replica %d sends %T in term %d, but its disk has term %d", id, m.Body, m.Term, d.Hard.Term)
	}
	return nil
}

// checkAcknowledged checks that the follower's log on disk matches the leader's log through MatchIndex.
func (c *Checker) checkAcknowledged(r *Replica, m *raft.Message, b *raft.AppendEntriesReply) error {
	if b.MatchIndex < r.Disk.base {
		// The entry is committed and has been compacted.
		return nil
	}
	got, ok := r.Disk.chainAt(b.MatchIndex)
	if !ok {
		return fmt.Errorf("durable acknowledgement: replica %d acknowledges entry %d, but its disk ends at %d", r.Member.Replica, b.MatchIndex, r.Disk.LastIndex())
	}
	leader := c.replicas[m.To]
	if leader == nil || leader.Core == nil || leader.Core.Term() != m.Term || leader.Core.Role() != raft.Leader {
		return nil
	}
	if want, ok := leader.view.chainAt(b.MatchIndex); ok && want != got {
		return fmt.Errorf("acknowledgement: replica %d acknowledges %d to leader %d of term %d, but has another log", r.Member.Replica, b.MatchIndex, m.To, m.Term)
	}
	return nil
}

// checkHandedOut checks that an entry is durable at this replica before it is applied.
func (c *Checker) checkHandedOut(r *Replica, e *raft.Entry) error {
	if e.Index > r.Disk.LastIndex() {
		return fmt.Errorf("applied before durable: replica %d gets entry %d to apply, but its disk ends at %d", r.Member.Replica, e.Index, r.Disk.LastIndex())
	}
	return nil
}

// checkApplied checks State Machine Safety: no two replicas apply different entries at
// the same index.
func (c *Checker) checkApplied(r *Replica) error {
	i := r.Machine.Applied
	if i > c.Committed() {
		return newViolation("State Machine Safety", "replica %d applies entry %d, which nobody has committed", r.Member.Replica, i)
	}
	if c.committed[i-1].chain != r.Machine.Chain {
		return newViolation("State Machine Safety", "replica %d has another state at index %d", r.Member.Replica, i)
	}
	return nil
}

// forgetObservation forgets a replica's observed state, because its term and commit index may go back after a restart.
func (c *Checker) forgetObservation(r *Replica) { delete(c.observed, r.Member.Replica) }

// checkAfterStep checks a replica's state after a step, once all Readys have been processed.
func (c *Checker) checkAfterStep(r *Replica) error {
	if err := r.Core.CheckInvariants(); err != nil {
		return err
	}
	id := r.Member.Replica
	current := observation{role: r.Core.Role(), term: r.Core.Term(), commit: r.Core.CommitIndex(), last: r.view.last()}
	current.chain, _ = r.view.chainAt(current.last)
	previous := c.observed[id]
	if previous == nil {
		previous = &observation{}
		c.observed[id] = previous
	}
	if current.term < previous.term || current.commit < previous.commit {
		return fmt.Errorf("replica %d went back from term %d commit %d to term %d commit %d", id, previous.term, previous.commit, current.term, current.commit)
	}
	if err := c.checkLeader(r, previous, &current); err != nil {
		return err
	}
	if current.commit > previous.commit {
		if err := c.checkCommit(r, previous.commit, &current); err != nil {
			return err
		}
	}
	*previous = current
	return nil
}

// checkLeader checks Election Safety, Leader Append-Only and Leader Completeness.
func (c *Checker) checkLeader(r *Replica, previous, current *observation) error {
	if current.role != raft.Leader {
		return nil
	}
	id := r.Member.Replica
	if previous.role == raft.Leader && previous.term == current.term {
		hash, ok := r.view.chainAt(previous.last)
		hasOtherHash := ok && hash != previous.chain
		if current.last < previous.last || hasOtherHash {
			return newViolation("Leader Append-Only", "leader %d of term %d changed its log, which ended at %d", id, current.term, previous.last)
		}
		return nil
	}
	if other := c.leaders[current.term]; other != nil {
		return newViolation("Election Safety", "replicas %d and %d lead term %d", other.leader, id, current.term)
	}
	if err := c.rules.checkElection(r); err != nil {
		return err
	}
	c.leaders[current.term] = &leaderTerm{leader: id, log: r.view.copy()}
	c.terms = append(c.terms, current.term)
	for i, entry := range c.committed {
		// If the entry was committed in this leader's term or a later one, the leader
		// need not have it. That happens if delayed votes elect a leader in an old
		// term.
		if entry.commitTerm >= current.term {
			continue
		}
		if err := c.checkLeaderHad(current.term, raft.Index(i+1)); err != nil {
			return err
		}
	}
	return nil
}

// checkLeaderHad checks that the leader of term t had the committed entry i when it was elected.
func (c *Checker) checkLeaderHad(t raft.Term, i raft.Index) error {
	leader := c.leaders[t]
	if i < leader.log.base {
		return nil
	}
	if got, ok := leader.log.chainAt(i); !ok || got != c.committed[i-1].chain {
		return newViolation("Leader Completeness", "leader %d of term %d was elected without committed entry %d of term %d", leader.leader, t, i, c.committed[i-1].term)
	}
	return nil
}

// checkCommit checks that committed entries never change, that every leader of a later term had them when it was
// elected, and that they are durable on a quorum.
func (c *Checker) checkCommit(r *Replica, from raft.Index, current *observation) error {
	id := r.Member.Replica
	for i := max(from, r.view.base) + 1; i <= current.commit; i++ {
		hash, ok := r.view.chainAt(i)
		if !ok {
			return fmt.Errorf("replica %d commits entry %d, but its log ends at %d", id, i, current.last)
		}
		term := r.view.terms[i-r.view.base-1]
		if i <= c.Committed() {
			if c.committed[i-1].chain != hash {
				return newViolation("State Machine Safety", "replica %d commits entry %d of term %d, but the committed one has term %d", id, i, term, c.committed[i-1].term)
			}
			continue
		}
		if i != c.Committed()+1 {
			return fmt.Errorf("replica %d commits entry %d, but entry %d is not committed yet", id, i, c.Committed()+1)
		}
		c.committed = append(c.committed, committedEntry{term: term, chain: hash, commitTerm: current.term})
		for _, t := range c.terms {
			if t > current.term {
				if err := c.checkLeaderHad(t, i); err != nil {
					return err
				}
			}
		}
	}
	if current.role == raft.Leader && c.Cuts == 0 {
		return c.checkQuorum(r, current.commit)
	}
	return nil
}

// checkQuorum checks that the entry at i is on the disks of a majority.
func (c *Checker) checkQuorum(r *Replica, i raft.Index) error {
	want, ok := r.view.chainAt(i)
	if !ok {
		return nil
	}
	members := r.Core.Membership()
	for _, list := range [][]raft.Member{members.Voters, members.Outgoing} {
		n := 0
		for _, m := range list {
			if voter := c.replicas[m.Replica]; voter != nil {
				if got, ok := voter.Disk.chainAt(i); voter.Disk.base > i || (ok && got == want) {
					n++
				}
			}
		}
		if len(list) > 0 && n <= len(list)/2 {
			return fmt.Errorf("durable commit: leader %d of term %d commits entry %d, which only %d of %d voters have on disk", r.Member.Replica, r.Core.Term(), i, n, len(list))
		}
	}
	return nil
}
