package rafttest

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/detour"
)

// detourDelayMax is the longest time that entries take on a detour, in milliseconds. It exceeds an election timeout.
const detourDelayMax = 15 * tickEvery

// arrive treats a message as the transport does: its entries may take a detour, and later messages then wait for them or
// pass. If one detour overtakes another, the entries of the earlier one are lost.
func (s *Sim) arrive(m raft.Message) {
	if !s.profile.detours {
		s.deliver(m)
		return
	}
	merger := s.network.merger(m.From, m.To)
	a, isAppend := m.Body.(*raft.AppendEntries)
	takesDetour := isAppend && len(a.Entries) > 0 && !s.faultsEnded && s.rng.IntN(4) == 0
	if !takesDetour {
		s.deliverAll(merger.Pass([]raft.Message{m}, false /* endsWithStub */))
		return
	}
	s.deliverAll(merger.Pass([]raft.Message{detour.Stub(m)}, true /* endsWithStub */))
	stub := merger.Stubs()
	s.after(s.rng.Int64N(detourDelayMax), func() { s.deliverAll(merger.Arrive(nil, stub, m)) })
}

func (s *Sim) deliverAll(ms []raft.Message) {
	for _, m := range ms {
		s.deliver(m)
	}
}

func (n *network) merger(from, to raft.ReplicaID) *detour.Merger {
	d := direction{from, to}
	if n.mergers[d] == nil {
		n.mergers[d] = new(detour.Merger)
	}
	return n.mergers[d]
}
