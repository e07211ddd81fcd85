package machine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The tests in this file change the clocks of a group. They need at least feature level 2.

const hour = int64(time.Hour / time.Millisecond)

// newRigAtHighestLevel returns a rig at the highest feature level, with shards 0 to n-1.
func newRigAtHighestLevel(t fataler, n int) *rig {
	t.Helper()
	r := newRig(t)
	r.assignShards(t, epoch, n)
	r.raiseToHighestLevel(t, epoch)
	return r
}

func (r *rig) raiseToHighestLevel(t fataler, stamp int64) {
	t.Helper()
	if a := r.applyOne(t, stamp, &RaiseLevel{Level: protocol.Highest}); a.Refused != CodeOK || r.machine.Level() != protocol.Highest {
		t.Fatalf("the level was not raised: %s", a.Message)
	}
}

func putWithTTL(key string, ttl int64) Op {
	return Op{Kind: OpPut, Key: []byte(key), Value: []byte("v"), TTL: ttl}
}

// TestTimeStepsBackWhenNothingIsLeft sets the clocks two hours ahead, so that most keys expire, and then back. No
// expired key may reappear, although each entry removes only a few of them. A replica that restarts, or batches entries
// differently, must store the same bytes.
func TestTimeStepsBackWhenNothingIsLeft(t *testing.T) {
	for seed := range uint64(4) {
		rng := rand.New(rand.NewPCG(seed, 0))
		steadyRig, restartedRig := newRigAtHighestLevel(t, 2), newRigAtHighestLevel(t, 2)
		const keyCount = 1500
		fillEntry := entry{stamp: epoch}
		for i := range keyCount {
			fillEntry.commands = append(fillEntry.commands, EncodeCommand(plain(shardmap.ShardID(i%2), putWithTTL(fmt.Sprint("k", i), 1+rng.Int64N(3*hour)))))
		}
		log := []entry{fillEntry, newEntry(epoch+2*hour+rng.Int64N(expiryStep), TimeOnly{})}
		for i := range 100 {
			c := Command(TimeOnly{})
			if rng.IntN(3) == 0 {
				c = plain(shardmap.ShardID(rng.IntN(2)), putWithTTL(fmt.Sprint("new", i), 1000+rng.Int64N(hour)))
			}
			log = append(log, newEntry(epoch+int64(10*i), c))
		}
		isGone, stepsBack := make(map[string]bool), 0
		var batch []entry
		for i, e := range log {
			timeBefore := steadyRig.machine.state.Time
			steadyRig.apply(t, e)
			if now := steadyRig.machine.state.Time; now < timeBefore {
				stepsBack++
				if now != e.stamp {
					t.Fatalf("seed %d: entry %d has stamp %d and sets the time to %d", seed, i, e.stamp, now)
				}
			}
			if i > 0 && steadyRig.changeCount > 10*(expiredPerIdleEntry+expiredPerWriteEntry) {
				t.Fatalf("seed %d: entry %d makes %d changes to the store, which is too many for one entry", seed, i, steadyRig.changeCount)
			}
			isVisible := steadyRig.visibleKeys(t)
			for k := range keyCount {
				key := fmt.Sprint("k", k)
				if isVisible[key] && isGone[key] {
					t.Fatalf("seed %d: %s is back after entry %d", seed, key, i)
				}
				isGone[key] = !isVisible[key]
			}
			batch = append(batch, e)
			if rng.IntN(4) == 0 || i == len(log)-1 {
				restartedRig.apply(t, batch...)
				batch = nil
				if rng.IntN(2) == 0 {
					restartedRig.restart(t)
				}
				a, _ := steadyRig.contents(t)
				if b, _ := restartedRig.contents(t); a != b {
					t.Fatalf("seed %d: after entry %d the replicas differ", seed, i)
				}
			}
		}
		if stepsBack != 1 || steadyRig.machine.state.Time != log[len(log)-1].stamp {
			t.Fatalf("seed %d: the time stepped back %d times and is %d ms ahead, want once and 0 ms", seed, stepsBack, steadyRig.machine.state.Time-log[len(log)-1].stamp)
		}
		if keysLeft := len(steadyRig.visibleKeys(t)); keysLeft < keyCount/10 {
			t.Fatalf("seed %d: %d keys are left: too few for the test to mean anything", seed, keysLeft)
		}
	}
}

