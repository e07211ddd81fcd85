package keyspace

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// lister is a Source that can list keys. Its list may be out of date.
type lister struct {
	fakeStore
	// listed is nil until a list is available.
	listed []string
}

func (l *lister) List([]byte) (names [][]byte, known bool) {
	for _, name := range l.listed {
		names = append(names, []byte(name))
	}
	return names, l.listed != nil
}

// TestNames checks that Space.Keys stops the program until the source has a list, and then corrects that list with the
// program's own changes.
func TestNames(t *testing.T) {
	l := &lister{fakeStore: fakeStore{stored: map[string]Stored{"page:1": {Version: 1}, "page:2": {Version: 2}, "other": {Version: 3}}}}
	s := New(l, 0)
	if names := s.Keys([]byte("page:"), MatchAll); len(names) != 0 || !s.Stopped() {
		t.Errorf("without a list, there are %d keys and the program's stop flag is %v, want no keys and a stop", len(names), s.Stopped())
	}
	if prefix, ok := s.Unlisted(); string(prefix) != "page:" || !ok {
		t.Errorf("the unlisted prefix is %q (%v), want page:", prefix, ok)
	}
	s.Undo()
	if _, ok := s.Unlisted(); ok || s.Stopped() {
		t.Error("after Undo, the space still waits for a listing")
	}

	l.listed = []string{"page:1", "page:2", "page:gone"}
	s.Key([]byte("page:3")).SetBytes([]byte("new"), 0)
	s.Key([]byte("new")).SetBytes([]byte("new"), 0)
	s.Key([]byte("page:1")).Delete()
	var names []string
	for _, k := range s.Keys([]byte("page:"), MatchAll) {
		names = append(names, string(k.Name()))
	}
	slices.Sort(names)
	if !slices.Equal(names, []string{"page:2", "page:3"}) {
		t.Errorf("the names are %q, want page:2 and page:3", names)
	}
	if !slices.ContainsFunc(s.Reads(), func(r Read) bool { return string(r.Key) == "page:gone" && r.Version == 0 }) {
		t.Error("the result does not depend on a key that was listed and is gone")
	}
}

// TestNamesOfLargeValues checks that a listing stops loading values once the program has exceeded its read limit.
func TestNamesOfLargeValues(t *testing.T) {
	l := &lister{fakeStore: fakeStore{stored: make(map[string]Stored)}}
	value := make([]byte, 64<<20)
	for i := range 100 {
		name := fmt.Sprint(i)
		l.stored[name], l.listed = Stored{Version: 1, Body: value}, append(l.listed, name)
	}
	s := New(l, 0)
	s.Keys(nil, MatchAll)
	if !s.TooMuch() || len(s.Reads()) != 5 {
		t.Errorf("the program has read %d values of 64 MiB, and has exceeded its limits: %v; want 5 and true", len(s.Reads()), s.TooMuch())
	}
}

// TestPresence checks that listing or deleting a key depends only on its existence, so concurrent writes do not
// conflict. A program that reads the value depends on the value too.
func TestPresence(t *testing.T) {
	l := &lister{fakeStore: fakeStore{stored: map[string]Stored{}}, listed: []string{"deleted", "gone", "listed", "read", "replaced"}}
	for _, name := range l.listed {
		l.stored[name] = Stored{Version: 1, Body: []byte(strings.Repeat("a long value ", 100))}
	}
	delete(l.stored, "gone")
	s := New(l, 0)
	if n := len(s.Keys(nil, MatchAll)); n != 4 {
		t.Errorf("there are %d keys, want 4", n)
	}
	s.Key([]byte("deleted")).Delete()
	s.Key([]byte("read")).Bytes()
	replacedKey := s.Key([]byte("replaced"))
	replacedKey.Delete()
	replacedKey.SetBytes([]byte(strings.Repeat("a long value ", 100)+"more"), 0)
	for _, r := range s.Reads() {
		if r.Presence != (string(r.Key) != "read") {
			t.Errorf("the results depend on %+v, want a dependency on the value only for the key that was read", r)
		}
	}
	s.Take()
	for _, c := range s.Net() {
		if _, _, _, ok := c.Splice(); ok {
			t.Errorf("the change of %s is a splice of the old value, although another client may have replaced that value", c.Key)
		}
	}
}
