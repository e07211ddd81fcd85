package raft_test

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/rafttest"
)

// fuzzSource draws numbers from a fuzzer's bytes. Most of the numbers are small, and some are extreme.
type fuzzSource struct{ rest []byte }

func (d *fuzzSource) byte() byte {
	if len(d.rest) == 0 {
		return 0
	}
	b := d.rest[0]
	d.rest = d.rest[1:]
	return b
}

func (d *fuzzSource) number() uint64 {
	switch b := d.byte(); {
	case b < 240:
		return uint64(b % 12)
	case b < 250:
		var raw [8]byte
		for i := range raw {
			raw[i] = d.byte()
		}
		return binary.LittleEndian.Uint64(raw[:])
	default:
		return ^uint64(0) - uint64(b%3)
	}
}

func (d *fuzzSource) flag() bool { return d.byte()%2 == 1 }

func (d *fuzzSource) entries(first raft.Index) []raft.Entry {
	var list []raft.Entry
	for i := raft.Index(0); i < raft.Index(d.byte()%4); i++ {
		e := raft.Entry{Index: first + i, Term: raft.Term(d.number()), Kind: raft.EntryKind(d.byte() % 4), Data: []byte{d.byte()}}
		if d.byte()%8 == 0 {
			e.Index = raft.Index(d.number())
		}
		if e.Kind == raft.EntryMembership && d.flag() {
			m := d.membership()
			e.Data = m.Encode()
		}
		list = append(list, e)
	}
	return list
}

func (d *fuzzSource) membership() raft.Membership {
	m := raft.Membership{Epoch: d.number()}
	for _, list := range []*[]raft.Member{&m.Voters, &m.Outgoing, &m.Learners} {
		for range d.byte() % 4 {
			*list = append(*list, raft.Member{Replica: raft.ReplicaID(d.number()), Node: raft.NodeID(d.number())})
		}
	}
	return m
}

func (d *fuzzSource) body() raft.Body {
	switch d.byte() % 9 {
	case 0:
		return &raft.RequestVote{PreVote: d.flag(), Transfer: d.flag(), LastLogIndex: raft.Index(d.number()), LastLogTerm: raft.Term(d.number())}
	case 1:
		return &raft.RequestVoteReply{PreVote: d.flag(), Granted: d.flag()}
	case 2, 3:
		prev := raft.Index(d.number())
		return &raft.AppendEntries{PrevLogIndex: prev, PrevLogTerm: raft.Term(d.number()), Entries: d.entries(prev + 1), LeaderCommit: raft.Index(d.number()), ReadRound: d.number(), Sleep: d.flag(), NeededFrom: raft.Index(d.number()), Acknowledged: raft.Index(d.number())}
	case 4:
		return &raft.AppendEntriesReply{Success: d.flag(), MatchIndex: raft.Index(d.number()), ConflictTerm: raft.Term(d.number()), ConflictIndex: raft.Index(d.number()),
			RejectedPrev: raft.Index(d.number()), ReadRound: d.number(), Asleep: d.flag(), Suspect: d.flag()}
	case 5:
		return &raft.InstallSnapshot{Snapshot: raft.SnapshotMark{Index: raft.Index(d.number()), Term: raft.Term(d.number()), Membership: d.membership()}}
	case 6:
		return &raft.TimeoutNow{Acknowledged: raft.Index(d.number())}
	case 7:
		return &raft.ReadIndexRequest{ID: d.number()}
	}
	return &raft.ReadIndexReply{ID: d.number(), Index: raft.Index(d.number())}
}

