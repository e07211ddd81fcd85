package machine

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// TestPagesGoWithTheirCollection removes a collection in every possible way. Its pages must be deleted in small steps,
// and the pages of other collections must stay.
func TestPagesGoWithTheirCollection(t *testing.T) {
	expiringSet := largeSet("a", 7, 100)
	expiringSet[0].ExpireAt = epoch + 1000
	clearOp := Op{Kind: OpClear, Span: Span{Prefix: []byte("a")}}
	for name, removal := range map[string][]Op{
		"deleted":     {del("a")},
		"overwritten": {put("a", "text")},
		"replaced":    largeSet("a", 8, 2),
		"expired":     expiringSet,
		"expires now": {{Kind: OpExpire, Key: []byte("a"), ExpireAt: 1}},
		"cleared":     {clearOp},
	} {
		r := newRigAtHighestLevel(t, 1)
		// The three sets have the same collection ID, 7. Set "a" has 100 pages, more than one entry removes.
		r.applyOne(t, epoch, plain(0, largeSet("a", 7, 100)...))
		r.applyOne(t, epoch, plain(0, largeSet("\x00", 7, 3)...))
		r.applyOne(t, epoch, plain(0, largeSet("b", 7, 3)...))
		r.applyOne(t, epoch, plain(0, removal...))
		r.restart(t)
		r.applyOne(t, epoch+5000, TimeOnly{})
		for range 3 {
			r.applyOne(t, epoch+5000, TimeOnly{})
		}
		if r.machine.NextDue() == 0 {
			t.Errorf("%s: something is still to be removed", name)
		}
		r.checkPages(t)
		for _, key := range []string{"\x00", "b"} {
			if a := r.applyOne(t, epoch+5000, plain(0, get(string(keyname.Page([]byte(key), 7, 2))))); !a.Results[0].Existed {
				t.Errorf("%s: a page of %q has gone too", name, key)
			}
		}
	}
}

// TestClientsSeeNoPages checks that scans and counts include only keys, and that writing a page does not use up a
// version.
func TestClientsSeeNoPages(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, largeSet("a", 7, 20)...))
	r.applyOne(t, epoch, plain(0, put("\xff\xff", "last")))
	a := r.applyOne(t, epoch, plain(0, scanAll(), Op{Kind: OpScan, Span: Span{CountOnly: true}}, get("\xff\xff")))
	if pairs := a.Results[0].Pairs; len(pairs) != 2 || string(pairs[1].Key) != "\xff\xff" || a.Results[1].Count != 2 || a.Results[2].Version != 2 {
		t.Errorf("a scan, a count and a get returned %s, want two keys, the second with version 2", show(a))
	}
	if got := r.machine.History.allEvents(t, 500)[0]; len(got) != 2 {
		t.Errorf("the history has %d changes, want 2", len(got))
	}
}

// TestDamagedCollections stores and deletes records that claim to have pages but have none. Applying these entries must
// not fail, and must not harm other keys, even if their collections have the same IDs.
func TestDamagedCollections(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	otherPuts := slices.Concat(largeSet("\x00", 7, 3), largeSet("a\x00", 7, 3), largeSet("aa", 8, 3), []Op{put("b", "text")})
	r.applyOne(t, epoch, plain(0, otherPuts...))
	const id7, id8 = "\x00\x00\x00\x00\x00\x00\x00\x07", "\x00\x00\x00\x00\x00\x00\x00\x08"
	manyPages := string(binary.AppendUvarint([]byte(id8), 1<<40))
	for _, body := range []string{"", "short", id7, id7 + "\xff\xff", manyPages} {
		o := put("a", body)
		o.Type = 1 | typeLarge
		r.applyOne(t, epoch, plain(0, o))
		if a := r.applyOne(t, epoch, plain(0, del("a"), get("a"))); !a.Results[0].Existed || a.Results[1].Existed {
			t.Errorf("body %q: the record was not stored and deleted: %s", body, show(a))
		}
		r.checkPages(t)
		for _, want := range otherPuts {
			read := Op{Kind: OpGet, Key: want.Key, AnyType: true}
			if got := r.applyOne(t, epoch, plain(0, read)).Results[0]; !bytes.Equal(got.Value, want.Value) {
				t.Errorf("body %q: key %q has the value %q, want %q", body, want.Key, got.Value, want.Value)
			}
		}
	}
}

// TestLevelOneReservesNoNames checks that no key names are reserved at level 1. Until all nodes are upgraded, an entry
// must behave as in release 0.1.0, whatever its keys are called.
func TestLevelOneReservesNoNames(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	key := string(keyname.Page([]byte("a"), 1, 2))
	r.applyOne(t, epoch, plain(0, put(key, "x"), put("b", "x")))
	if a := r.applyOne(t, epoch, plain(0, scanAll(), del(key))); len(a.Results[0].Pairs) != 2 || a.Results[1].Version != 3 {
		t.Errorf("a scan and a deletion returned %s, want two keys and version 3", show(a))
	}
	r.applyOne(t, epoch, plain(0, put(key, "x")))
	a := r.applyOne(t, epoch, plain(0, Op{Kind: OpClear, Span: Span{Start: []byte("b")}}, get(key)))
	if a.Results[0].Version != 5 || a.Results[1].Existed {
		t.Errorf("a clear and a get returned %s, want version 5 and an absent key", show(a))
	}
}
