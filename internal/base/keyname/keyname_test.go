package keyname

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"
)

func names() *rapid.Generator[[]byte] {
	return rapid.SliceOfN(rapid.SampledFrom([]byte{0, 1, 'a', 'b', '{', '}', 0xfe, 0xff}), 1, 12)
}

func TestPages(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		owner, other := names().Draw(t, "owner"), names().Draw(t, "other")
		id, number := rapid.Uint64().Draw(t, "collection"), rapid.Uint32().Draw(t, "number")
		page, otherPage := Page(owner, id, number), Page(other, rapid.Uint64().Draw(t, "other collection"), 7)
		if got := Owner(page); !bytes.Equal(got, owner) || !IsPage(page) || !IsReserved(page) {
			t.Fatalf("the owner of %q is %q, want %q", page, got, owner)
		}
		if c := bytes.Compare(owner, other); c != 0 && c != bytes.Compare(page, otherPage) {
			t.Fatalf("pages of %q and %q are in another order than their owners", owner, other)
		}
		lo, hi := PagesBetween(owner, append(bytes.Clone(owner), 0))
		if within := string(lo) <= string(otherPage) && string(otherPage) < string(hi); within != bytes.Equal(owner, other) {
			t.Fatalf("a page of %q is among those of %q: %v", other, owner, within)
		}
		r := Remnant(owner, id)
		if gotOwner, collection, ok := SplitRemnant(r); !ok || collection != id || !bytes.Equal(gotOwner, owner) || !bytes.Equal(Owner(r), owner) {
			t.Fatalf("%q is read as %q %d %v", r, gotOwner, collection, ok)
		}
		if _, _, ok := SplitRemnant(page); ok || IsPage(r) {
			t.Fatal("a page is taken for the remnant of a collection, or the other way round")
		}
	})
}

func TestDatabases(t *testing.T) {
	for db := range DatabaseCount {
		name := InDatabase(db, []byte("{user}:1"))
		got, plain := Split(name)
		if got != db || string(plain) != "{user}:1" || IsReserved(name) != (db != 0) || !bytes.Equal(Owner(name), name) {
			t.Errorf("database %d: %q is read as %d %q", db, name, got, plain)
		}
	}
	from, to := ReservedRange()
	inner := InDatabase(3, []byte{0xff, 0xff})
	if string(inner) < string(from) || string(inner) >= string(to) || IsReserved(to) {
		t.Errorf("%q is not between %q and %q", inner, from, to)
	}
}

// TestDamagedNames checks that truncated names cause no panic, because clients may send
// anything.
func TestDamagedNames(t *testing.T) {
	name := Page([]byte("a\x00b"), 1, 2)
	for n := range name {
		Owner(name[:n])
		SplitRemnant(name[:n])
		Split(name[:n])
	}
}
