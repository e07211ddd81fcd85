package machine

import (
	"errors"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// keyDigests returns the digests of the keys of shard 0 that begin with a prefix.
func (r *rig) keyDigests(t *testing.T, prefix string) map[string]Sum {
	t.Helper()
	digests := make(map[string]Sum)
	more, served, err := ListShard(r.replica, 0, []byte(prefix), nil, func(k ListedKey) { digests[string(k.Name)] = k.Sum })
	if more || !served || err != nil {
		t.Fatalf("ListShard: more is %v, served is %v, error %v; want a complete list", more, served, err)
	}
	return digests
}

// TestDigestsOfKeysHaveTheirPages checks that a key's digest covers its pages, because a page can change while the
// key's own record does not.
func TestDigestsOfKeysHaveTheirPages(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	for _, key := range []string{"a", "b"} {
		r.applyOne(t, epoch, plain(0, largeSet(key, 7, 20)...))
	}
	before := r.keyDigests(t, "")
	page := put(string(keyname.Page([]byte("a"), 7, 19)), "MEMBERS")
	page.Type = 0x20 // the type of a page
	r.applyOne(t, epoch, plain(0, page))
	after := r.keyDigests(t, "")
	if len(after) != 2 || after["a"] == before["a"] || after["b"] != before["b"] {
		t.Errorf("only the digest of key a should have changed: got %v, before %v", after, before)
	}
	if s := after["b"]; s.Count != 21 {
		t.Errorf("the digest of a key with 20 pages has %d records, want 21", s.Count)
	}
}

// TestKeysAreNotListedWhileTheirPagesGo checks that a listing fails while the pages of a deleted collection are still
// being removed. A collection that is restored during that time would lose its pages, because they have the same names.
func TestKeysAreNotListedWhileTheirPagesGo(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	key := string(keyname.InDatabase(3, []byte("a")))
	r.applyOne(t, epoch, plain(0, largeSet(key, 7, 2*cleanupPagesMax)...))
	r.applyOne(t, epoch, plain(0, del(key)))
	list := func(prefix []byte) error {
		_, _, err := ListShard(r.replica, 0, prefix, nil, func(ListedKey) {})
		return err
	}
	if err := list(keyname.InDatabase(3, nil)); !errors.Is(err, errCleanupPending) {
		t.Errorf("listing during the cleanup returned %v, want errCleanupPending", err)
	}
	for _, prefix := range [][]byte{nil, []byte("a"), keyname.InDatabase(3, []byte("b")), keyname.InDatabase(4, nil)} {
		if err := list(prefix); err != nil {
			t.Errorf("listing the keys that begin with %q: %v", prefix, err)
		}
	}
	for range 3 {
		r.applyOne(t, epoch, TimeOnly{})
	}
	if err := list(keyname.InDatabase(3, nil)); err != nil {
		t.Errorf("listing failed although all pages are gone: %v", err)
	}
}

// TestAnAnswerHasRoomForLongNames lists keys whose names together exceed the size limit of a message. ListShard must
// return them in several lists, each of which fits into a message.
func TestAnAnswerHasRoomForLongNames(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	const keyCount, messageBytesMax = 300, 16 << 20
	for i := range keyCount {
		r.applyOne(t, epoch, plain(0, put(fmt.Sprintf("%0*d", limits.KeyBytesMax, i), "")))
	}
	listedCount, afterKey := 0, []byte(nil)
	for more := true; more; {
		nameBytes := 0
		var err error
		more, _, err = ListShard(r.replica, 0, nil, afterKey, func(k ListedKey) {
			name := k.Name
			afterKey = name
			listedCount++
			nameBytes += len(name)
		})
		if err != nil || nameBytes == 0 || nameBytes > messageBytesMax*3/4 {
			t.Fatalf("one listing returned %d bytes of names and the error %v, want a non-empty list that fits into a message", nameBytes, err)
		}
	}
	if listedCount != keyCount {
		t.Errorf("%d keys were listed, want %d", listedCount, keyCount)
	}
}
