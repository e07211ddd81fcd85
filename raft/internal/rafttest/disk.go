package rafttest

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Disk holds what survives a crash of a replica: its log, its term and vote, and
// the state machine as of the last flush. Writes wait in order until they are
// synced. A crash loses the latest of the waiting writes.
//
// As a raft.LogReader it only shows synced entries. This reveals a core that
// reads entries which were not reported as durable.
type Disk struct {
	Hard    raft.HardState
	Flushed *Machine

	base     raft.Index
	baseTerm raft.Term
	// entries starts at index base+1.
	entries []raft.Entry
	// chains[i] is the hash of the log through entries[i]; see chainHash.
	chains []uint64
	// baseChain is the hash of the log through base.
	baseChain uint64

	unsynced []raft.Write
	// chainOf returns the hash of the log through a committed index. It supplies baseChain after a reset.
	chainOf func(raft.Index) uint64
}

// newDisk returns a disk that only holds the state machine's first membership.
func newDisk(initial raft.Membership, chainOf func(raft.Index) uint64) *Disk {
	return &Disk{Flushed: &Machine{Membership: initial}, chainOf: chainOf}
}

// FirstIndex implements raft.LogReader.
func (d *Disk) FirstIndex() raft.Index { return d.base + 1 }

// LastIndex implements raft.LogReader.
func (d *Disk) LastIndex() raft.Index { return d.base + raft.Index(len(d.entries)) }

// Term implements raft.LogReader.
func (d *Disk) Term(i raft.Index) (raft.Term, error) {
	switch {
	case i < d.base:
		return 0, raft.ErrCompacted
	case i == d.base:
		return d.baseTerm, nil
	case i > d.LastIndex():
		return 0, raft.ErrUnavailable
	}
	return d.entries[i-d.base-1].Term, nil
}

// Entries implements raft.LogReader.
func (d *Disk) Entries(lo, hi raft.Index, maxBytes int) ([]raft.Entry, error) {
	switch {
	case lo <= d.base:
		return nil, raft.ErrCompacted
	case hi > d.LastIndex()+1 || lo >= hi:
		return nil, raft.ErrUnavailable
	}
	es := d.entries[lo-d.base-1 : hi-d.base-1]
	n, bytes := 1, len(es[0].Data)
	for n < len(es) && bytes+len(es[n].Data) <= maxBytes {
		bytes += len(es[n].Data)
		n++
	}
	return append([]raft.Entry(nil), es[:n]...), nil
}

// chainAt returns the hash of the durable log through i, or false if i is not in that log.
func (d *Disk) chainAt(i raft.Index) (uint64, bool) {
	switch {
	case i == d.base:
		return d.baseChain, true
	case i > d.base && i <= d.LastIndex():
		return d.chains[i-d.base-1], true
	}
	return 0, false
}

// Sync makes the oldest n waiting writes durable and returns the acknowledgement
// of the last one.
func (d *Disk) Sync(n int) raft.WriteAck {
	var ack raft.WriteAck
	for _, w := range d.unsynced[:n] {
		d.store(w)
		ack = raft.WriteAck{Seq: w.Seq}
		if k := len(w.Entries); k > 0 {
			ack.Last, ack.LastTerm = w.Entries[k-1].Index, w.Entries[k-1].Term
		}
	}
	d.unsynced = append([]raft.Write(nil), d.unsynced[n:]...)
	return ack
}

func (d *Disk) store(w raft.Write) {
	if w.HardState != nil {
		d.Hard = *w.HardState
	}
	if w.Reset != nil {
		d.base, d.baseTerm = w.Reset.Index, w.Reset.Term
		d.entries, d.chains = nil, nil
		d.baseChain = d.chainOf(w.Reset.Index)
	}
	if len(w.Entries) == 0 {
		return
	}
	first := w.Entries[0].Index
	if first <= d.base || first > d.LastIndex()+1 {
		panic(fmt.Sprintf("write %d begins at %d, the log is (%d, %d]", w.Seq, first, d.base, d.LastIndex()))
	}
	keep := first - d.base - 1
	d.entries = d.entries[:keep:keep]
	d.chains = d.chains[:keep:keep]
	hash := d.baseChain
	if keep > 0 {
		hash = d.chains[keep-1]
	}
	for _, e := range w.Entries {
		hash = chainHash(hash, &e)
		d.entries = append(d.entries, e)
		d.chains = append(d.chains, hash)
	}
}

// Compact removes the entries through index i, but none that the flushed state
// machine has not applied.
func (d *Disk) Compact(i raft.Index) {
	i = min(i, d.Flushed.Applied, d.LastIndex())
	if i <= d.base {
		return
	}
	n := i - d.base
	d.baseTerm = d.entries[n-1].Term
	d.baseChain = d.chains[n-1]
	d.entries = d.entries[n:]
	d.chains = d.chains[n:]
	d.base = i
}

// Crash simulates a crash. The argument keep is the number of unsynced writes,
// oldest first, that become durable. The others are lost.
func (d *Disk) Crash(keep int) {
	d.Sync(keep)
	d.unsynced = nil
}

// Cut removes the last n entries of the durable log, as a faulty disk would. It does not mark the replica as suspect.
// Term and vote survive, because the real log store keeps a second copy of them.
func (d *Disk) Cut(n int) {
	keep := max(0, len(d.entries)-n)
	d.entries = d.entries[:keep:keep]
	d.chains = d.chains[:keep:keep]
}

// memberships returns the membership entries after the flushed state.
func (d *Disk) memberships() []raft.IndexedMembership {
	var list []raft.IndexedMembership
	for i := range d.entries {
		e := &d.entries[i]
		if e.Kind != raft.EntryMembership || e.Index <= d.Flushed.Applied {
			continue
		}
		m, err := raft.DecodeMembership(e.Data)
		if err != nil {
			panic(err)
		}
		list = append(list, raft.IndexedMembership{Index: e.Index, Term: e.Term, Membership: m})
	}
	return list
}

// chainHash returns the hash of a log through the entry e, given the hash
// through the previous entry. Equal hashes mean equal logs.
func chainHash(prevHash uint64, e *raft.Entry) uint64 {
	h := prevHash*0x9E3779B97F4A7C15 + uint64(e.Index)
	h = (h^uint64(e.Term))*0xBF58476D1CE4E5B9 + uint64(e.Kind)
	for _, b := range e.Data {
		h = (h ^ uint64(b)) * 0x100000001B3
	}
	return h ^ h>>29
}