// visibleKeys returns the keys that a reader sees in all shards.
func (r *rig) visibleKeys(t fataler) map[string]bool {
	t.Helper()
	keys := make(map[string]bool)
	view, err := r.replica.View()
	if err != nil {
		t.Fatalf("view: %v", err)
	}
	defer view.Close()
	state, err := ReadGroup(view)
	for _, sh := range r.machine.sortedShards {
		err = errors.Join(err, EachKey(view, sh.ID, sh.Incarnation, state.Time, nil, nil, func(key []byte, _ Record) error {
			keys[string(key)] = true
			return nil
		}))
	}
	if err != nil {
		t.Fatalf("read: %v", err)
	}
	return keys
}

// TestSmallDifferencesOfClocksDoNotShow checks that group time does not go back for a leader whose clock is only
// slightly behind.
func TestSmallDifferencesOfClocksDoNotShow(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	// Each case is an entry's stamp and the group time that it must produce, in milliseconds after the epoch.
	for _, test := range []struct{ stamp, time int64 }{{5000, 5000}, {4000, 5000}, {3999, 3999}, {3000, 3999}, {4500, 4500}} {
		r.applyOne(t, epoch+test.stamp, TimeOnly{})
		if got := r.machine.state.Time - epoch; got != test.time {
			t.Errorf("after a stamp of %d the time is %d, want %d", test.stamp, got, test.time)
		}
	}
}

// TestAnAbsoluteExpiryWaitsForTheTime writes a key whose expiry lies between the clock and a group time that is still
// ahead. The write must be refused as BUSY until the time is corrected, or the key would be lost.
func TestAnAbsoluteExpiryWaitsForTheTime(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	fillEntry := entry{stamp: epoch}
	for i := range 1000 {
		fillEntry.commands = append(fillEntry.commands, EncodeCommand(plain(0, putWithTTL(fmt.Sprint("k", i), 1000))))
	}
	appliedWrite := numbered(0, alice, 3, 1, Op{Kind: OpPut, Key: []byte("old"), Value: []byte("v"), ExpireAt: epoch + hour})
	wantCode(t, r.applyOne(t, epoch, appliedWrite), CodeOK)
	r.apply(t, fillEntry, newEntry(epoch+2*hour, TimeOnly{}))
	w := numbered(0, alice, 1, 1, Op{Kind: OpPut, Key: []byte("new"), Value: []byte("v"), ExpireAt: epoch + hour})
	wantCode(t, r.applyOne(t, epoch, w), CodeBusy)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 2, 1, putWithTTL("other", 1000))), CodeOK)
	if a := r.applyOne(t, epoch, appliedWrite); a.Refused != CodeOK || !a.Replayed {
		t.Errorf("the retry of an applied write got %s, want its recorded answer", show(a))
	}
	for r.machine.isTimeAhead() {
		r.applyOne(t, epoch, TimeOnly{})
	}
	wantCode(t, r.applyOne(t, epoch, w), CodeOK)
	if a := r.applyOne(t, epoch+hour-1, plain(0, get("new"))); a.Results[0].Status != StatusDone {
		t.Errorf("the key is lost: %s", show(a))
	}
}

// TestASessionSurvivesWrongClocks briefly sets the clocks ahead and behind. Sessions and their recorded answers must
// survive.
func TestASessionSurvivesWrongClocks(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	firstWrite := numbered(0, alice, 1, 1, incr("n", 1))
	wantNumber(t, r.applyOne(t, epoch, firstWrite), 1, false /* replayed */)
	for i, stamp := range []int64{epoch + 2*hour, epoch, epoch - 5*hour, epoch + 100*hour, epoch} {
		r.applyOne(t, stamp, TimeOnly{})
		wantNumber(t, r.applyOne(t, stamp, firstWrite), 1, true /* replayed */)
		wantNumber(t, r.applyOne(t, stamp, numbered(0, alice, uint64(i+2), 1, incr("n", 1))), int64(i+2), false /* replayed */)
		r.restart(t)
	}
	fastClient, slowClient := SessionID{Client: 1, Birth: epoch + 90_000}, SessionID{Client: 2, Birth: epoch - hour/2}
	// Clients with wrong clocks must be able to start sessions too.
	for _, id := range []SessionID{fastClient, slowClient} {
		wantCode(t, r.applyOne(t, epoch, numbered(0, id, 1, 1, incr("n", 1))), CodeOK)
	}
}

