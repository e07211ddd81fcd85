package peer

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// someState returns the saved state of one of three peers: a snapshot and the log after it.
func someState() (state, snapshot []byte) {
	l := memoryLog{}
	l.reset(5 /* base */, 2 /* term */, 4 /* commands */)
	l.replace([]raft.Entry{
		{Index: 6, Term: 3, Kind: raft.EntryNoop},
		{Index: 7, Term: 3, Kind: raft.EntryCommand, Data: []byte("seven")},
		{Index: 8, Term: 300, Kind: raft.EntryCommand},
	})
	snapshot = []byte("the state at command 4")
	header := stateHeader{
		peerCount: 3, me: 1, hardState: raft.HardState{Term: 301, Vote: idOf(2)},
		base: l.base, baseTerm: l.baseTerm, commandCount: l.baseCommands, snapshotSum: checksum(snapshot),
	}
	return header.encode(l.encoded.bytes), snapshot
}

func TestStateIsReadBack(t *testing.T) {
	state, snapshot := someState()
	// The no-op takes 1 byte. The next entry takes 7: term, length and five bytes of data. The last takes 3: a two-byte
	// term and a zero length.
	if len(state) != headerBytes+1+7+3 {
		t.Errorf("the state has %d bytes, which does not match the format in doc.go", len(state))
	}
	rp, err := openReplica(3 /* peers */, 1 /* me */, func(int) int { return 0 }, state, snapshot)
	if err != nil {
		t.Fatal(err)
	}
	s := rp.core.Status()
	if s.Term != 301 || s.Vote != idOf(2) || s.First != 6 || s.Last != 8 || s.Commit != 5 {
		t.Errorf("the core started with the wrong state: %+v", s)
	}
	if rp.snapshot.commandCount != 4 || rp.snapshot.term != 2 || rp.log.commandsThrough(8) != 6 {
		t.Errorf("the snapshot is %+v and there are %d commands through entry 8; want a snapshot of 4 commands in term 2, and 6 commands", rp.snapshot, rp.log.commandsThrough(8))
	}
	if reencoded := rp.encode(); string(reencoded) != string(state) {
		t.Errorf("the state is saved again as %x, want %x", reencoded, state)
	}
}

// TestStateThatIsNotOurs checks that a peer refuses to start with a state that is unreadable or belongs to another
// peer, and explains why.
func TestStateThatIsNotOurs(t *testing.T) {
	state, snapshot := someState()
	flipBits := func(offset int, b byte) []byte {
		other := []byte(string(state))
		other[offset] ^= b
		return other
	}
	for _, c := range []struct {
		name string
		// me is this peer's position, from 0, and peers the size of the group. someState belongs to peer 1 of 3.
		me, peers       int
		state, snapshot []byte
		wantText        string
	}{
		{"not a state", 1, 3, []byte("noise"), snapshot, "less than the header's 60"},
		{"truncated", 1, 3, state[:len(state)-1], snapshot, "wrong checksum"},
		{"longer", 1, 3, append([]byte(string(state)), 0), snapshot, "wrong checksum"},
		{"a flipped bit of the vote", 1, 3, flipBits(31, 1), snapshot, "wrong checksum"},
		{"a flipped bit of an entry", 1, 3, flipBits(len(state)-4, 1), snapshot, "wrong checksum"},
		{"another version", 1, 3, flipBits(3, 3), snapshot, `starts with "fpr2"`},
		{"another peer's state", 0, 3, state, snapshot, "belongs to peer 1 of 3"},
		{"a larger group's state", 1, 2, state, snapshot, "belongs to peer 1 of 3"},
		{"another snapshot", 1, 3, state, []byte("the state at command 5"), "does not belong to the snapshot"},
		{"no snapshot", 1, 3, state, nil, "does not belong to the snapshot"},
		{"a snapshot alone", 1, 3, nil, snapshot, "but no state"},
		{"no such peer", 3, 3, nil, nil, "number is out of range"},
		{"no peers", 0, 0, nil, nil, "number is out of range"},
		{"too many peers", 0, 33, nil, nil, "at most 32"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := openReplica(c.peers, c.me, func(int) int { return 0 }, c.state, c.snapshot)
			if err == nil || !strings.Contains(err.Error(), c.wantText) {
				t.Errorf("the error is %v, want one with %q", err, c.wantText)
			}
		})
	}
}

