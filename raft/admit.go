package raft

import (
	"fmt"
	"math"
)

// These limits keep a faulty or hostile peer from driving a group's term or
// index to an overflow. maxTermJump limits how far a message's term may be
// ahead of ours. Each election raises the term by one, and far fewer elections
// can happen between two messages. maxTerm and maxIndex are half of the range
// of a uint64.
const (
	maxTermJump Term = 1 << 32
	maxTerm     Term = math.MaxUint64 / 2
	maxIndex         = Index(math.MaxUint64 / 2)
)

// admit refuses a message that is misaddressed or invalid, before it can change any state.
//
// Requests from non-members are accepted: an entry that we do not have yet may
// have added the sender, and a server must process such requests (thesis
// section 4.1). Replies from non-members are refused by the handlers. After
// Recover has forced a group back into service, the group ignores the replicas
// that the recovery has left out.
func (r *Raft) admit(m *Message) error {
	switch {
	case m.Group != r.group:
		return fmt.Errorf("%w: it is for group %d, this is group %d", ErrWrongGroup, m.Group, r.group)
	case m.To != r.self:
		return fmt.Errorf("%w: it is for replica %d, this is replica %d", ErrWrongReplica, m.To, r.self)
	case m.From == 0 || m.From == r.self:
		return fmt.Errorf("%w: invalid sender %d of a message to replica %d", ErrUnknownReplica, m.From, m.To)
	case r.memberships.current().isLost(m.From):
		return fmt.Errorf("%w: the group was recovered without replica %d", ErrUnknownReplica, m.From)
	case m.Term == 0 || m.Term > maxTerm, m.Term > r.currentTerm && m.Term-r.currentTerm > maxTermJump:
		return fmt.Errorf("%w: term %d from replica %d, the current term is %d", ErrTermJump, m.Term, m.From, r.currentTerm)
	}
	if err := admitBody(m); err != nil {
		return fmt.Errorf("%w from replica %[3]d: %[2]w", ErrBadMessage, err, m.From)
	}
	return nil
}

func admitBody(m *Message) error {
	switch b := m.Body.(type) {
	case *RequestVote:
		return refuseNil(b == nil)
	case *RequestVoteReply:
		return refuseNil(b == nil)
	case *AppendEntries:
		if b == nil {
			return refuseNil(true)
		}
		return admitEntries(m.Term, b)
	case *AppendEntriesReply:
		return refuseNil(b == nil)
	case *InstallSnapshot:
		if b == nil {
			return refuseNil(true)
		}
		return admitSnapshot(m.Term, &b.Snapshot)
	case *TimeoutNow:
		return refuseNil(b == nil)
	case *ReadIndexRequest:
		return refuseNil(b == nil)
	case *ReadIndexReply:
		return refuseNil(b == nil)
	}
	return fmt.Errorf("unknown body %T", m.Body)
}

// refuseNil returns an error if isNil is true, that is, if the body of a message is a nil pointer.
func refuseNil(isNil bool) error {
	if isNil {
		return fmt.Errorf("empty body")
	}
	return nil
}

// admitEntries checks that the entries follow PrevLogIndex without a gap, that
// their terms never decrease and never exceed the leader's, and that this version
// knows their kind. An entry of an unknown kind must not be acknowledged, because
// it could not be applied.
func admitEntries(term Term, a *AppendEntries) error {
	if a.PrevLogIndex > maxIndex || a.PrevLogTerm > term || (a.PrevLogIndex == 0) != (a.PrevLogTerm == 0) {
		return fmt.Errorf("invalid PrevLogIndex %d of term %d in term %d", a.PrevLogIndex, a.PrevLogTerm, term)
	}
	prevTerm := a.PrevLogTerm
	for i := range a.Entries {
		e := &a.Entries[i]
		switch {
		case e.Index != a.PrevLogIndex+1+Index(i):
			return fmt.Errorf("entry %d at position %d after PrevLogIndex %d", e.Index, i, a.PrevLogIndex)
		case e.Term == 0 || e.Term < prevTerm || e.Term > term:
			return fmt.Errorf("entry %d of term %d follows term %d in term %d", e.Index, e.Term, prevTerm, term)
		case e.Kind > EntryMembership:
			return fmt.Errorf("entry %d of unknown kind %d", e.Index, e.Kind)
		case e.Kind == EntryMembership:
			if _, err := decodeEntryMembership(e); err != nil {
				return err
			}
		}
		prevTerm = e.Term
	}
	return nil
}

func admitSnapshot(term Term, s *SnapshotMark) error {
	if s.Index == 0 || s.Index > maxIndex || s.Term == 0 || s.Term > term || s.Membership.Epoch == 0 {
		return fmt.Errorf("invalid snapshot at index %d of term %d with epoch %d in term %d", s.Index, s.Term, s.Membership.Epoch, term)
	}
	return s.Membership.validate()
}

// decodeEntryMembership decodes a membership entry. Its epoch must not be 0.
func decodeEntryMembership(e *Entry) (Membership, error) {
	m, err := DecodeMembership(e.Data)
	if err == nil && m.Epoch == 0 {
		err = fmt.Errorf("raft: a membership entry has no epoch")
	}
	if err != nil {
		return Membership{}, fmt.Errorf("entry %d: %w", e.Index, err)
	}
	return m, nil
}
