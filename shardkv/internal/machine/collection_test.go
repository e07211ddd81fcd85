package machine

import (
	"encoding/binary"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// TestPagesGoWithTheirCollection: whatever ends a collection, its pages go in small steps, and those of others
// stay.
func TestPagesGoWithTheirCollection(t *testing.T) {
	expires := largeSet("a", 7, 100)
	expires[0].ExpireAt = epoch + 1000
	clears := Op{Kind: OpClear, Span: Span{Prefix: []byte("a")}}
	for name, ends := range map[string][]Op{
		"deleted":     {del("a")},
		"overwritten": {put("a", "text")},
		"replaced":    largeSet("a", 8, 2),
		"expired":     expires,
		"expires now": {{Kind: OpExpire, Key: []byte("a"), ExpireAt: 1}},
		"cleared":     {clears},
	} {
		r := levelled(t, 1)
		r.one(t, epoch, plain(0, largeSet("a", 7, 100)...))
		r.one(t, epoch, plain(0, largeSet("\x00", 7, 3)...))
		r.one(t, epoch, plain(0, largeSet("b", 7, 3)...))
		r.one(t, epoch, plain(0, ends...))
		r.restart(t)
		r.one(t, epoch+5000, TimeOnly{})
		for range 3 {
			r.one(t, epoch+5000, TimeOnly{})
		}
		if r.machine.NextDue() == 0 {
			t.Errorf("%s: something is still to be removed", name)
		}
		r.checkPages(t)
		for _, key := range []string{"\x00", "b"} {
			if a := r.one(t, epoch+5000, plain(0, get(string(keyname.Page([]byte(key), 7, 2))))); !a.Results[0].Existed {
				t.Errorf("%s: a page of %q has gone too", name, key)
			}
		}
	}
}

// TestClientsSeeNoPages: scans and counts have only keys, and writing pages gives no key a new version.
func TestClientsSeeNoPages(t *testing.T) {
	r := levelled(t, 1)
	r.one(t, epoch, plain(0, largeSet("a", 7, 20)...))
	r.one(t, epoch, plain(0, put("\xff\xff", "last")))
	a := r.one(t, epoch, plain(0, scanAll(), Op{Kind: OpScan, Span: Span{CountOnly: true}}, get("\xff\xff")))
	if pairs := a.Results[0].Pairs; len(pairs) != 2 || string(pairs[1].Key) != "\xff\xff" || a.Results[1].Count != 2 || a.Results[2].Version != 2 {
		t.Errorf("two keys: %s", show(a))
	}
	if got := r.machine.History.told(t, 500)[0]; len(got) != 2 {
		t.Errorf("watches hear of %d changes, not 2", len(got))
	}
}

// TestDamagedCollections: a record that says it has pages, but does not, harms no other key.
func TestDamagedCollections(t *testing.T) {
	r := levelled(t, 1)
	for _, body := range []string{"", "short", "\x00\x00\x00\x00\x00\x00\x00\x07", "\x00\x00\x00\x00\x00\x00\x00\x07\xff\xff"} {
		o := put("a", body)
		o.Type = 1 | typeLarge
		r.one(t, epoch, plain(0, o))
		r.one(t, epoch, plain(0, del("a")))
	}
	many := put("a", string(binary.AppendUvarint([]byte("\x00\x00\x00\x00\x00\x00\x00\x08"), 1<<40)))
	many.Type = 1 | typeLarge
	r.one(t, epoch, plain(0, many))
	r.one(t, epoch, plain(0, del("a")))
	r.one(t, epoch, TimeOnly{})
}

// TestLevelOneReservesNoNames: until all nodes are upgraded, an entry does what it does in release 0.1.0, whatever its
// keys are called.
func TestLevelOneReservesNoNames(t *testing.T) {
	r := newRig(t)
	r.born(t, epoch, 1)
	key := string(keyname.Page([]byte("a"), 1, 2))
	r.one(t, epoch, plain(0, put(key, "x"), put("b", "x")))
	if a := r.one(t, epoch, plain(0, scanAll(), del(key))); len(a.Results[0].Pairs) != 2 || a.Results[1].Version != 3 {
		t.Errorf("a scan and a deletion: %s", show(a))
	}
	r.one(t, epoch, plain(0, put(key, "x")))
	a := r.one(t, epoch, plain(0, Op{Kind: OpClear, Span: Span{Start: []byte("b")}}, get(key)))
	if a.Results[0].Version != 5 || a.Results[1].Existed {
		t.Errorf("a clear: %s", show(a))
	}
}
