package transport

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// everyMessage returns one message of each kind, with every field set.
func everyMessage() []raft.Message {
	mark := raft.SnapshotMark{Index: 9, Term: 3, Membership: raft.Membership{
		Epoch:    4,
		Voters:   []raft.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}},
		Outgoing: []raft.Member{{Replica: 1, Node: 1}},
		Learners: []raft.Member{{Replica: 5, Node: 7}},
	}}
	bodies := []raft.Body{
		&raft.RequestVote{PreVote: true, Transfer: true, LastLogIndex: 8, LastLogTerm: 7},
		&raft.RequestVoteReply{PreVote: true, Granted: true},
		&raft.AppendEntries{PrevLogIndex: 4, PrevLogTerm: 2, LeaderCommit: 3, ReadRound: math.MaxUint64, Sleep: true, NeededFrom: 9, Acknowledged: 3, PrevFingerprint: math.MaxUint32, Entries: []raft.Entry{
			{Index: 5, Term: 2, Kind: raft.EntryCommand, Data: []byte("data")},
			{Index: 6, Term: 3, Kind: raft.EntryMembership, Data: mark.Membership.Encode()},
			{Index: 7, Term: 3, Kind: raft.EntryNoop},
		}},
		&raft.AppendEntries{PrevLogIndex: 4, PrevLogTerm: 2},
		&raft.AppendEntriesReply{Success: true, MatchIndex: 1, ConflictTerm: 2, ConflictIndex: 3, RejectedPrev: 4, ReadRound: 5, Asleep: true, Suspect: true, Damage: raft.Halted},
		&raft.InstallSnapshot{Snapshot: mark},
		&raft.TimeoutNow{Acknowledged: 5},
		&raft.ReadIndexRequest{ID: math.MaxUint64},
		&raft.ReadIndexReply{ID: math.MaxUint64, Index: 77},
	}
	var ms []raft.Message
	for i, body := range bodies {
		ms = append(ms, raft.Message{Group: raft.GroupID(i + 1), From: 1, To: 2, Term: raft.Term(i + 10), Body: body})
	}
	return ms
}

func encodeAndDecode(t testing.TB, batch *flotillav1.RaftBatch) *flotillav1.RaftBatch {
	t.Helper()
	wire, err := proto.Marshal(batch)
	if err != nil {
		t.Fatal(err)
	}
	out := new(flotillav1.RaftBatch)
	if err := proto.Unmarshal(wire, out); err != nil {
		t.Fatal(err)
	}
	return out
}

// The encoder reuses its memory, so this also checks that no field leaks from one batch into the next.
func TestCodecKeepsEveryField(t *testing.T) {
	var e batchEncoder
	want := everyMessage()
	emptyMessages := []raft.Message{
		{Group: 1, From: 3, To: 4, Term: 1, Body: &raft.AppendEntries{}},
		{Group: 1, From: 3, To: 4, Term: 1, Body: &raft.AppendEntriesReply{}},
	}
	for round := range 3 {
		for _, ms := range [][]raft.Message{want, emptyMessages} {
			got, invalid, _ := decodeBatch(encodeAndDecode(t, e.encode(nil, ms)), nil)
			e.release()
			if invalid != 0 || len(got) != len(ms) {
				t.Fatalf("round %d: %d of %d messages were decoded, and %d were invalid", round, len(got), len(ms), invalid)
			}
			for i := range ms {
				if !reflect.DeepEqual(got[i], ms[i]) {
					t.Errorf("round %d: %T was decoded as\n%+v %+v, want\n%+v %+v", round, ms[i].Body, got[i], got[i].Body, ms[i], ms[i].Body)
				}
			}
		}
	}
}

// everyMessage must set every field of every message body, so that the codec cannot miss a field that is added to the
// core.
func TestCodecTestSetsEveryField(t *testing.T) {
	isSet := make(map[string]bool)
	fields := make(map[string]bool)
	for _, m := range everyMessage() {
		body := reflect.ValueOf(m.Body).Elem()
		for i := range body.NumField() {
			name := fmt.Sprintf("%s.%s", body.Type().Name(), body.Type().Field(i).Name)
			fields[name] = true
			isSet[name] = isSet[name] || !body.Field(i).IsZero()
		}
	}
	for name := range fields {
		if !isSet[name] {
			t.Errorf("%s is set in no message of everyMessage", name)
		}
	}
}

