package rafttest

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Machine is a state machine that has applied all entries through the index
// Applied, whose term is Term. Its state, Chain, is the hash of all applied
// entries, so any difference between two machines is visible.
type Machine struct {
	Applied    raft.Index
	Term       raft.Term
	Membership raft.Membership
	Chain      uint64
}

// apply applies the next entry.
func (m *Machine) apply(e *raft.Entry) error {
	if e.Index != m.Applied+1 {
		return fmt.Errorf("entry %d is applied after entry %d", e.Index, m.Applied)
	}
	if e.Kind == raft.EntryMembership {
		members, err := raft.DecodeMembership(e.Data)
		if err != nil {
			return err
		}
		m.Membership = members
	}
	m.Applied = e.Index
	m.Term = e.Term
	m.Chain = chainHash(m.Chain, e)
	return nil
}

func (m *Machine) copy() *Machine {
	c := *m
	return &c
}

func (m *Machine) mark() raft.SnapshotMark {
	return raft.SnapshotMark{Index: m.Applied, Term: m.Term, Membership: m.Membership}
}

// Replay applies entries. It is for tests that construct a state.
func (m *Machine) Replay(es []raft.Entry) {
	for i := range es {
		if err := m.apply(&es[i]); err != nil {
			panic(err)
		}
	}
}
