//go:build long

package machine

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// TestLongManyKeysExpireTogether checks that removing many expired keys does not delay writers. With a new iterator for
// each entry, removal would take about fifteen times as long as writing the keys.
func TestLongManyKeysExpireTogether(t *testing.T) {
	r := newPebbleRig(t)
	r.assignShards(t, epoch, 1)
	const commandsPerEntry, keyCount = 1000, 300_000
	createTime := cputime.Measure(func() {
		for first := 0; first < keyCount; first += commandsPerEntry {
			e := entry{stamp: epoch}
			for i := range commandsPerEntry {
				o := put(fmt.Sprint("k", first+i), "v")
				o.TTL = 60_000
				e.commands = append(e.commands, EncodeCommand(plain(0, o)))
			}
			r.apply(t, e)
		}
	})
	expireTime := cputime.Measure(func() {
		for stamp := epoch + 60_100; r.machine.nextExpiry <= stamp; {
			r.applyOne(t, stamp, TimeOnly{})
		}
	})
	if expireTime > 5*createTime {
		t.Errorf("%d keys were written in %v and expired in %v, want at most five times as long", keyCount, createTime, expireTime)
	}
}

// TestLongManySessionsEndTogether checks that ending many sessions does not delay readers. With a range deletion for
// each session, ending them would take about fifteen times as long as creating them.
func TestLongManySessionsEndTogether(t *testing.T) {
	const sessionCount = 1 << 18
	r := newPebbleRig(t)
	r.assignShards(t, epoch, 1)
	const commandsPerEntry = 1024
	createTime := cputime.Measure(func() {
		for first := 1; first < sessionCount; first += commandsPerEntry {
			e := entry{stamp: epoch}
			for i := range commandsPerEntry {
				e.commands = append(e.commands, EncodeCommand(numbered(0, SessionID{Client: uint64(first + i), Birth: epoch}, 1, 1, put("k", "v"))))
			}
			r.apply(t, e)
		}
	})
	endTime := cputime.Measure(func() {
		for stamp := epoch + sessionLifetime.Milliseconds(); r.machine.sessionTotals.sessions > 0; {
			r.applyOne(t, stamp, TimeOnly{})
			r.view(t, func(view *statestore.View) error {
				v := shardView{view: snapshotView{view}, inc: r.machine.shards[0].Incarnation, time: stamp}
				_, _, err := v.scan(Span{Limit: 10}, readPageLimits())
				return err
			})
		}
	})
	if endTime > 5*createTime {
		t.Errorf("%d sessions were made in %v and ended in %v, want at most five times as long", sessionCount, createTime, endTime)
	}
}

func TestLongExpiredKeysGoInOneOrder(t *testing.T) { TestExpiredKeysGoInOneOrder(t) }

// The functions below repeat the property tests in the long suite. They run more cases there, because only the
// Makefile's quick targets limit the number of cases.

func TestLongCommandsSurviveTheCodec(t *testing.T) { TestCommandsSurviveTheCodec(t) }
func TestLongEventsAreTheWrites(t *testing.T)      { TestEventsAreTheWrites(t) }
func TestLongTheRing(t *testing.T)                 { TestTheRing(t) }
func TestLongTheMachineIsTheSpec(t *testing.T)     { TestTheMachineIsTheSpec(t) }
func TestLongRestartsDoNotShow(t *testing.T)       { TestRestartsDoNotShow(t) }
func TestLongReplicasAgree(t *testing.T)           { TestReplicasAgree(t) }
func TestLongAMoveDoesNotShow(t *testing.T)        { TestAMoveDoesNotShow(t) }
func TestLongSpanOverlap(t *testing.T)             { TestSpanOverlap(t) }
func TestLongSlotsAgainstASet(t *testing.T)        { TestSlotsAgainstASet(t) }
func TestLongManyOpenAnswers(t *testing.T)         { TestManyOpenAnswers(t) }

func TestLongCompactedWritesTakeEffectOnce(t *testing.T) { TestCompactedWritesTakeEffectOnce(t) }