// Make cannot return an error, so its panic says which argument is wrong and why.
func TestMakePanics(t *testing.T) {
	state, snapshot := someState()
	damaged := &disk{state: slices.Clone(state), snapshot: snapshot}
	damaged.state[40] ^= 1
	for name, test := range map[string]struct {
		persister Persister
		want      string
	}{
		"damaged state": {damaged, "checksum"},
		"no persister":  {nil, "the persister is nil"},
		"no connection": {&disk{state: state, snapshot: snapshot}, "peers[0] is nil"},
	} {
		message := func() (message string) {
			defer func() { message = fmt.Sprint(recover()) }()
			Make(make([]ClientEnd, 3), 1, test.persister, make(chan ApplyMsg)).Kill()
			return ""
		}()
		if !strings.Contains(message, "peer 1 of 3 cannot start") || !strings.Contains(message, test.want) {
			t.Errorf("%s: Make panics with %q, want a text with %q", name, message, test.want)
		}
	}
}

// FuzzState feeds the decoder states that no peer has saved, but with a correct
// checksum. The decoder must refuse each one, or return a state that can be saved
// again and started from.
func FuzzState(f *testing.F) {
	state, snapshot := someState()
	f.Add(state, snapshot)
	f.Add(state[:headerBytes], snapshot)
	f.Add([]byte{}, []byte{})
	header := stateHeader{peerCount: 3, me: 1, hardState: raft.HardState{Term: 3}, baseTerm: 2}
	f.Add(header.encode(nil), []byte{}) // This state is invalid: it has a base term, but base is 0.
	f.Fuzz(func(t *testing.T, state, snapshot []byte) {
		if len(state) >= headerBytes {
			copy(state, stateMagic)
			binary.BigEndian.PutUint32(state[56:], checksum(snapshot))
			binary.BigEndian.PutUint32(state[4:], checksum(state[checksumFrom:]))
		}
		header, entries, err := decodeState(state)
		if err != nil {
			return
		}
		l := memoryLog{}
		l.reset(header.base, header.baseTerm, header.commandCount)
		l.replace(entries)
		decoded, decodedEntries, err := decodeState(header.encode(l.encoded.bytes))
		if err != nil || decoded != header || len(decodedEntries) != len(entries) {
			t.Fatalf("%+v with %d entries is read back as %+v with %d: %v", header, len(entries), decoded, len(decodedEntries), err)
		}
		for i := range decodedEntries {
			if !sameEntry(&decodedEntries[i], &entries[i]) {
				t.Fatalf("entry %+v is read back as %+v", entries[i], decodedEntries[i])
			}
		}
		if header.peerCount > 5 {
			return
		}
		rp, err := openReplica(header.peerCount, header.me, func(n int) int { return n - 1 }, state, snapshot)
		if err != nil {
			return
		}
		for range 3 * electionTicks {
			rp.tick()
			runUntilIdle(t, rp)
		}
	})
}

// runUntilIdle runs a peer's turns until it is idle. Saves and applies complete at once.
func runUntilIdle(t *testing.T, rp *replica) {
	t.Helper()
	for n := 0; rp.hasWork(); n++ {
		if n > 1000 {
			t.Fatal("the peer never runs out of turns")
		}
		turn := rp.turn()
		if turn.save {
			rp.reportSaved(&turn)
		}
		for _, d := range turn.deliveries {
			rp.core.Applied(d.through)
		}
	}
	if err := rp.core.CheckInvariants(); err != nil {
		t.Fatal(err)
	}
}