func TestSizesAreUpperBounds(t *testing.T) {
	var e batchEncoder
	largest := everyMessage()
	for i := range largest {
		largest[i].Group = math.MaxUint64
		largest[i].From = math.MaxUint64
		largest[i].Term = math.MaxUint64
		if a, ok := largest[i].Body.(*raft.AppendEntries); ok {
			for j := range a.Entries {
				a.Entries[j].Index, a.Entries[j].Term = math.MaxUint64, math.MaxUint64
			}
		}
		encoded := proto.Size(e.encode(nil, largest[i:i+1]))
		if bound := messageBytes(&largest[i]); encoded > bound {
			t.Errorf("%T takes %d bytes, want at most the estimate of %d", largest[i].Body, encoded, bound)
		}
		e.release()
	}
}

func TestCodecDropsWhatIsMalformed(t *testing.T) {
	validMessage := func() *flotillav1.RaftMessage {
		return &flotillav1.RaftMessage{Group: 2, From: 1, To: 2, Term: 3, Body: &flotillav1.RaftMessage_AppendEntries{
			AppendEntries: &flotillav1.AppendEntries{PrevLogIndex: 4, PrevLogTerm: 2, Entries: []*flotillav1.RaftEntry{{Index: 5, Term: 3}}}}}
	}
	if _, err := decodeMessage(validMessage()); err != nil {
		t.Fatal(err)
	}
	for name, corrupt := range map[string]func(*flotillav1.RaftMessage, *flotillav1.AppendEntries){
		"no group":                     func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) { m.Group = 0 },
		"no sender":                    func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) { m.From = 0 },
		"no recipient":                 func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) { m.To = 0 },
		"to itself":                    func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) { m.To = m.From },
		"no term":                      func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) { m.Term = 0 },
		"huge term":                    func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) { m.Term = math.MaxUint64 },
		"no body":                      func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) { m.Body = nil },
		"huge index":                   func(_ *flotillav1.RaftMessage, a *flotillav1.AppendEntries) { a.PrevLogIndex = math.MaxUint64 },
		"huge commit":                  func(_ *flotillav1.RaftMessage, a *flotillav1.AppendEntries) { a.LeaderCommit = math.MaxUint64 },
		"a gap":                        func(_ *flotillav1.RaftMessage, a *flotillav1.AppendEntries) { a.Entries[0].Index = 6 },
		"an unknown kind":              func(_ *flotillav1.RaftMessage, a *flotillav1.AppendEntries) { a.Entries[0].Kind = 3 },
		"a kind that overflows a byte": func(_ *flotillav1.RaftMessage, a *flotillav1.AppendEntries) { a.Entries[0].Kind = 256 },
		"an entry's huge term":         func(_ *flotillav1.RaftMessage, a *flotillav1.AppendEntries) { a.Entries[0].Term = math.MaxUint64 },
		"an entry that is nil":         func(_ *flotillav1.RaftMessage, a *flotillav1.AppendEntries) { a.Entries[0] = nil },
		"an empty snapshot": func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) {
			m.Body = &flotillav1.RaftMessage_InstallSnapshot{InstallSnapshot: &flotillav1.InstallSnapshot{}}
		},
		"a malformed membership": func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) {
			m.Body = &flotillav1.RaftMessage_InstallSnapshot{InstallSnapshot: &flotillav1.InstallSnapshot{
				Snapshot: &flotillav1.SnapshotMark{Index: 1, Term: 1, Membership: []byte{1, 255, 255}}}}
		},
		"a huge vote": func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) {
			m.Body = &flotillav1.RaftMessage_RequestVote{RequestVote: &flotillav1.RequestVote{LastLogIndex: math.MaxUint64}}
		},
		"a huge match": func(m *flotillav1.RaftMessage, _ *flotillav1.AppendEntries) {
			m.Body = &flotillav1.RaftMessage_AppendEntriesReply{AppendEntriesReply: &flotillav1.AppendEntriesReply{MatchIndex: math.MaxUint64}}
		},
	} {
		bad := validMessage()
		corrupt(bad, bad.GetAppendEntries())
		ms, invalid, _ := decodeBatch(&flotillav1.RaftBatch{Messages: []*flotillav1.RaftMessage{validMessage(), bad, nil, validMessage()}}, nil)
		if len(ms) != 2 || invalid != 2 {
			t.Errorf("%s: %d messages passed and %d were dropped, want 2 and 2", name, len(ms), invalid)
		}
	}
}

