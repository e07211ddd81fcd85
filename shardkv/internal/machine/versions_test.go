package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// nextVersion writes to movedShard, and returns the version of that write.
func (r *rig) nextVersion(t *testing.T, stamp int64) uint64 {
	t.Helper()
	a := r.applyOne(t, stamp, plain(movedShard, put("k", "v")))
	wantCode(t, a, CodeOK)
	return a.Results[0].Version
}

func TestEachRecoverySkipsVersionsOnce(t *testing.T) {
	r := newRigAtLevel(t, protocol.Level8)
	last := r.nextVersion(t, epoch)
	for range 3 {
		r.floor += 2
		first := r.nextVersion(t, epoch)
		if first <= last+writesPerGeneration {
			t.Errorf("version %d follows %d and a recovery", first, last)
		}
		if history, _, _ := r.machine.History.Shard(movedShard); history.BeginVersion != first-1 {
			t.Errorf("the history begins after version %d, want %d: a watch would not start over", history.BeginVersion, first-1)
		}
		r.restart(t)
		if last = r.nextVersion(t, epoch); last != first+1 {
			t.Errorf("version %d follows %d and a restart", last, first)
		}
	}
}

// The first survivor is lost too, and the second one has the same state.
func TestTwoRecoveriesFromOneStateHaveOtherVersions(t *testing.T) {
	const startOf2027, minute = 1_798_761_600_000, 60_000
	var versions [2]uint64
	for i := range versions {
		r := newRigAtLevel(t, protocol.Level8)
		r.floor = 4
		versions[i] = r.nextVersion(t, startOf2027+int64(i)*minute)
	}
	if versions[1] < versions[0]+minute*1000 {
		t.Errorf("a minute after version %d, the second survivor begins with %d", versions[0], versions[1])
	}
}

func TestAnUpgradeSkipsVersionsOnlyDuringARecovery(t *testing.T) {
	for _, isSettled := range []bool{false, true} {
		r := newRigAtLevel(t, protocol.Level7)
		r.floor = 4
		if version := r.nextVersion(t, epoch); version != 1 {
			t.Errorf("at level 7, the first version is %d: replicas of release 0.7.0 would differ", version)
		}
		if isSettled {
			r.applyOne(t, epoch, &Settled{Floor: 4})
		}
		r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level8})
		if version := r.nextVersion(t, epoch); (version == 2) != isSettled {
			t.Errorf("with isSettled=%t, version %d follows the upgrade", isSettled, version)
		}
	}
}

// In each case, the lost entries have gone further than the survivor, and may have written to the shard.
func TestVersionsSkipBesideAMove(t *testing.T) {
	const lostVersionMax = writesPerGeneration
	handOff := func(t *testing.T, x *migration) { x.mustApplyStep(x.source, t, MoveHandOff, nil) }
	for name, recoverAndServe := range map[string]func(*testing.T, *migration) *rig{
		"the source hands off": func(t *testing.T, x *migration) *rig {
			x.source.floor = 4
			x.handOver(t, 1000)
			return x.target
		},
		"the source takes the shard back": func(t *testing.T, x *migration) *rig {
			handOff(t, x)
			x.source.floor = 4
			x.mustApplyStep(x.source, t, MoveTakeBack, nil)
			return x.source
		},
		"the target is lost, and the shard returns": func(t *testing.T, x *migration) *rig {
			handOff(t, x)
			x.source.settle(t, rigGroup, 3, false /* recreate */)
			return x.source
		},
		"the target activates before it is settled": func(t *testing.T, x *migration) *rig {
			x.target.floor = 4
			x.handOver(t, 1000)
			return x.target
		},
		"the target activates after it is settled": func(t *testing.T, x *migration) *rig {
			x.target.floor = 4
			x.target.applyOne(t, epoch, &Settled{Floor: 4, Order: x.ID + 1})
			x.target.restart(t)
			x.handOver(t, 1000)
			return x.target
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := recoverAndServe(t, startMoveAt(t, protocol.Level8))
			r.restart(t)
			if version := r.nextVersion(t, epoch); version <= lostVersionMax {
				t.Errorf("the next version is %d, which a lost write may have had", version)
			}
			r.wantValue(t, movedShard, "a", "1")
		})
	}
}

// A watch follows a shard to its new group only if the versions continue.
func TestLaterMovesToARecoveredGroupSkipNoVersions(t *testing.T) {
	x := startMoveAt(t, protocol.Level8)
	last := x.source.nextVersion(t, epoch)
	x.target.floor = 4
	x.target.applyOne(t, epoch, &Settled{Floor: 4, Order: x.ID - 1})
	x.handOver(t, 1000)
	if version := x.target.nextVersion(t, epoch); version != last+1 {
		t.Errorf("version %d follows %d and a move", version, last)
	}
}
