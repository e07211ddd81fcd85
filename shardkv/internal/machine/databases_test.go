package machine

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// TestADatabaseIsClearedWhileItsShardMoves checks that FLUSHDB spares the other databases. If they are empty, it can
// clear any number of keys in a moving shard.
func TestADatabaseIsClearedWhileItsShardMoves(t *testing.T) {
	fillWrite := &Write{Shard: 0}
	for i := range clearedKeysMax + 1 {
		fillWrite.Ops = append(fillWrite.Ops, put(fmt.Sprintf("k%05d", i), ""))
	}
	x := startMove(t, epoch, fillWrite)
	for _, r := range []*rig{x.source, x.target} {
		r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level6})
	}
	wantClear := func(s Span, want Code) {
		t.Helper()
		wantCode(t, x.source.applyOne(t, epoch, plain(0, Op{Kind: OpClear, Span: s})), want)
	}
	// A span that starts at "\x00" leaves out the reserved names, so it covers only database 0.
	database0, database3 := Span{Start: []byte{0}}, Span{Prefix: keyname.InDatabase(3, nil)}
	keyInDatabase3 := string(keyname.InDatabase(3, []byte("k")))
	x.source.applyOne(t, epoch, plain(0, put(keyInDatabase3, "1")))
	wantClear(database0, CodeBusy)
	wantClear(database3, CodeOK)
	wantClear(database0, CodeOK)
	x.source.applyOne(t, epoch, plain(0, put(keyInDatabase3, "2"), put("k", "3")))
	wantClear(database0, CodeOK)
	x.handOver(t, 1<<16)
	x.finish(t)
	// The target must have no key in database 0, which a scan of the empty span reads, and one in database 3.
	for span, want := range map[*Span]int{{}: 0, &database3: 1} {
		if a := x.target.applyOne(t, epoch, plain(0, Op{Kind: OpScan, Span: *span})); len(a.Results[0].Pairs) != want {
			t.Errorf("the target has %s in %q, want %d keys", show(a), span.Prefix, want)
		}
	}
}

// TestWatchesOfOneDatabase checks that a watch of one database does not see changes in the others.
func TestWatchesOfOneDatabase(t *testing.T) {
	clearEvent := func(s Span) *Event {
		var e encoder
		s.encode(&e)
		return &Event{Kind: EventClear, Value: e.b}
	}
	keyInDatabase := func(db int) []byte { return keyname.InDatabase(db, []byte("k")) }
	selections := []Selection{{}, {Key: keyInDatabase(0)}, {Prefix: keyname.InDatabase(3, nil)}, {Key: keyInDatabase(3)}, {Prefix: keyname.InDatabase(4, nil)}}
	for _, test := range []struct {
		event *Event
		// want lists, for each selection, whether it matches the event.
		want string
	}{
		{&Event{Key: keyInDatabase(0)}, "[true true false false false]"},
		{&Event{Key: keyInDatabase(3)}, "[false false true true false]"},
		{clearEvent(Span{}), "[true true true true true]"},
		{clearEvent(Span{Start: []byte{0}}), "[true true false false false]"},
		{clearEvent(Span{Prefix: keyname.InDatabase(3, nil)}), "[false false true true false]"},
	} {
		var got []bool
		for _, w := range selections {
			matches, err := w.Match(test.event)
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, matches)
		}
		if fmt.Sprint(got) != test.want {
			t.Errorf("the event %+v matches the selections as %v, want %s", test.event, got, test.want)
		}
	}
}