func TestEnvelopeCheck(t *testing.T) {
	self := Identity{ClusterID: "ours", Self: 2, Boot: 1}
	ours := protocol.OwnRange()
	good := envelope{clusterID: "ours", from: 1, to: 2, boot: 5, protocols: ours}
	if err := good.check(self, ours); err != nil {
		t.Fatal(err)
	}
	for name, corrupt := range map[string]func(*envelope){
		"another cluster":         func(e *envelope) { e.clusterID = "theirs" },
		"no cluster":              func(e *envelope) { e.clusterID = "" },
		"another recipient":       func(e *envelope) { e.to = 3 },
		"no recipient":            func(e *envelope) { e.to = 0 },
		"this node as the sender": func(e *envelope) { e.from = 2 },
		"no sender":               func(e *envelope) { e.from = 0 },
		"no boot":                 func(e *envelope) { e.boot = 0 },
		"a build that is too new": func(e *envelope) { e.protocols = protocol.Range{Current: ours.Current + 1, Oldest: ours.Current + 1} },
		"a build that is too old": func(e *envelope) { e.protocols = protocol.Range{Current: ours.Oldest - 1, Oldest: ours.Oldest - 1} },
		"nothing at all":          func(e *envelope) { *e = envelope{} },
	} {
		bad := good
		corrupt(&bad)
		if bad.check(self, ours) == nil {
			t.Errorf("an envelope with %s was accepted", name)
		}
	}
}

func TestEnvelopeKeepsEveryField(t *testing.T) {
	want := envelope{clusterID: "c", from: 1, to: 2, boot: 3, protocols: protocol.Range{Current: 5, Oldest: 4}}
	if got := decodeEnvelope(encodeAndDecode(t, &flotillav1.RaftBatch{Envelope: want.encode()}).GetEnvelope()); got != want {
		t.Errorf("%+v was decoded as %+v", want, got)
	}
	node := &Transport{opts: Options{Levels: protocol.NewLevels(5, 4, nil)}}
	if sent := node.envelopeTo(2); sent.Protocol != 5 || sent.OldestProtocol != 4 {
		t.Errorf("a stream of a node with levels 4 to 5 begins with the envelope %v, want those levels", sent)
	}
}

// TestDecodedMessagesShareNothing overwrites a batch's buffer after decoding, as the next batch would. The decoded
// messages must not change.
func TestDecodedMessagesShareNothing(t *testing.T) {
	var e batchEncoder
	in := new(flotillav1.RaftBatch) // All rounds decode into the same batch.
	for n := range 4 {
		sent := everyMessage()
		if n%2 == 1 {
			slices.Reverse(sent)
		}
		wire, err := proto.Marshal(e.encode(nil, sent))
		if err != nil {
			t.Fatal(err)
		}
		in.ResetVT()
		if err := in.UnmarshalVTUnsafe(wire); err != nil {
			t.Fatal(err)
		}
		ms, invalid, _ := decodeBatch(in, nil)
		clear(wire)
		if invalid != 0 || !reflect.DeepEqual(ms, sent) {
			t.Errorf("batch %d: %d messages were invalid, or the decoded ones differ from those sent:\n%+v", n, invalid, ms)
		}
	}
}

func FuzzDecodeBatch(f *testing.F) {
	var e batchEncoder
	encoded, err := proto.Marshal(e.encode(envelope{clusterID: "c", from: 1, to: 2, boot: 3, protocols: protocol.OwnRange()}.encode(), everyMessage()))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(encoded)
	f.Add(encoded[:len(encoded)/2])
	f.Add([]byte{})
	f.Add([]byte{0x12, 0x04, 0x08, 0x01, 0x10, 0x01})
	f.Fuzz(func(t *testing.T, wire []byte) {
		batch := new(flotillav1.RaftBatch)
		if proto.Unmarshal(wire, batch) != nil {
			return
		}
		decodeEnvelope(batch.GetEnvelope()).check(Identity{ClusterID: "c", Self: 2, Boot: 1}, protocol.OwnRange())
		ms, _, _ := decodeBatch(batch, nil)
		for i := range ms {
			m := &ms[i]
			if m.Group == 0 || m.From == 0 || m.To == 0 || m.From == m.To || m.Term == 0 || m.Term > wireMax || m.Body == nil {
				t.Fatalf("an invalid message was accepted: %+v", m)
			}
		}
		// Valid messages must still be valid after they are encoded again.
		var e batchEncoder
		decodedAgain, invalid, _ := decodeBatch(encodeAndDecode(t, e.encode(nil, ms)), nil)
		if invalid != 0 || len(decodedAgain) != len(ms) {
			t.Fatalf("%d messages were valid, but after encoding them again %d are valid and %d invalid", len(ms), len(decodedAgain), invalid)
		}
	})
}
