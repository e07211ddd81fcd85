package statestore

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

func TestAReplicaStaysMarkedAsDifferentUntilItIsReplaced(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	d.must(s.Replica(key(2, 1)).MarkDifferent())
	closeTest(t, s)

	s = openTest(t, d.options)
	r := s.Replica(key(2, 1))
	if _, err := r.Snapshot(); !errors.Is(err, ErrDifferent) || !r.Damaged() || s.Replica(key(3, 1)).Different() {
		t.Errorf("after a restart, %v are marked, and a snapshot returns %v; want only group 2 marked, and ErrDifferent", s.Damaged(), err)
	}
	d.must(d.receive(r).Finish())
	closeTest(t, s)

	s = openTest(t, d.options)
	defer closeTest(t, s)
	if r := s.Replica(key(2, 1)); r.Different() || r.Damaged() {
		t.Error("the mark has outlasted the repair")
	}
}

// AcceptDifference is durable even if the replica stays marked as damaged.
func TestAnAcceptedDifferenceSurvivesAPowerCut(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flipCold(w.nthBlock("data", 1))
		w.scrub()
		r := w.store.Replica(key(3, 1))
		w.must(errors.Join(r.MarkDifferent(), r.AcceptDifference()))
		w.restartOn(afterPowerCut(w.fs))
		r = w.store.Replica(key(3, 1))
		w.expect(r.Damaged() && !r.Different(), "Damaged is %v and Different is %v, want true and false", r.Damaged(), r.Different())
	})
}

func TestAReplicaStaysUnconfirmedUntilItIsDestroyed(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	d.must(errors.Join(s.Replica(key(2, 1)).SetUnconfirmed(true), s.Replica(key(3, 1)).SetUnconfirmed(true)))
	d.must(s.Replica(key(3, 1)).Destroy())
	closeTest(t, s)

	s = openTest(t, d.options)
	defer closeTest(t, s)
	if kept, destroyed := s.Replica(key(2, 1)), s.Replica(key(3, 1)); !kept.Unconfirmed() || kept.Damaged() || destroyed.Unconfirmed() {
		t.Errorf("Unconfirmed is %v for the kept replica and %v for the destroyed one, and %v are damaged; want true, false and none", kept.Unconfirmed(), destroyed.Unconfirmed(), s.Damaged())
	}
}
