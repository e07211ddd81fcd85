package peer

import (
	"encoding/binary"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// TestWireForm checks that messages survive encoding with gob, and stay small.
// The messages include a refusal, whose fields are all zero, because gob omits
// zero values.
func TestWireForm(t *testing.T) {
	args := DeliverArgs{From: 0, To: 2, Requests: []Request{
		{Term: 1, RequestVote: &RequestVote{PreVote: true, LastLogIndex: 3, LastLogTerm: 1}},
		{Term: 2, RequestVote: &RequestVote{}},
		{Term: 2, AppendEntries: &AppendEntries{PrevLogIndex: 4, PrevLogTerm: 2, LeaderCommit: 3, Entries: []Entry{{Term: 2, Noop: true}, {Term: 2, Command: []byte("x")}}}},
		{Term: 2, AppendEntries: &AppendEntries{}},
		{Term: 2, InstallSnapshot: &InstallSnapshot{LastIncludedIndex: 9, LastIncludedTerm: 2, CommandIndex: 7, Data: []byte("state")}},
	}}
	reply := DeliverReply{Installed: true, Answers: []Answer{
		{Term: 2, RequestVote: &RequestVoteReply{}},
		{Term: 2, AppendEntries: &AppendEntriesReply{}},
		{Term: 2, AppendEntries: &AppendEntriesReply{Success: true, MatchIndex: 5}},
	}}
	var gotArgs DeliverArgs
	var gotReply DeliverReply
	decode(encode(args), &gotArgs)
	decode(encode(reply), &gotReply)
	if !reflect.DeepEqual(args, gotArgs) || !reflect.DeepEqual(reply, gotReply) {
		t.Errorf("gob changed a message:\narguments %+v\nwere decoded as %+v\nreply %+v\nwas decoded as %+v", args, gotArgs, reply, gotReply)
	}
	heartbeat := DeliverArgs{From: 1, To: 2, Requests: []Request{{Term: 2, AppendEntries: &AppendEntries{PrevLogIndex: 4, PrevLogTerm: 2}}}}
	if n := len(encode(heartbeat)); n > 600 {
		t.Errorf("a heartbeat has %d bytes, gob's description of the types included; want at most 600", n)
	}
}

// fuzzSource draws numbers from a fuzzer's bytes. Most are small, and some are extreme.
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
		return uint64(b % 10)
	case b < 250:
		var raw [8]byte
		for i := range raw {
			raw[i] = d.byte()
		}
		return binary.LittleEndian.Uint64(raw[:])
	default:
		return (^uint64(0))>>(b&1) - uint64(b%3)
	}
}

func (d *fuzzSource) flag() bool { return d.byte()%2 == 1 }

func (d *fuzzSource) request() Request {
	r := Request{Term: d.number()}
	kinds := d.byte()
	if kinds%4 == 0 || kinds > 240 {
		r.RequestVote = &RequestVote{PreVote: d.flag(), LastLogIndex: d.number(), LastLogTerm: d.number()}
	}
	if kinds%4 == 1 || kinds%4 == 2 {
		r.AppendEntries = &AppendEntries{PrevLogIndex: d.number(), PrevLogTerm: d.number(), LeaderCommit: d.number()}
		for range d.byte() % 4 {
			r.AppendEntries.Entries = append(r.AppendEntries.Entries, Entry{Term: d.number(), Noop: d.flag(), Command: []byte{d.byte()}})
		}
	}
	if kinds%4 == 3 {
		r.InstallSnapshot = &InstallSnapshot{LastIncludedIndex: d.number(), LastIncludedTerm: d.number(), CommandIndex: d.number(), Data: []byte{d.byte()}}
	}
	return r
}

func (d *fuzzSource) answer() Answer {
	a := Answer{Term: d.number()}
	if d.flag() {
		a.RequestVote = &RequestVoteReply{PreVote: d.flag(), Granted: d.flag()}
	}
	if d.flag() {
		a.AppendEntries = &AppendEntriesReply{Success: d.flag(), MatchIndex: d.number(), ConflictTerm: d.number(), ConflictIndex: d.number(), RejectedPrev: d.number()}
	}
	return a
}

// deliverHostileRequests delivers arbitrary requests to one of three peers, mixed with ticks, commands, snapshots and
// restarts. The peer must not panic, and the state of its core must stay valid.
func deliverHostileRequests(t *testing.T, data []byte) {
	d := &fuzzSource{rest: data}
	rp, err := openReplica(3 /* peers */, 1 /* me */, func(n int) int { return int(d.byte()) % n }, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	for len(d.rest) > 0 {
		switch d.byte() % 12 {
		case 0:
			for range d.byte() % 40 {
				rp.tick()
			}
		case 1:
			_, _ = rp.start([]byte{d.byte()})
		case 2:
			rp.compact(int(d.number()), []byte{d.byte()})
		case 3:
			runUntilIdle(t, rp)
			state := rp.encode()
			reopened, err := openReplica(3 /* peers */, 1 /* me */, func(n int) int { return int(d.byte()) % n }, state, rp.snapshot.data)
			if err != nil {
				t.Fatalf("the peer cannot open its saved state: %v", err)
			}
			rp = reopened
		case 4, 5:
			reply := &DeliverReply{Installed: d.flag()}
			for range d.byte() % 3 {
				reply.Answers = append(reply.Answers, d.answer())
			}
			rp.handleResult(int(d.byte()%2)*2, &DeliverArgs{Requests: []Request{d.request()}}, reply, d.flag())
		default:
			args := &DeliverArgs{From: int(d.number()), To: int(d.number())}
			if d.flag() {
				args.From, args.To = int(d.byte()%2)*2, 1
			}
			for range d.byte() % 4 {
				args.Requests = append(args.Requests, d.request())
			}
			if rp.isValidCall(args) {
				rp.deliver(args)
			}
		}
		if d.flag() {
			runUntilIdle(t, rp)
		}
	}
	runUntilIdle(t, rp)
}

// FuzzDeliver delivers requests that no correct peer sends.
func FuzzDeliver(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		f.Add(randomBytes(rng, 500))
	}
	f.Fuzz(deliverHostileRequests)
}

