package machine

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// putHashWithExpiringField returns a put of a hash whose first field expires at the time fieldExpiry.
func putHashWithExpiringField(key string, fieldExpiry int64) Op {
	value := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, 7), uint64(fieldExpiry))
	return Op{Kind: OpPut, Key: []byte(key), Type: 1 | typeLarge | typeExpiringFields, Value: value}
}

// wantSweeps applies an entry with the given stamp, and checks for which keys the machine has requested a sweep since
// the last call.
func (r *rig) wantSweeps(t *testing.T, stamp int64, keys ...string) {
	t.Helper()
	r.applyOne(t, stamp, TimeOnly{})
	if !slices.Equal(r.sweeps, keys) {
		t.Fatalf("after %d ms the sweeps are %q, want %q", stamp-epoch, r.sweeps, keys)
	}
	r.sweeps = nil
}

// TestSweepsAreAskedForUntilOneIsDone checks that the machine requests a sweep of a hash when a field has expired, and
// repeats the request until the hash changes. It covers each way in which the hash can reach the group.
func TestSweepsAreAskedForUntilOneIsDone(t *testing.T) {
	const fieldExpiry = epoch + 1000
	write := plain(0, putHashWithExpiringField("h", fieldExpiry))
	rigWithHash := func(t *testing.T, extraCommands ...Command) *rig {
		r := newRigAtHighestLevel(t, 1)
		r.apply(t, newEntry(epoch, append([]Command{write}, extraCommands...)...))
		return r
	}
	for name, prepare := range map[string]func(t *testing.T) *rig{
		"written": func(t *testing.T) *rig { return rigWithHash(t) },
		"the key expires later": func(t *testing.T) *rig {
			return rigWithHash(t, plain(0, expireIn("h", hour)))
		},
		"written by a transaction": func(t *testing.T) *rig {
			r := newRigAtHighestLevel(t, 1)
			r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, write.Ops...)))
			r.applyOne(t, epoch, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold})
			return r
		},
		"from a snapshot": func(t *testing.T) *rig {
			r := newRig(t)
			rigWithHash(t).copyTo(t, r)
			return r
		},
		"moved": func(t *testing.T) *rig {
			x := startMove(t, epoch, &RaiseLevel{Level: protocol.Level3}, write)
			x.target.raiseToHighestLevel(t, epoch)
			x.handOver(t, 1<<20)
			x.source.wantSweeps(t, fieldExpiry+hour)
			return x.target
		},
		"from a backup": func(t *testing.T) *rig {
			r := newRigAtHighestLevel(t, 1)
			r.apply(t, newEntry(epoch, &Close{Name: "b"}, &Load{Name: "b", Write: *write}, &Open{Name: "b", Mode: OpenRestored}))
			return r
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, withRestarts := range []bool{false, true} {
				r := prepare(t)
				wantSweepsAt := func(stamp int64, keys ...string) {
					t.Helper()
					if withRestarts {
						r.restart(t)
					}
					if len(keys) > 0 && r.machine.NextDue() > stamp {
						t.Fatalf("%d ms after the field has expired, NextDue does not ask the leader for an entry", stamp-fieldExpiry)
					}
					r.wantSweeps(t, stamp, keys...)
				}
				wantSweepsAt(fieldExpiry - 1)
				wantSweepsAt(fieldExpiry+expiryStep, "h")
				wantSweepsAt(fieldExpiry + 2*expiryStep)
				wantSweepsAt(fieldExpiry+3*sweepRetryMs, "h")
				r.applyOne(t, fieldExpiry+3*sweepRetryMs, plain(0, putHashWithExpiringField("h", fieldExpiry+60_000)))
				wantSweepsAt(fieldExpiry + 59_000)
				wantSweepsAt(fieldExpiry+61_000, "h")
				r.applyOne(t, fieldExpiry+61_000, plain(0, del("h")))
				wantSweepsAt(fieldExpiry + 2*hour)
				if r.machine.nextExpiry != math.MaxInt64 {
					t.Errorf("the hash is gone, but something is due at %d", r.machine.nextExpiry)
				}
			}
		})
	}
}

