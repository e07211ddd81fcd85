//go:build long

package machine

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// TestLongManyKeysExpireTogether checks that removal does not delay writers. With one iterator for
// each entry, removing the keys took fifteen times as long as writing them.
func TestLongManyKeysExpireTogether(t *testing.T) {
	r := newPebbleRig(t)
	r.born(t, epoch, 1)
	const atOnce, keys = 1000, 300_000
	made := cputime.Of(func() {
		for first := 0; first < keys; first += atOnce {
			e := entry{stamp: epoch}
			for i := range atOnce {
				o := put(fmt.Sprint("k", first+i), "v")
				o.TTL = 60_000
				e.commands = append(e.commands, EncodeCommand(plain(0, o)))
			}
			r.apply(t, e)
		}
	})
	gone := cputime.Of(func() {
		for stamp := epoch + 60_100; r.machine.due <= stamp; {
			r.one(t, stamp, TimeOnly{})
		}
	})
	if gone > 5*made {
		t.Errorf("%d keys were written in %v and expired in %v", keys, made, gone)
	}
}

// TestLongManySessionsEndTogether checks that this does not delay readers. With one range deletion
// for each session, ending them took fifteen times as long as creating them.
func TestLongManySessionsEndTogether(t *testing.T) {
	const many = 1 << 18
	r := newPebbleRig(t)
	r.born(t, epoch, 1)
	const atOnce = 1024
	made := cputime.Of(func() {
		for first := 1; first < many; first += atOnce {
			e := entry{stamp: epoch}
			for i := range atOnce {
				e.commands = append(e.commands, EncodeCommand(numbered(0, SessionID{Client: uint64(first + i), Birth: epoch}, 1, 1, put("k", "v"))))
			}
			r.apply(t, e)
		}
	})
	ended := cputime.Of(func() {
		for stamp := epoch + sessionLife.Milliseconds(); r.machine.kept.sessions > 0; {
			r.one(t, stamp, TimeOnly{})
			r.view(t, func(view *statestore.View) error {
				v := shardView{view: snapshotView{view}, inc: r.machine.shards[0].Incarnation, time: stamp}
				_, _, err := v.scan(Span{Limit: 10})
				return err
			})
		}
	})
	if ended > 5*made {
		t.Errorf("%d sessions were made in %v and ended in %v", many, made, ended)
	}
}

func TestLongExpiredKeysGoInOneOrder(t *testing.T) { TestExpiredKeysGoInOneOrder(t) }

// Property tests draw more cases here, because only the quick targets of the Makefile limit them.

func TestLongCommandsSurviveTheCodec(t *testing.T) { TestCommandsSurviveTheCodec(t) }
func TestLongEventsAreTheWrites(t *testing.T)      { TestEventsAreTheWrites(t) }
func TestLongTheRing(t *testing.T)                 { TestTheRing(t) }
func TestLongTheMachineIsTheSpec(t *testing.T)     { TestTheMachineIsTheSpec(t) }
func TestLongRestartsDoNotShow(t *testing.T)       { TestRestartsDoNotShow(t) }
func TestLongReplicasAgree(t *testing.T)           { TestReplicasAgree(t) }
func TestLongAMoveDoesNotShow(t *testing.T)        { TestAMoveDoesNotShow(t) }
func TestLongWhatASpanMeets(t *testing.T)          { TestWhatASpanMeets(t) }
func TestLongSlotsAgainstASet(t *testing.T)        { TestSlotsAgainstASet(t) }
func TestLongManyOpenAnswers(t *testing.T)         { TestManyOpenAnswers(t) }

func TestLongFoldedWritesTakeEffectOnce(t *testing.T) { TestFoldedWritesTakeEffectOnce(t) }