// TestAnEndedSessionStaysEnded ends a session in every possible way, and then repeats one of its writes while clocks
// change and the shard moves. The write must be refused. A new session with the birth time from the refusal must be
// accepted.
func TestAnEndedSessionStaysEnded(t *testing.T) {
	w := numbered(0, alice, 1, 1, incr("n", 1))
	newRigWithSession := func(t *testing.T) *rig {
		r := newRig(t)
		r.assignShards(t, epoch, 1)
		wantNumber(t, r.applyOne(t, epoch, w), 1, false /* replayed */)
		return r
	}
	move := func(t *testing.T, r *rig, beforeHandOff func()) *rig {
		target := newRig(t)
		target.applyOne(t, epoch, &Birth{Generation: 1})
		target.raiseToHighestLevel(t, epoch)
		x := &migration{source: r, target: target, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup}}
		x.mustApplyStep(target, t, MoveBeginImport, nil)
		x.mustApplyStep(r, t, MoveBeginExport, nil)
		for !x.copyPage(t, 1<<20) {
		}
		beforeHandOff()
		x.handOver(t, 1<<20)
		return target
	}
	for name, endSession := range map[string]func(*testing.T, *rig) *rig{
		"by the leader": func(t *testing.T, r *rig) *rig {
			r.raiseToHighestLevel(t, epoch)
			r.applyOne(t, epoch+hour, &EndSessions{Cutoff: epoch + hour})
			return r
		},
		"by the time of level 1": func(t *testing.T, r *rig) *rig {
			r.applyOne(t, epoch+hour, TimeOnly{})
			r.raiseToHighestLevel(t, epoch)
			return r
		},
		"by the time of level 1, in the entry that raises the level": func(t *testing.T, r *rig) *rig {
			r.raiseToHighestLevel(t, epoch+hour)
			return r
		},
		"for lack of room": func(t *testing.T, r *rig) *rig {
			r.raiseToHighestLevel(t, epoch)
			r.machine.Limits.Sessions = 1
			wantCode(t, r.applyOne(t, epoch+hour/2, numbered(0, SessionID{Client: 1, Birth: epoch + hour/2}, 1, 1, get("n"))), CodeOK)
			r.machine.Limits.Sessions = 0
			return r
		},
		"by the time of a source at level 1": func(t *testing.T, r *rig) *rig {
			r.applyOne(t, epoch+hour, TimeOnly{})
			return move(t, r, func() {})
		},
		"by the leader of a source": func(t *testing.T, r *rig) *rig {
			r.raiseToHighestLevel(t, epoch)
			return move(t, r, func() { r.applyOne(t, epoch+hour, &EndSessions{Cutoff: epoch + hour}) })
		},
		"before a hand-off at level 1 that level 2 takes back": func(t *testing.T, r *rig) *rig {
			r.applyOne(t, epoch+hour, TimeOnly{})
			x := &migration{source: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup}}
			x.mustApplyStep(r, t, MoveBeginExport, nil)
			x.mustApplyStep(r, t, MoveHandOff, nil)
			r.raiseToHighestLevel(t, epoch)
			x.mustApplyStep(r, t, MoveTakeBack, nil)
			return r
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := endSession(t, newRigWithSession(t))
			for _, stamp := range []int64{epoch + 1, epoch + 3*hour, epoch + 1} {
				a := r.applyOne(t, stamp, w)
				wantCode(t, a, CodeSessionExpired)
				if got := r.applyOne(t, stamp, &Outcome{ID: alice, Seq: 1}); got.Outcome != OutcomeExpired {
					t.Errorf("the outcome of the write is %s, want expired", show(got))
				}
				wantCode(t, r.applyOne(t, stamp, numbered(0, SessionID{Client: uint64(stamp), Birth: a.Birth}, 1, 1, get("n"))), CodeOK)
				r.restart(t)
			}
			if a := r.applyOne(t, epoch, plain(0, get("n"))); string(a.Results[0].Value) != "1" {
				t.Errorf("the counter is %q, want 1", a.Results[0].Value)
			}
		})
	}
}