// stepHostileMessages passes arbitrary messages to one replica's Step, mixed
// with ticks, proposals and reads. No message may make the core panic or
// corrupt its state.
func stepHostileMessages(t *testing.T, data []byte) {
	d := &fuzzSource{rest: data}
	disk := &memoryDisk{}
	r, err := raft.New(raft.Config{
		Group: rafttest.Group, Replica: 1, Log: disk, Suspect: d.byte()%8 == 0,
		Membership: raft.Membership{Epoch: 1, Voters: members(1, 2, 3)},
		Rand:       func(n int) int { return int(d.byte()) % n },
		Options:    raft.Options{LateCommits: d.flag(), MaxInflightMessages: 2},
	})
	if err != nil {
		t.Fatal(err)
	}
	for len(d.rest) > 0 {
		switch d.byte() % 8 {
		case 0:
			r.Tick()
		case 1:
			_, _, _ = r.Propose([]byte{d.byte()})
		case 2:
			_ = r.ReadIndex(d.number())
		case 3:
			r.Campaign()
		default:
			m := raft.Message{Group: rafttest.Group, From: raft.ReplicaID(d.number()), To: 1, Term: raft.Term(d.number()), Body: d.body()}
			if s, ok := m.Body.(*raft.InstallSnapshot); ok && !r.WantsSnapshot(m.From, m.Term, s.Snapshot.Index) {
				continue // A driver would not install this snapshot.
			}
			_ = r.Step(m)
		}
		for n := 0; r.HasReady(); n++ {
			rd := r.Ready()
			if (rd.Write.Seq != 0 && d.flag()) || n > 5 {
				disk.write(rd.Write)
				r.Persisted(disk.ack())
			} else {
				disk.write(rd.Write)
			}
			if k := len(rd.Committed); k > 0 {
				r.Applied(rd.Committed[k-1].Index)
			}
			if n > 100 {
				t.Fatal("HasReady never becomes false")
			}
		}
		if err := r.CheckInvariants(); err != nil {
			t.Fatal(err)
		}
	}
}

// memoryDisk is an in-memory log. Entries are readable as soon as they are written.
type memoryDisk struct {
	base     raft.Index
	baseTerm raft.Term
	entries  []raft.Entry
	// last is the acknowledgement of the latest write.
	last raft.WriteAck
}

func (h *memoryDisk) write(w raft.Write) {
	if w.Seq == 0 {
		return
	}
	if w.Reset != nil {
		h.base = w.Reset.Index
		h.baseTerm = w.Reset.Term
		h.entries = nil
	}
	h.last = raft.WriteAck{Seq: w.Seq}
	if n := len(w.Entries); n > 0 {
		if keep := w.Entries[0].Index - h.base - 1; keep < raft.Index(len(h.entries)) {
			h.entries = h.entries[:keep:keep]
		}
		h.entries = append(h.entries, w.Entries...)
		h.last.Last, h.last.LastTerm = w.Entries[n-1].Index, w.Entries[n-1].Term
	}
}

func (h *memoryDisk) ack() raft.WriteAck     { return h.last }
func (h *memoryDisk) FirstIndex() raft.Index { return h.base + 1 }
func (h *memoryDisk) LastIndex() raft.Index  { return h.base + raft.Index(len(h.entries)) }
func (h *memoryDisk) Term(i raft.Index) (raft.Term, error) {
	switch {
	case i < h.base:
		return 0, raft.ErrCompacted
	case i == h.base:
		return h.baseTerm, nil
	case i > h.LastIndex():
		return 0, raft.ErrUnavailable
	}
	return h.entries[i-h.base-1].Term, nil
}
func (h *memoryDisk) Entries(lo, hi raft.Index, _ int) ([]raft.Entry, error) {
	if lo <= h.base {
		return nil, raft.ErrCompacted
	}
	return h.entries[lo-h.base-1 : hi-h.base-1], nil
}

// FuzzStep feeds the core messages that no correct peer sends.
func FuzzStep(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		f.Add(randomBytes(rng, 400))
	}
	f.Fuzz(stepHostileMessages)
}

func randomBytes(rng *rand.Rand, n int) []byte {
	data := make([]byte, n)
	for i := range data {
		data[i] = byte(rng.Uint32())
	}
	return data
}

// TestHostileMessages runs FuzzStep's function on random bytes.
func TestHostileMessages(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	for range 3000 {
		stepHostileMessages(t, randomBytes(rng, 600))
	}
}

