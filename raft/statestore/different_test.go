package statestore

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

func TestDifferentUntilReplaced(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	d.must(s.Replica(key(2, 1)).MarkDifferent())
	closeTest(t, s)

	s = openTest(t, d.options)
	r := s.Replica(key(2, 1))
	if _, err := r.Snapshot(); !errors.Is(err, ErrDifferent) || !r.Damaged() || s.Replica(key(3, 1)).Different() {
		t.Errorf("after a restart, %v are marked, and a snapshot returns %v", s.Damaged(), err)
	}
	d.must(d.receive(r).Finish())
	closeTest(t, s)

	s = openTest(t, d.options)
	defer closeTest(t, s)
	if r := s.Replica(key(2, 1)); r.Different() || r.Damaged() {
		t.Error("the mark has outlasted the repair")
	}
}