// TestARefusalReportsWhichBirthTimeIsAccepted checks that a refusal contains a session birth time that the group
// accepts. It covers each level, and client clocks that are wrong in either direction.
func TestARefusalReportsWhichBirthTimeIsAccepted(t *testing.T) {
	for level := uint32(protocol.Level1); level <= protocol.Highest; level++ {
		for _, clockError := range []int64{-100 * hour, -hour, 61_000, 25 * hour, 1 << 60} {
			r := newRig(t)
			r.assignShards(t, epoch, 1)
			r.applyOne(t, epoch, &RaiseLevel{Level: level})
			r.applyOne(t, epoch, numbered(0, SessionID{Client: 1, Birth: epoch - hour/2}, 1, 1, get("k")))
			r.applyOne(t, epoch, &EndSessions{Cutoff: epoch + hour})
			a := r.applyOne(t, epoch, numbered(0, SessionID{Client: 2, Birth: epoch + clockError}, 1, 1, get("k")))
			// From level 2 on, the group may accept a clock that is only a minute ahead.
			if a.Refused == CodeOK && level > protocol.Level1 && clockError == 61_000 {
				continue
			}
			wantCode(t, a, CodeSessionExpired)
			wantCode(t, r.applyOne(t, epoch, numbered(0, SessionID{Client: 3, Birth: a.Birth}, 1, 1, get("k"))), CodeOK)
		}
	}
}

// TestClientsFromTheFutureLeaveRoom checks that sessions with a birth time far in the future, which last for a day,
// cannot fill the group.
func TestClientsFromTheFutureLeaveRoom(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.machine.Limits.Sessions = 100
	acceptedCount := 0
	for i := range 200 {
		if r.applyOne(t, epoch, numbered(0, SessionID{Client: uint64(i + 1), Birth: epoch + 20*hour}, 1, 1, get("k"))).Refused == CodeOK {
			acceptedCount++
		}
	}
	if acceptedCount != 50 {
		t.Errorf("%d sessions from the future were accepted, want 50", acceptedCount)
	}
	for i := range 200 {
		stamp := epoch + int64(i)*hour/10
		wantCode(t, r.applyOne(t, stamp, numbered(0, SessionID{Client: uint64(i + 1000), Birth: stamp}, 1, 1, get("k"))), CodeOK)
	}
}

// TestAMovedShardDoesNotExpireTheTargetsKeys moves a shard away from a group whose clocks are ahead. The target's own
// keys must not expire because of that, and the shard's expired keys must not reappear.
func TestAMovedShardDoesNotExpireTheTargetsKeys(t *testing.T) {
	source, target := newRigAtHighestLevel(t, 1), newRig(t)
	target.applyOne(t, epoch, &Birth{Generation: 1, Shards: []shardmap.ShardID{1}})
	target.raiseToHighestLevel(t, epoch)
	target.applyOne(t, epoch, plain(1, putWithTTL("short", hour)))
	fillEntry := entry{stamp: epoch}
	for i := range 2 * handOffExpiredMax {
		fillEntry.commands = append(fillEntry.commands, EncodeCommand(plain(0, putWithTTL(fmt.Sprint("k", i), hour))))
	}
	fillEntry.commands = append(fillEntry.commands, EncodeCommand(plain(0, putWithTTL("long", 10*hour))))
	source.apply(t, fillEntry)
	x := &migration{source: source, target: target, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(target, t, MoveBeginImport, nil)
	x.mustApplyStep(source, t, MoveBeginExport, nil)
	for !x.copyPage(t, 1<<20) {
	}
	x.stamp = epoch + 2*hour
	if a := x.applyStep(source, t, MoveHandOff, nil); a.Refused != CodeBusy {
		t.Fatalf("a copy with expired keys was handed off: %s", show(a))
	}
	for x.applyStep(source, t, MoveHandOff, nil).Refused == CodeBusy {
		source.restart(t)
	}
	x.stamp = epoch
	x.handOver(t, 1<<20)
	if got := target.visibleKeys(t); len(got) != 2 || !got["short"] || !got["long"] || target.machine.state.Time != epoch {
		t.Errorf("the target has %d keys, and its time is %d ms after the epoch; want the keys short and long, and 0 ms", len(got), target.machine.state.Time-epoch)
	}
	x.finish(t)
}

// TestAShardWaitsForTheTime gives a shard to a group that is still removing keys that expired while its clocks were
// ahead. The shard's keys have not expired, so the group must not serve the shard until its time is corrected.
func TestAShardWaitsForTheTime(t *testing.T) {
	// putTimeAhead puts the group's time two hours ahead of its clock, with more expired keys than one entry removes.
	putTimeAhead := func(t *testing.T, r *rig) {
		fillEntry := entry{stamp: epoch}
		for i := range 1000 {
			fillEntry.commands = append(fillEntry.commands, EncodeCommand(plain(1, putWithTTL(fmt.Sprint("k", i), hour))))
		}
		r.apply(t, fillEntry, newEntry(epoch+2*hour, TimeOnly{}))
	}
	beginMove := func(t *testing.T) *migration {
		source, target := newRigAtHighestLevel(t, 2), newRig(t)
		target.applyOne(t, epoch, &Birth{Generation: 1, Shards: []shardmap.ShardID{1}})
		target.raiseToHighestLevel(t, epoch)
		source.applyOne(t, epoch, plain(0, putWithTTL("moved", hour)))
		x := &migration{source: source, target: target, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup}}
		x.mustApplyStep(target, t, MoveBeginImport, nil)
		x.mustApplyStep(source, t, MoveBeginExport, nil)
		x.mustApplyStep(source, t, MoveHandOff, nil)
		for !x.copyPage(t, 1<<20) {
		}
		return x
	}
	for name, servingStep := range map[string]func(*testing.T, *migration) (*rig, MoveKind, func(*MoveEntry)){
		"at its target": func(t *testing.T, x *migration) (*rig, MoveKind, func(*MoveEntry)) {
			return x.target, MoveActivate, x.handOffState(t)
		},
		"back at its source": func(_ *testing.T, x *migration) (*rig, MoveKind, func(*MoveEntry)) {
			return x.source, MoveTakeBack, nil
		},
		"by the shard table": func(_ *testing.T, x *migration) (*rig, MoveKind, func(*MoveEntry)) {
			return x.source, MoveSettle, func(c *MoveEntry) { c.ID, c.Generation, c.Peer = 100, 3, rigGroup }
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := beginMove(t)
			r, kind, fillIn := servingStep(t, x)
			putTimeAhead(t, r)
			refusals := 0
			for ; ; refusals++ {
				before := r.machine.shards[movedShard].ShardRecord
				a := x.applyStep(r, t, kind, fillIn)
				if a.Refused == CodeOK {
					break
				}
				wantCode(t, a, CodeBusy)
				if after := r.machine.shards[movedShard].ShardRecord; after != before {
					t.Fatalf("a refusal changed the shard from %+v to %+v", before, after)
				}
				r.restart(t)
			}
			if refusals == 0 || refusals > 1000/expiredPerWriteEntry {
				t.Errorf("the step was refused %d times, want at least once, and only until the expired keys are removed", refusals)
			}
			for range 100 {
				r.applyOne(t, epoch, TimeOnly{})
			}
			if got := r.visibleKeys(t); len(got) != 1 || !got["moved"] {
				t.Errorf("%d keys are left, and the moved one is there: %t; want only the moved key", len(got), got["moved"])
			}
		})
	}
}

