package statestore

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestAForkShowsItsViewWithAnOverlay(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1", "b=1")
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		put(t, r, 2, "c=2", "e=2")
		view, err := r.View()
		if err != nil {
			t.Fatal(err)
		}
		put(t, r, 3, "a=3", "c=3")
		if err := r.Destroy(); err != nil {
			t.Fatal(err)
		}
		fork, err := view.Fork(NewOverlay([]Change{
			{Key: []byte("d"), Value: []byte("first")}, {Key: []byte("b"), Deleted: true}, {Key: []byte("d"), Value: []byte("4")},
			{Key: []byte("e"), Value: []byte("4")},
		}))
		if err != nil {
			t.Fatal(err)
		}
		defer closeTest(t, fork)
		closeTest(t, view)
		for k, value := range map[string]string{"a": "1", "c": "2", "d": "4", "e": "4"} {
			wantGet(t, fork.Get, k, value)
		}
		if _, ok, err := fork.Get([]byte("b")); ok || err != nil {
			t.Errorf("a deleted key exists: %t, error %v", ok, err)
		}
		if all, part := content(t, fork.NewIter(nil, nil)), content(t, fork.NewIter([]byte("b"), []byte("e"))); all != "a=1 c=2 d=4 e=4" || part != "c=2 d=4" {
			t.Errorf("the fork has %q, and %q from b to e", all, part)
		}
	})
}

func TestAViewPinsMemoryOnceTheStoreHasWrittenItOut(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	value := string(make([]byte, 10<<10))
	put(t, r, 1, "a="+value)
	view, err := r.View()
	if err != nil {
		t.Fatal(err)
	}
	defer closeTest(t, view)
	var pinned PinnedMemory
	if pinned.Add(view) || pinned.Bytes != 0 {
		t.Errorf("a view of the present pins %d bytes", pinned.Bytes)
	}
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	pinsAny := pinned.Add(view)
	once := pinned.Bytes
	if pinned.Add(view); !pinsAny || once < 2*len(value) || pinned.Bytes != once {
		t.Errorf("after a flush the view pins %d bytes, and %d if counted twice; want the buffer and its batch, once", once, pinned.Bytes)
	}
}
