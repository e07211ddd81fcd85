package shardkv

import (
	"math"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestVersionsHaveRoomAfterARestore checks that a restore cannot start versions too high, because a version
// shares a 64-bit word with the type of its record.
func TestVersionsHaveRoomAfterARestore(t *testing.T) {
	for versionsAfter, isValid := range map[uint64]bool{1: true, 1 << 40: true, 1 << 56: false, 1<<64 - 1: false} {
		if _, err := writeForLoad(&flotillav1.LoadRequest{Backup: "monday", VersionsAfter: versionsAfter}, shardmap.Sharding{Shards: 1}); (err == nil) != isValid {
			t.Errorf("a load with versions after %d returned %v, want valid = %t", versionsAfter, err, isValid)
		}
	}
}

// TestAWriteNeverGetsAnEarlierMomentThanItsClientSent checks that a write never gets an earlier moment (hybrid logical
// time) than the one that its client sends, even if the group's clock is behind that moment.
func TestAWriteNeverGetsAnEarlierMomentThanItsClientSent(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		write := func(clientLead time.Duration) (sentMoment, groupMoment int64, commands int) {
			entriesBefore := b.host.committedEntries()
			q := newRequest(wirePut(keyIn(0), "v"))
			q.Moment = time.Now().Add(clientLead).UnixMilli()
			r := b.wantCode(b.do(q), flotillav1.Code_OK)
			return q.Moment, r.Moment, b.host.committedEntries() - entriesBefore
		}
		if clientMoment, groupMoment, commands := write(-time.Second); groupMoment < clientMoment || commands != 1 {
			t.Errorf("the group has reached %d with %d commands, want at least %d with one", groupMoment, commands, clientMoment)
		}
		if clientMoment, groupMoment, _ := write(time.Minute); groupMoment < clientMoment {
			t.Errorf("got moment %d, want at least the client's moment %d", groupMoment, clientMoment)
		}
		if _, _, commands := write(30 * time.Second); commands != 1 {
			t.Errorf("got %d commands for a moment that the group had already reached, want 1", commands)
		}
		b.host.clockSkew.Store(time.Hour.Milliseconds())
		b.host.withLock(func() { b.host.clockStepBack = time.Hour })
		if clientMoment, groupMoment, _ := write(2 * time.Minute); groupMoment < clientMoment {
			t.Errorf("after the clock has stepped back, got moment %d, want at least the client's moment %d", groupMoment, clientMoment)
		}
		var moment int64
		w := b.server.WatchDirectly(&flotillav1.WatchRequest{Group: uint64(testGroup), Shards: []*flotillav1.WatchFrom{{Start: flotillav1.WatchFrom_STATE}}},
			func(r *flotillav1.WatchResponse) error { moment = max(moment, r.GetMoment()); return nil })
		defer w.End()
		for range 5 {
			w.Turn(time.Now())
		}
		if want := b.do(newRequest(wireGet(keyIn(0)))).Moment; moment != want {
			t.Errorf("the watch reported moment %d, want %d as for a read", moment, want)
		}
	})
}

// TestNoClientCanEndBackups checks that a faulty client cannot make backups impossible. It sends the largest possible
// moment in a write and in a transaction. Afterwards, each backup must still find a cut, the moment at which it ends.
func TestNoClientCanEndBackups(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		write := newRequest(wirePut(keyIn(0), "v"))
		prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "a")), txnPart(3, wirePut(keyIn(3), "b")))
		for _, q := range []*flotillav1.Request{write, prepare, decide} {
			q.Moment = math.MaxInt64
			w.wantCode(w.do(q), flotillav1.Code_OK)
		}
		cut := int64(1)
		for range 3 {
			nextCut := cut
			for _, b := range []*testServer{w.participant, w.home} {
				service := &backups{server: b.server, copies: func() Copies { return struct{ Copies }{} }}
				r, err := service.Mark(t.Context(), &flotillav1.MarkRequest{ClusterId: "cluster", Group: uint64(b.id), Cut: cut})
				if err != nil || r.Code != flotillav1.Code_OK || r.Moment <= cut {
					t.Fatalf("marking cut %d in group %d returned %v, %v; want OK with a moment after the cut", cut, b.id, r, err)
				}
				nextCut = max(nextCut, r.Moment)
			}
			cut = nextCut
		}
		laterWrite := newRequest(wirePut(keyIn(0), "v"))
		laterWrite.Moment = cut + 1
		if r := w.wantCode(w.do(laterWrite), flotillav1.Code_OK); r.Moment <= cut {
			t.Errorf("a write sent with moment %d got the earlier moment %d", laterWrite.Moment, r.Moment)
		}
	})
}

// TestAnAnswerCarriesTheMomentOfItsEntry checks that a response carries the moment of its whole log entry. Other
// commands in the entry may have raised the moment, and a backup contains either all of them or none.
func TestAnAnswerCarriesTheMomentOfItsEntry(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		g := b.server.group(testGroup)
		g.machine.answerMoment.Store(20)
		for moment, want := range map[int64]int64{0: 20, 10: 20, 30: 30} {
			(&call{server: b.server, group: g, done: func(r *flotillav1.Response) {
				if r.Moment != want {
					t.Errorf("a response with moment %d was sent with %d, want %d", moment, r.Moment, want)
				}
			}}).answer(&flotillav1.Response{Moment: moment})
		}
	})
}

// emptyLogHost implements Copies for replicas whose logs have no new entries.
type emptyLogHost struct{ Copies }

func (emptyLogHost) Applied(raft.GroupID, raft.Index, raft.Term, int) ([]raft.Entry, raft.Index, error) {
	return nil, 0, nil
}

func TestTheLogShowsWhetherAGroupHasShards(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, shards := range [][]shardmap.ShardID{nil, {0}} {
			b := newTestServer(t, testGroup, nil)
			defer b.server.Close()
			b.assignShards(shards...)
			service := &backups{server: b.server, copies: func() Copies { return emptyLogHost{} }}
			r, err := service.ReadLog(t.Context(), &flotillav1.ReadLogRequest{ClusterId: "cluster", Group: uint64(b.id)})
			if err != nil || r.HasShards != (shards != nil) {
				t.Errorf("for a group with the shards %v, ReadLog returned %v, %v; want HasShards only if there are any", shards, r, err)
			}
		}
	})
}