// TestTheLevelStays checks that the group's feature level, and the behavior that depends on it, survive a restart and a
// snapshot.
func TestTheLevelStays(t *testing.T) {
	r, other := newRigAtHighestLevel(t, 1), newRig(t)
	w := numbered(0, alice, 1, 1, incr("n", 1))
	wantNumber(t, r.applyOne(t, epoch, w), 1, false /* replayed */)
	r.copyTo(t, other)
	r.restart(t)
	for _, r := range []*rig{r, other} {
		if r.machine.Level() != protocol.Highest {
			t.Errorf("after a restart or a snapshot the level is %d, want the highest", r.machine.Level())
		}
		wantNumber(t, r.applyOne(t, epoch+2*hour, w), 1, true /* replayed */)
		wantCode(t, r.applyOne(t, epoch+2*hour, &RaiseLevel{Level: 1}), CodeOK)
		if r.machine.Level() != protocol.Highest {
			t.Errorf("the level fell to %d", r.machine.Level())
		}
	}
}

// TestNewerIsNotDamaged checks that records and entries of a newer release are reported as newer, not as malformed.
func TestNewerIsNotDamaged(t *testing.T) {
	record := GroupRecord{Level: protocol.Highest + 1}.encode()
	newerRecord := append([]byte{storedVersionWithLevel + 1}, record[1:]...)
	_, recordErr := decodeGroupRecord(record)
	_, versionErr := decodeGroupRecord(newerRecord)
	_, levelErr := DecodeCommand(EncodeCommand(&RaiseLevel{Level: protocol.Highest + 1}), nil)
	_, kindErr := DecodeCommand([]byte{commandVersion, 200}, nil)
	for _, err := range []error{recordErr, versionErr, levelErr, kindErr} {
		if !errors.Is(err, raft.ErrNewerVersion) || strings.Contains(err.Error(), "malformed") {
			t.Errorf("decoding failed with %v, want ErrNewerVersion without the word malformed", err)
		}
	}
}