func randomBytes(rng *rand.Rand, n int) []byte {
	data := make([]byte, n)
	for i := range data {
		data[i] = byte(rng.Uint32())
	}
	return data
}

// TestHostileDeliveries runs FuzzDeliver's function on random bytes.
func TestHostileDeliveries(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(3, 4))
	for range size.Choose(t, 300, 1000) {
		deliverHostileRequests(t, randomBytes(rng, 800))
	}
}

// TestInvalidCallsAreIgnored checks that Deliver ignores calls that are malformed, addressed to another peer, or from an unknown
// peer.
func TestInvalidCallsAreIgnored(t *testing.T) {
	vote := []Request{{Term: 7, RequestVote: &RequestVote{}}}
	voteAndAppend := []Request{{Term: 7, RequestVote: &RequestVote{}, AppendEntries: &AppendEntries{}}}
	voteAndSnapshot := []Request{{Term: 7, RequestVote: &RequestVote{}, InstallSnapshot: &InstallSnapshot{LastIncludedIndex: 3, LastIncludedTerm: 2, CommandIndex: 1}}}
	bubble.Test(t, func(t *testing.T) {
		persister := &disk{}
		rf := Make([]ClientEnd{failingEnd{}, failingEnd{}, failingEnd{}}, 1, persister, make(chan ApplyMsg, 100))
		defer rf.Kill()
		for _, args := range []*DeliverArgs{
			nil,
			{},
			{From: 0, To: 0, Requests: vote},
			{From: 0, To: 2, Requests: vote},
			{From: 1, To: 1, Requests: vote},
			{From: -1, To: 1, Requests: vote},
			{From: 3, To: 1, Requests: vote},
			{From: 1 << 62, To: 1, Requests: vote},
			{From: 0, To: 1, Requests: []Request{{Term: 7}}},
			{From: 0, To: 1, Requests: voteAndAppend},
			{From: 0, To: 1, Requests: voteAndSnapshot},
			{From: 0, To: 1, Requests: []Request{{Term: 1<<64 - 1, RequestVote: &RequestVote{}}}},
			{From: 0, To: 1, Requests: slices.Repeat(vote, queuedRequestsMax+1)},
		} {
			var reply DeliverReply
			rf.Deliver(args, &reply)
			if term, _ := rf.GetState(); len(reply.Answers) > 0 || reply.Installed || term != 0 || persister.saveCount() > 0 {
				t.Errorf("%+v is answered with %+v, in term %d, after %d saves; want the call to be ignored", args, reply, term, persister.saveCount())
			}
		}
	})
}

// TestImpossibleSnapshots checks that a peer refuses a snapshot that contradicts its log or its applied commands, and
// accepts a consistent one.
func TestImpossibleSnapshots(t *testing.T) {
	for _, c := range []struct {
		name string
		// index and term identify the snapshot's last entry. commands is the number of commands in the snapshot.
		index, term, commands        uint64
		wantAccepted, alreadyApplied bool
	}{
		{name: "fewer commands than were applied", index: 20, term: 2, commands: 1},
		{name: "more commands than entries", index: 20, term: 2, commands: 21},
		{name: "more commands than the log has there", index: 5, term: 1, commands: 4},
		{name: "fewer commands than the log has there", index: 5, term: 1, commands: 2},
		{name: "consistent with the log", index: 5, term: 1, commands: 3, wantAccepted: true},
		{name: "far ahead", index: 20, term: 2, commands: 15, wantAccepted: true},
		{name: "at a negative number", index: 20, term: 2, commands: 1 << 63},
		{name: "beyond all indexes", index: 1 << 63, term: 2, commands: 15},
		{name: "with term 0", index: 20, term: 0, commands: 15},
		{name: "of a later term than its leader's", index: 20, term: 9, commands: 15},
		{name: "of entries that are already applied", index: 3, term: 1, commands: 2, alreadyApplied: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			rp, err := openReplica(3 /* peers */, 1 /* me */, func(int) int { return 0 }, nil, nil)
			if err != nil {
				t.Fatal(err)
			}
			// The log has a no-op and two commands that are committed, followed by a no-op and a command that are not.
			rp.deliver(&DeliverArgs{From: 0, To: 1, Requests: []Request{{Term: 2, AppendEntries: &AppendEntries{LeaderCommit: 3, Entries: []Entry{
				{Term: 1, Noop: true}, {Term: 1, Command: []byte("a")}, {Term: 1, Command: []byte("b")}, {Term: 1, Noop: true}, {Term: 1, Command: []byte("c")},
			}}}}})
			runUntilIdle(t, rp)
			if rp.deliveredCommands != 2 {
				t.Fatalf("%d commands are handed out, want 2", rp.deliveredCommands)
			}
			w := rp.deliver(&DeliverArgs{From: 0, To: 1, Requests: []Request{{Term: 2, InstallSnapshot: &InstallSnapshot{
				LastIncludedIndex: c.index, LastIncludedTerm: c.term, CommandIndex: c.commands, Data: []byte("state"),
			}}}})
			runUntilIdle(t, rp)
			if accepted := rp.snapshot.index > 0; accepted != c.wantAccepted || w.reply.Installed != (c.wantAccepted || c.alreadyApplied) {
				t.Errorf("the snapshot was accepted: %t; the reply says Installed: %t", accepted, w.reply.Installed)
			}
		})
	}
}