// wire holds the messages that are in transit between several cores. The
// fuzzer delivers them late, twice, changed or not at all.
type wire struct {
	messages []raft.Message
}

// maxInTransit limits the messages on the wire. Beyond it, the oldest message is dropped.
const maxInTransit = 64

func (w *wire) put(ms ...raft.Message) {
	w.messages = append(w.messages, ms...)
	w.messages = w.messages[max(0, len(w.messages)-maxInTransit):]
}

// pick returns one message, and usually removes it from the wire.
func (w *wire) pick(d *fuzzSource) (raft.Message, bool) {
	if len(w.messages) == 0 {
		return raft.Message{}, false
	}
	i := int(d.byte()) % len(w.messages)
	m := w.messages[i]
	if d.byte()%4 != 0 {
		w.messages = append(w.messages[:i:i], w.messages[i+1:]...)
	}
	return m, true
}

// tamper changes one field of a message. It copies the body first, because the
// sender shares it.
func (d *fuzzSource) tamper(m *raft.Message) {
	switch d.byte() % 8 {
	case 0:
		m.Term = raft.Term(d.number())
	case 1:
		m.From = raft.ReplicaID(d.number())
	case 2:
		m.Group = raft.GroupID(d.number())
	case 3:
		m.Body = d.body()
	default:
		d.tamperBody(m)
	}
}

func (d *fuzzSource) tamperBody(m *raft.Message) {
	switch b := m.Body.(type) {
	case *raft.RequestVote:
		changed := *b
		changed.LastLogIndex = raft.Index(d.number())
		changed.Transfer = d.flag()
		m.Body = &changed
	case *raft.RequestVoteReply:
		changed := *b
		changed.Granted = d.flag()
		changed.PreVote = d.flag()
		m.Body = &changed
	case *raft.AppendEntries:
		changed := *b
		switch d.byte() % 4 {
		case 0:
			changed.PrevLogIndex = raft.Index(d.number())
		case 1:
			changed.LeaderCommit = raft.Index(d.number())
		case 2:
			changed.Entries = d.entries(b.PrevLogIndex + 1)
		case 3:
			changed.ReadRound = d.number()
			changed.Sleep = d.flag()
		}
		m.Body = &changed
	case *raft.AppendEntriesReply:
		changed := *b
		changed.Success = d.flag()
		changed.MatchIndex = raft.Index(d.number())
		changed.Suspect = d.flag()
		changed.ConflictIndex = raft.Index(d.number())
		changed.ConflictTerm = raft.Term(d.number())
		changed.ReadRound = d.number()
		m.Body = &changed
	case *raft.ReadIndexReply:
		changed := *b
		changed.Index = raft.Index(d.number())
		m.Body = &changed
	}
}

