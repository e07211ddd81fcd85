package rebuild

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const startTimeMs = 1_700_000_000_000

// groupLog is the log of a group from its beginning.
type groupLog struct {
	entries []raft.Entry
	now     int64
}

// add advances the clock by one millisecond, and appends an entry for each command.
func (h *groupLog) add(commands ...machine.Command) {
	h.now++
	for _, c := range commands {
		encoded := machine.EncodeCommand(c)
		data := binary.BigEndian.AppendUint64([]byte{1}, uint64(h.now))
		data = binary.AppendUvarint(append(data, 1), uint64(len(encoded)))
		h.entries = append(h.entries, raft.Entry{Index: raft.Index(len(h.entries) + 2), Term: 1, Kind: raft.EntryCommand, Data: append(data, encoded...)})
	}
}

// newGroupLog returns the log of a new group with one shard, at level 2.
func newGroupLog(shard shardmap.ShardID) *groupLog {
	h := &groupLog{now: startTimeMs}
	h.add(&machine.RaiseLevel{Level: 2}, &machine.Birth{Generation: 1, Shards: []shardmap.ShardID{shard}})
	return h
}

// emptySnapshot returns the snapshot stream of a replica that has applied one entry without effect.
func emptySnapshot(t *testing.T) (raft.SnapshotMark, func() ([]byte, error)) {
	t.Helper()
	r := statestore.OpenModel(statestore.NewModel(), nil).Replica(raft.ReplicaKey{Group: 9, Replica: 1})
	b := r.NewBatch()
	b.SetApplied(1, 1, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	snapshot, err := r.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return snapshot.Mark, snapshot.Next
}

// keysAt returns the keys that groups 2 and 3 held at a cut.
func keysAt(t *testing.T, cut int64, groups ...*groupLog) (map[string]string, error) {
	t.Helper()
	return settledKeys(t, replay(t, nil, cut, groups...))
}

// settledKeys settles a cluster with two shards, and returns its keys.
func settledKeys(t *testing.T, c *Cluster) (map[string]string, error) {
	t.Helper()
	if err := c.Settle(2 /* shardCount */); err != nil {
		return nil, err
	}
	values := make(map[string]string)
	for shard := range 2 {
		err := c.Records(shardmap.ShardID(shard), 0 /* timeMs */, false /* visitPages */, func(r Record) error {
			values[string(r.Name)] = string(r.Value)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return values, nil
}

func put(key, value string) machine.Op {
	return machine.Op{Kind: machine.OpPut, Key: []byte(key), Value: []byte(value)}
}

// TestATransactionIsWholeAtEachCut runs a transaction on two groups, and rebuilds the cluster at each of its moments.
// Either both writes or none must be visible.
func TestATransactionIsWholeAtEachCut(t *testing.T) {
	for _, verdict := range []machine.Verdict{machine.VerdictComparesHold, machine.VerdictAborted} {
		participantLog, homeLog := newGroupLog(0), newGroupLog(1)
		session := machine.Session{ID: machine.SessionID{Client: 7, Birth: startTimeMs}, Seq: 1, Lowest: 1}
		home := machine.TxnNumber{Shard: 1, ID: session.ID, Seq: 1}
		participant := machine.TxnNumber{Shard: 0, ID: session.ID, Seq: 1}
		participantLog.add(&machine.Prepare{Shard: 0, Session: session, Home: home, Parts: []machine.TxnPart{{Shard: 0, Ops: []machine.Op{put("a", "1")}}}})
		preparedAt := participantLog.now
		homeLog.now = participantLog.now
		if verdict == machine.VerdictComparesHold {
			homeLog.add(&machine.Decide{Shard: 1, Session: session, Moment: participantLog.now, Verdict: verdict, Participants: []machine.TxnNumber{participant}, Parts: []machine.TxnPart{{Shard: 1, Ops: []machine.Op{put("b", "1")}}}})
		}
		decidedAt := homeLog.now
		participantLog.now = homeLog.now + 5 // The participant's clock is ahead.
		participantLog.add(&machine.Resolve{Number: participant, Verdict: verdict, Moment: homeLog.now})
		homeLog.add(&machine.Outcome{Shard: 1, ID: session.ID, Seq: 2, Lowest: 2}) // The client acknowledges the answer.
		homeLog.add(&machine.Forget{Homes: []machine.TxnNumber{home}, Moment: participantLog.now})
		for cut := int64(startTimeMs + 1); cut < participantLog.now+3; cut++ {
			values, err := keysAt(t, cut, participantLog, homeLog)
			want := "map[]"
			if verdict == machine.VerdictComparesHold && cut >= decidedAt {
				want = "map[a:1 b:1]"
			}
			if got := fmt.Sprint(values); err != nil || got != want {
				t.Errorf("verdict %d, prepared at %d, decided at %d, cut at %d: got the keys %s and the error %v, want %s", verdict, preparedAt-startTimeMs, decidedAt-startTimeMs, cut-startTimeMs, got, err, want)
			}
		}
	}
}

// TestAShardOnItsWay rebuilds a cluster between HandOff and Activate, when no group serves the shard. The source's copy
// must be used.
func TestAShardOnItsWay(t *testing.T) {
	source, target := newGroupLog(0), newGroupLog(1)
	source.add(&machine.Write{Shard: 0, Ops: []machine.Op{put("a", "1")}})
	move := func(kind machine.MoveKind) *machine.MoveEntry {
		return &machine.MoveEntry{Kind: kind, Shard: 0, ID: 5, Generation: 1, Attempt: 1, Peer: 3}
	}
	source.add(move(machine.MoveBeginExport))
	source.add(move(machine.MoveHandOff))
	beginImport := move(machine.MoveBeginImport)
	beginImport.Peer = 2
	target.add(beginImport)
	if values, err := keysAt(t, startTimeMs+100, source, target); err != nil || values["a"] != "1" {
		t.Errorf("got the keys %v and the error %v, want the source's key a", values, err)
	}
	if _, err := keysAt(t, startTimeMs+100, target); err == nil {
		t.Error("got no error for a shard without a copy")
	}
}

// TestAMoveByDigestsIsReplayed rebuilds a cluster from the logs of a move at feature level 6. The target's log is
// replayed without the source, and its Activate succeeds only if the replay uses the hash of the move.
func TestAMoveByDigestsIsReplayed(t *testing.T) {
	move := func(kind machine.MoveKind) *machine.MoveEntry {
		return &machine.MoveEntry{Kind: kind, Shard: 0, ID: 5, Generation: 1, Attempt: 1, Peer: 2}
	}
	chunk, activate := move(machine.MoveChunk), move(machine.MoveActivate)
	chunk.Verification = machine.ByDigests
	chunk.Items = []machine.MoveItem{{Kind: 'k', Name: []byte("a"), Stored: append(make([]byte, 16), '1')}}
	chunk.Done = true
	// This digest is part of the format of level 6.
	activate.Digest.Keys = machine.Sum{High: 0xb11d01ea81f0aef5, Low: 0xd451f0e3f98382ac, Count: 1, Bytes: 18}
	target := newGroupLog(1)
	target.add(&machine.RaiseLevel{Level: protocol.Level6}, move(machine.MoveBeginImport), chunk, activate, move(machine.MoveVerified), move(machine.MoveDone))
	if values, err := keysAt(t, startTimeMs+100, target); err != nil || values["a"] != "1" {
		t.Errorf("got the keys %v and the error %v, want the key a", values, err)
	}
}

// TestAGroupFromItsBeginningToItsEnd replays a group's log from its founding to its removal. Rebuilding must fail
// unless another group has taken over its shard.
func TestAGroupFromItsBeginningToItsEnd(t *testing.T) {
	oldGroupLog := &groupLog{entries: []raft.Entry{{Index: 1, Term: 1, Kind: raft.EntryNoop}}, now: startTimeMs}
	oldGroupLog.add(&machine.RaiseLevel{Level: 2}, &machine.Birth{Generation: 1, Shards: []shardmap.ShardID{0}})
	oldGroupLog.add(&machine.Write{Shard: 0, Ops: []machine.Op{put("a", "old")}})
	for i := range oldGroupLog.entries {
		oldGroupLog.entries[i].Index = raft.Index(i + 1)
	}
	newGroupsLog := &groupLog{now: startTimeMs}
	newGroupsLog.add(&machine.RaiseLevel{Level: 2}, &machine.Birth{Generation: 2, Shards: []shardmap.ShardID{0}})
	newGroupsLog.add(&machine.Write{Shard: 0, Ops: []machine.Op{put("a", "new")}})
	for _, hasMoved := range []bool{false, true} {
		c := New(statestore.OpenModel(statestore.NewModel(), nil), startTimeMs+100, shardkv.Limits{})
		if err := c.End(2); err == nil {
			t.Error("End succeeded for a group that was never founded")
		}
		if err := c.Found(2); err != nil {
			t.Fatal(err)
		}
		if passedCut, err := c.Apply(2, oldGroupLog.entries); passedCut || err != nil {
			t.Fatalf("Apply returned %v, %v; want the whole log applied before the cut", passedCut, err)
		}
		if err := c.End(2); err != nil {
			t.Fatal(err)
		}
		if hasMoved {
			mark, next := emptySnapshot(t)
			if err := c.Install(3, mark, next); err != nil {
				t.Fatal(err)
			}
			if _, err := c.Apply(3, newGroupsLog.entries); err != nil {
				t.Fatal(err)
			}
		}
		err := c.Settle(1)
		if !hasMoved {
			if err == nil || !strings.Contains(err.Error(), "group 2 was removed") {
				t.Errorf("got %v, want an error because the entries of the hand-off are missing", err)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Records(0 /* shard */, 0 /* timeMs */, false /* visitPages */, func(r Record) error {
			if string(r.Value) != "new" {
				t.Errorf("%s has the value %q, want the new group's value", r.Name, r.Value)
			}
			return nil
		}); err != nil {
			t.Error(err)
		}
	}
}

// TestAHalfRestoredCluster checks that a cluster cannot be rebuilt at a moment when a backup was being restored into
// it.
func TestAHalfRestoredCluster(t *testing.T) {
	a, b := newGroupLog(0), newGroupLog(1)
	b.add(&machine.Close{Name: "monday"})
	closedAt := b.now
	b.add(&machine.Load{Name: "monday", Write: machine.Write{Shard: 1, Ops: []machine.Op{put("b", "1")}}})
	b.add(&machine.Open{Name: "monday", Mode: machine.OpenRestored})
	for cut := closedAt - 1; cut <= b.now; cut++ {
		_, err := keysAt(t, cut, a, b)
		if isRefused := err != nil && strings.Contains(err.Error(), "monday"); isRefused != (cut >= closedAt && cut < b.now) {
			t.Errorf("a rebuild at %d ms after the restore began returned %v, want an error only during the restore", cut-closedAt, err)
		}
	}
}

// TestWhatCannotBeRebuilt checks that a log without a state, a log with a gap, and a truncated state are refused.
func TestWhatCannotBeRebuilt(t *testing.T) {
	h := newGroupLog(0)
	h.add(&machine.Write{Shard: 0, Ops: []machine.Op{put("a", "1")}})
	c := New(statestore.OpenModel(statestore.NewModel(), nil), startTimeMs+100, shardkv.Limits{})
	if _, err := c.Apply(2, h.entries); err == nil {
		t.Error("a log without a state is applied")
	}
	mark, next := emptySnapshot(t)
	if err := c.Install(2, mark, next); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Apply(2, h.entries[1:]); err == nil {
		t.Error("a gap in the log is not noticed")
	}
	if err := c.Install(3, mark, func() ([]byte, error) { return nil, io.EOF }); !errors.Is(err, statestore.ErrBadStream) {
		t.Errorf("a truncated state got %v, want ErrBadStream", err)
	}
}

// TestKeySum checks that a key's digest includes the pages of a large collection, as it does on a node.
func TestKeySum(t *testing.T) {
	set, page := put("a", "\x00\x00\x00\x00\x00\x00\x00\x07"), put(string(keyname.Page([]byte("a"), 7, 3)), "members")
	set.Type, page.Type = 0x43, 0x20 // The stored types of a set that has pages, and of a page.
	h := newGroupLog(0)
	h.add(&machine.Write{Shard: 0, Ops: []machine.Op{page, set}})
	c := New(statestore.OpenModel(statestore.NewModel(), nil), h.now, shardkv.Limits{})
	mark, next := emptySnapshot(t)
	if err := c.Install(2, mark, next); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Apply(2, h.entries); err != nil {
		t.Fatal(err)
	}
	if err := c.Settle(1); err != nil {
		t.Fatal(err)
	}
	var want Sum
	for _, o := range []machine.Op{page, set} {
		Record{Name: o.Key, Type: o.Type, Value: o.Value}.AddTo(&want)
	}
	if s, exists, err := c.KeySum([]byte("a")); s != want || !exists || err != nil {
		t.Errorf("KeySum returned %v, %v, %v; want the digest %v", s, exists, err, want)
	}
	if _, exists, err := c.KeySum([]byte("b")); exists || err != nil {
		t.Errorf("KeySum of a missing key returned exists = %v and the error %v, want false and nil", exists, err)
	}
}

// TestARestoredKeyBringsItsPages checks that the changes for a restored key include its pages, even if they were
// written before the previous cut.
func TestARestoredKeyBringsItsPages(t *testing.T) {
	key := []byte("large")
	page, h := keyname.Page(key, 7, 0), newGroupLog(0)
	load := func(op machine.Op) { h.add(&machine.Load{Write: machine.Write{Ops: []machine.Op{op}}}) }
	h.add(&machine.RaiseLevel{Level: protocol.Level3})
	load(machine.Op{Kind: machine.OpPut, Key: page, Value: []byte("page")})
	cuts := []int64{h.now, h.now + 1}
	load(machine.Op{Kind: machine.OpPut, Key: key, Type: largestring.Type, Value: largestring.New(7, 1<<20).Encode()})

	c := New(statestore.OpenModel(statestore.NewModel(), nil), 0, shardkv.Limits{})
	mark, next := emptySnapshot(t)
	err := c.Install(2, mark, next)
	var changes Changes
	for _, cut := range cuts {
		c.Advance(cut)
		_, applyErr := c.Apply(2, h.entries)
		if err = errors.Join(err, applyErr); err == nil {
			changes, err = c.Changes(1)
		}
	}
	if _, ok := changes.Names[0][string(page)]; err != nil || !ok {
		t.Errorf("the changes are %v (error %v), want the key's page among them", changes.Names, err)
	}
}

// replay returns a cluster whose groups 2 and 3 have applied their logs up to a cut. They start from the states of an
// earlier cluster, as in a backup, or from empty states if that is nil.
func replay(t *testing.T, earlier *Cluster, cut int64, logs ...*groupLog) *Cluster {
	t.Helper()
	c := New(statestore.OpenModel(statestore.NewModel(), nil), cut, shardkv.Limits{})
	for i, h := range logs {
		id := raft.GroupID(2 + i)
		mark, next := emptySnapshot(t)
		if earlier != nil {
			snapshot, err := earlier.groups[id].replica.Snapshot()
			if err != nil {
				t.Fatal(err)
			}
			mark, next = snapshot.Mark, snapshot.Next
		}
		if err := c.Install(id, mark, next); err != nil {
			t.Fatal(err)
		}
		extended := *h
		extended.add(machine.TimeOnly{Moment: startTimeMs + 1_000_000}) // This moment is after every cut.
		if passedCut, err := c.Apply(id, extended.entries); !passedCut || err != nil {
			t.Fatalf("applying the log of group %d returned %v, %v; want it to pass the cut", id, passedCut, err)
		}
	}
	return c
}

// TestAFailingTransactionIsInNoBackup adds to a value that is no integer, beside writes that would succeed. The backup
// copies the states at each step of that transaction, and has its cut at each later one.
func TestAFailingTransactionIsInNoBackup(t *testing.T) {
	for _, test := range []struct {
		name                        string
		participantValue, homeValue string
		verdict                     machine.Verdict
	}{
		{"at the participant", "20.50", "20", machine.VerdictAborted},
		{"at the home", "20", "20.50", machine.VerdictAborted},
		{"nowhere", "20", "20", machine.VerdictComparesHold},
	} {
		t.Run(test.name, func(t *testing.T) {
			begin := func(shard shardmap.ShardID, key, value string) (*groupLog, []machine.TxnPart) {
				h := newGroupLog(shard)
				h.add(&machine.RaiseLevel{Level: protocol.Level9}, &machine.Write{Shard: shard, Ops: []machine.Op{put(key, value)}})
				incr := machine.Op{Kind: machine.OpIncr, Key: []byte(key), Delta: 30, MustSucceed: true}
				return h, []machine.TxnPart{{Shard: shard, Ops: []machine.Op{put(key+"-new", "1"), incr}}}
			}
			participantLog, participantParts := begin(0, "a", test.participantValue)
			homeLog, homeParts := begin(1, "b", test.homeValue)
			before := homeLog.now
			session := machine.Session{ID: machine.SessionID{Client: 7, Birth: startTimeMs}, Seq: 1, Lowest: 1}
			home := machine.TxnNumber{Shard: 1, ID: session.ID, Seq: 1}
			participant := machine.TxnNumber{Shard: 0, ID: session.ID, Seq: 1}

			participantLog.add(&machine.Prepare{Shard: 0, Session: session, Home: home, Parts: participantParts})
			intent := replay(t, nil, participantLog.now, participantLog).groups[2].intents[participant]
			if intent == nil {
				t.Fatal("the transaction is not prepared")
			}
			homeLog.now = participantLog.now
			homeLog.add(&machine.Decide{Shard: 1, Session: session, Moment: participantLog.now, Verdict: intent.Verdict,
				OpsFail: len(intent.Failures) > 0, Participants: []machine.TxnNumber{participant}, Parts: homeParts})
			decidedAt := homeLog.now
			participantLog.now = decidedAt
			participantLog.add(&machine.Resolve{Number: participant, Verdict: test.verdict, Moment: decidedAt})

			for copiedAt := before; copiedAt <= participantLog.now; copiedAt++ {
				states := replay(t, nil, copiedAt, participantLog, homeLog)
				for cut := copiedAt; cut <= participantLog.now; cut++ {
					want := fmt.Sprintf("map[a:%s b:%s]", test.participantValue, test.homeValue)
					if test.verdict == machine.VerdictComparesHold && cut >= decidedAt {
						want = "map[a:50 a-new:1 b:50 b-new:1]"
					}
					values, err := settledKeys(t, replay(t, states, cut, participantLog, homeLog))
					if got := fmt.Sprint(values); err != nil || got != want {
						t.Errorf("copied at step %d, cut at step %d: got the keys %s and the error %v, want %s", copiedAt-before, cut-before, got, err, want)
					}
				}
			}
		})
	}
}

func TestSharedTransactionsAreSettledInTheirOrder(t *testing.T) {
	homeLog, participantLog := newGroupLog(0), newGroupLog(1)
	homeLog.add(&machine.RaiseLevel{Level: protocol.Level9})
	participantLog.add(&machine.RaiseLevel{Level: protocol.Level9})
	id := machine.SessionID{Client: 7, Birth: startTimeMs}
	for seq := uint64(1); seq <= 4; seq++ {
		op := machine.Op{Kind: machine.OpAppend, Key: []byte("k"), Value: fmt.Append(nil, seq)}
		participantLog.add(&machine.Prepare{Shard: 1, Session: machine.Session{ID: id, Seq: seq, Lowest: 1}, Home: machine.TxnNumber{ID: id, Seq: seq},
			Parts: []machine.TxnPart{{Shard: 1, Ops: []machine.Op{op}}}, IsShared: true})
	}
	homeLog.now = participantLog.now
	for _, seq := range []uint64{3, 1, 4} {
		homeLog.add(&machine.Decide{Session: machine.Session{ID: id, Seq: seq, Lowest: 1}, Verdict: machine.VerdictComparesHold,
			Participants: []machine.TxnNumber{{Shard: 1, ID: id, Seq: seq}}, Groups: []raft.GroupID{3}, Parts: []machine.TxnPart{{}}})
	}
	for decided, want := range []string{"", "3", "31", "314"} {
		if values, err := keysAt(t, participantLog.now+int64(decided), homeLog, participantLog); err != nil || values["k"] != want {
			t.Errorf("after %d decisions, the value is %q and the error %v, want %q", decided, values["k"], err, want)
		}
	}
}
