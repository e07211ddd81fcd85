package rafttest

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// rules checks the rules that the core follows to guarantee the paper's
// properties. If a rule is broken, it may take thousands of seeds until a property is violated. Checking the rule
// itself finds the bug at once. A nil *rules checks nothing.
type rules struct {
	// votes holds the replicas that have granted their vote in each campaign.
	votes map[campaign]map[raft.ReplicaID]bool
	// jointIndexes holds the index of each replica's latest membership entry, if that is a joint membership.
	jointIndexes map[raft.ReplicaID]raft.Index
}

// campaign identifies a candidate in a term.
type campaign struct {
	term      raft.Term
	candidate raft.ReplicaID
}

func newRules() *rules {
	return &rules{
		votes:        make(map[campaign]map[raft.ReplicaID]bool),
		jointIndexes: make(map[raft.ReplicaID]raft.Index),
	}
}

// recordVote records the vote that a message grants, if any.
func (c *rules) recordVote(m *raft.Message) {
	reply, ok := m.Body.(*raft.RequestVoteReply)
	if c == nil || !ok || reply.PreVote || !reply.Granted {
		return
	}
	key := campaign{m.Term, m.To}
	if c.votes[key] == nil {
		c.votes[key] = make(map[raft.ReplicaID]bool)
	}
	c.votes[key][m.From] = true
}

// checkElection checks that a new leader has the votes of every required majority.
func (c *rules) checkElection(r *Replica) error {
	if c == nil {
		return nil
	}
	votes := c.votes[campaign{r.Core.Term(), r.Member.Replica}]
	members := r.Core.Membership()
	for _, list := range [][]raft.Member{members.Voters, members.Outgoing} {
		n := 0
		for _, m := range list {
			if votes[m.Replica] || m.Replica == r.Member.Replica {
				n++
			}
		}
		if len(list) > 0 && n <= len(list)/2 {
			return fmt.Errorf("election: leader %d of term %d has the votes of %d of %d voters", r.Member.Replica, r.Core.Term(), n, len(list))
		}
	}
	return nil
}

// checkWrite checks that a leader does not change the membership before it has committed an entry of its term, and does
// not leave joint consensus before the joint entry is committed.
func (c *rules) checkWrite(r *Replica, w *raft.Write) error {
	if c == nil {
		return nil
	}
	id := r.Member.Replica
	overwritesJoint := len(w.Entries) > 0 && w.Entries[0].Index <= c.jointIndexes[id]
	if overwritesJoint || w.Reset != nil {
		delete(c.jointIndexes, id)
	}
	for i := range w.Entries {
		e := &w.Entries[i]
		if e.Kind != raft.EntryMembership {
			continue
		}
		m, err := raft.DecodeMembership(e.Data)
		if err != nil {
			return err
		}
		jointIndex := c.jointIndexes[id]
		delete(c.jointIndexes, id)
		if m.Joint() {
			c.jointIndexes[id] = e.Index
		}
		if r.Core.Role() != raft.Leader || e.Term != r.Core.Term() {
			continue
		}
		commit := r.Core.CommitIndex()
		if offset := commit - r.view.base; commit > r.view.base && r.view.terms[offset-1] != e.Term {
			return fmt.Errorf("membership: leader %d of term %d proposes a change at %d, but has only committed entry %d of term %d", id, e.Term, e.Index, commit, r.view.terms[offset-1])
		}
		if jointIndex > commit {
			return fmt.Errorf("membership: leader %d of term %d leaves the joint membership at %d, but has only committed %d", id, e.Term, jointIndex, commit)
		}
	}
	return nil
}

// checkRepaired is called when a replica stops being suspect. It checks that
// the replica again has all entries that were committed when its log lost its
// end.
func (c *rules) checkRepaired(r *Replica) error {
	if c == nil {
		return nil
	}
	if last := r.Disk.LastIndex(); last < r.Owed {
		return fmt.Errorf("suspect: replica %d is trusted again, but its disk ends at %d, and %d was committed when its log was cut", r.Member.Replica, last, r.Owed)
	}
	return nil
}