// runTamperedGroup runs three correct cores, each with its own disk, while the fuzzer changes their messages. The cores
// need not agree on a log, but none may panic, and the state of each must stay valid.
func runTamperedGroup(t *testing.T, data []byte) {
	d := &fuzzSource{rest: data}
	var w wire
	const size = 3
	var cores [size]*raft.Raft
	var disks [size]memoryDisk
	lateCommits := d.flag()
	for i := range cores {
		r, err := raft.New(raft.Config{
			Group: rafttest.Group, Replica: raft.ReplicaID(i + 1), Log: &disks[i], Suspect: d.byte()%16 == 0,
			Membership: raft.Membership{Epoch: 1, Voters: members(1, 2, 3)},
			Rand:       func(n int) int { return int(d.byte()) % n },
			Options:    raft.Options{LateCommits: lateCommits, MaxInflightMessages: 2},
		})
		if err != nil {
			t.Fatal(err)
		}
		cores[i] = r
	}
	for len(d.rest) > 0 {
		i := int(d.byte()) % size
		r := cores[i]
		switch d.byte() % 16 {
		case 0, 1:
			r.Tick()
		case 2:
			_, _, _ = r.Propose([]byte{d.byte()})
		case 3:
			_ = r.ReadIndex(d.number())
		case 4:
			r.Campaign()
		case 5:
			_ = r.TransferLeadership(raft.ReplicaID(d.number()))
		case 6:
			_, _, _ = r.ProposeMembership(members(1, 2, 3)[:1+d.byte()%3], members(4, 5)[:d.byte()%3])
		case 7:
			r.SnapshotDone(raft.ReplicaID(d.number()), raft.Index(d.number()), d.flag())
		case 8:
			r.Unreachable(raft.ReplicaID(d.number()))
			r.LeaderLost()
			r.Sleep(func(raft.NodeID) bool { return d.flag() })
		case 9:
			m := raft.Message{Group: rafttest.Group, From: raft.ReplicaID(d.number()), To: raft.ReplicaID(i + 1), Term: raft.Term(d.number()), Body: d.body()}
			stepUnlessUnwanted(r, m)
		default:
			m, ok := w.pick(d)
			if !ok {
				continue
			}
			if d.byte()%4 == 0 {
				d.tamper(&m)
			}
			if m.To >= 1 && m.To <= size {
				i = int(m.To) - 1
				r = cores[i]
			}
			stepUnlessUnwanted(r, m)
		}
		w.put(drain(t, d, r, &disks[i])...)
		if err := r.CheckInvariants(); err != nil {
			t.Fatal(err)
		}
	}
}

// stepUnlessUnwanted steps a message, unless it is a snapshot that a driver would not install.
func stepUnlessUnwanted(r *raft.Raft, m raft.Message) {
	if s, ok := m.Body.(*raft.InstallSnapshot); ok && !r.WantsSnapshot(m.From, m.Term, s.Snapshot.Index) {
		return
	}
	_ = r.Step(m)
}

// drain handles a core's Readys and returns their messages. The disk may acknowledge writes late.
func drain(t *testing.T, d *fuzzSource, r *raft.Raft, disk *memoryDisk) (sent []raft.Message) {
	t.Helper()
	for n := 0; r.HasReady(); n++ {
		rd := r.Ready()
		sent = append(sent, rd.Messages...)
		disk.write(rd.Write)
		if rd.Write.Seq != 0 && (d.flag() || n > 5) {
			r.Persisted(disk.ack())
		}
		if k := len(rd.Committed); k > 0 {
			r.Applied(rd.Committed[k-1].Index)
		}
		if n > 100 {
			t.Fatal("HasReady never becomes false")
		}
	}
	return sent
}

// FuzzTamperedGroup lets cores talk to each other while messages are changed on
// the way.
func FuzzTamperedGroup(f *testing.F) {
	rng := rand.New(rand.NewPCG(5, 6))
	for range 20 {
		f.Add(randomBytes(rng, 600))
	}
	f.Fuzz(runTamperedGroup)
}

// TestTamperedGroup runs FuzzTamperedGroup's function on random bytes.
func TestTamperedGroup(t *testing.T) {
	rng := rand.New(rand.NewPCG(7, 8))
	for range 3000 {
		runTamperedGroup(t, randomBytes(rng, 1200))
	}
}

// FuzzMembership decodes arbitrary data as a membership entry. A decoded membership must survive another round of
// encoding and decoding.
func FuzzMembership(f *testing.F) {
	for _, m := range []raft.Membership{
		{},
		{Epoch: 1, Voters: members(1, 2, 3)},
		{Epoch: 1 << 40, Voters: members(1, 4), Outgoing: members(1, 2, 3), Learners: members(5, 9)},
	} {
		f.Add(m.Encode())
	}
	f.Add([]byte{1, 1, 0xff, 0xff, 0xff, 0xff, 0x0f})
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := raft.DecodeMembership(b)
		if err != nil {
			return
		}
		decodedAgain, err := raft.DecodeMembership(m.Encode())
		if err != nil || !bytes.Equal(decodedAgain.Encode(), m.Encode()) {
			t.Fatalf("encoding and decoding %+v returned %+v and error %v, want the same membership", m, decodedAgain, err)
		}
	})
}