// TestAnUnfinishedSweepIsContinuedAtOnce rewrites a hash so that it still has an expired field, as a partial sweep does.
// The machine must request the next sweep without waiting for sweepRetryMs.
func TestAnUnfinishedSweepIsContinuedAtOnce(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, putHashWithExpiringField("h", epoch+1000)))
	r.wantSweeps(t, epoch+1100, "h")
	r.applyOne(t, epoch+1100, plain(0, putHashWithExpiringField("h", epoch+1000)))
	r.wantSweeps(t, epoch+1100, "h")
}

func TestALockDoesNotEndSweeps(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, putHashWithExpiringField("h", epoch+1000)))
	wantCode(t, r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, get("h")))), CodeOK)
	r.applyOne(t, epoch+5000, TimeOnly{})
	r.applyOne(t, epoch+5000, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold})
	r.sweeps = nil
	r.wantSweeps(t, epoch+8000, "h")
}

// TestReplicasAgreeOnSweeps restarts one of two replicas before each entry. If their expiry indexes differed, an entry
// would remove different keys on each, and their versions would diverge.
func TestReplicasAgreeOnSweeps(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	steadyRig, restartedRig := newRigAtHighestLevel(t, 1), newRigAtHighestLevel(t, 1)
	now, seq, isLocked := int64(epoch), uint64(0), false
	for i := range 1000 {
		now += rng.Int64N(400)
		key := []string{"a", "b", "etcd:{c}", "etcd:{d}"}[rng.IntN(4)]
		o := []Op{putHashWithExpiringField(key, now+rng.Int64N(2000)-500), putHashWithExpiringField(key, now+300), expireIn(key, 1+rng.Int64N(5000)), get(key), get(key)}[rng.IntN(5)]
		var c Command = plain(0, o)
		switch {
		case rng.IntN(3) > 0:
		case isLocked:
			c = &Resolve{Number: stepNumber(0, seq), Verdict: VerdictComparesHold}
			isLocked = false
		default:
			seq++
			c = newPrepare(seq, stepNumber(9, seq), part(0, o))
			isLocked = true
		}
		restartedRig.restart(t)
		steadyRig.applyOne(t, now, c)
		restartedRig.applyOne(t, now, c)
		steadySum, steadyKeys := steadyRig.contents(t)
		if restartedSum, restartedKeys := restartedRig.contents(t); steadySum != restartedSum || !slices.Equal(steadyRig.sweeps, restartedRig.sweeps) {
			t.Fatalf("after entry %d, %s, one replica holds\n%s\nthe one that was restarted\n%s", i, showCommand(c), steadyKeys, restartedKeys)
		}
	}
	if len(steadyRig.sweeps) == 0 {
		t.Error("no sweep was asked for")
	}
}

func TestEntriesHideALapsedHashFromLevel7(t *testing.T) {
	for level, wantFound := range map[uint32]bool{protocol.Level6: true, protocol.Level7: false} {
		r := newRigAtLevel(t, level)
		// The head has an ID, no free pages, one field, and a second tree with two elements for that field.
		head := append(make([]byte, 8), 1, 0, 1, 1, 0, 2)
		head = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(head, uint64(epoch+1000)), uint64(epoch+1000))
		r.applyOne(t, epoch, plain(0, Op{Kind: OpPut, Key: []byte("h"), Type: typeExpiringHash, Value: head}))
		if a := r.applyOne(t, epoch+2000, plain(0, get("h"))); a.Results[0].Existed != wantFound {
			t.Errorf("at level %d, an entry finds the hash: %v, want %v", level, a.Results[0].Existed, wantFound)
		}
	}
}

func TestNoSweepsBelowLevelThree(t *testing.T) {
	write := plain(0, putHashWithExpiringField("h", epoch+1000))
	if write.Level() != protocol.Level3 {
		t.Errorf("a write of fields that expire needs level %d, want level 3", write.Level())
	}
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.apply(t, newEntry(epoch, &RaiseLevel{Level: protocol.Level2}, write))
	if r.machine.nextExpiry != math.MaxInt64 {
		t.Error("the record is in the expiry index, where release 0.2.0 would not put it")
	}
	r.wantSweeps(t, epoch+5000)
}
