package leader

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestAnyOrderOfEvents sends all kinds of requests for a few keys, and runs the events in random order. It checks:
//
//   - Each request gets exactly one response, even if it never times out.
//   - A request that gets a result has taken effect. A refused request never takes effect.
//   - Two batches never use a key at the same time, and only requests with the policy Wait wait for locks.
//   - In the end the group is idle.
func TestAnyOrderOfEvents(t *testing.T) { anyOrderOfEvents(t, 150) }

func anyOrderOfEvents(t *testing.T, seeds uint64) {
	seenReasons := make(map[Reason]bool)
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newWorld(t, seed)
			for range 300 {
				w.act(seed%2 == 1 /* withFaults */)
			}
			w.runUntilIdle()
			for _, c := range w.clients {
				w.checkAnswer(c)
				if reason, isRefused := c.reason(); isRefused {
					seenReasons[reason] = true
				}
			}
		})
	}
	for _, reason := range []Reason{Busy, Locked, SendSeparately, NotLeader, LeaderOnly, Unavailable, Unknown} {
		if !seenReasons[reason] {
			t.Errorf("no request was refused for reason %d", reason)
		}
	}
}

// act performs a random action. If withFaults is false, no request times out and the leader does not change.
func (w *world) act(withFaults bool) {
	switch n := w.random.IntN(100); {
	case n < 20:
		w.sendAny()
	case n < 23:
		w.advance(time.Duration(w.random.IntN(200)) * time.Millisecond)
	case n < 24:
		w.setArriving(w.random.IntN(3) == 0)
	case n < 29 && withFaults && len(w.clients) > 0:
		c := w.clients[max(0, len(w.clients)-1-w.random.IntN(8))]
		w.step(RequestExpired{Request: &c.Request, HasQuorum: true})
	case n < 32 && withFaults:
		w.now.IsLeader = w.random.IntN(3) > 0
	default:
		w.runOneEvent()
	}
}

func (w *world) sendAny() {
	keys := [][]string{{"a"}, {"b"}, {"c"}, {"a", "b"}, {"b", "c"}}[w.random.IntN(5)]
	pickPolicy := func(a, b Policy) Policy { return []Policy{a, a, b}[w.random.IntN(3)] }
	switch w.random.IntN(8) {
	case 0:
		w.write(keys...)
	case 1:
		w.decide(Write, Split, keys...)
	case 2:
		w.decide(Txn, Wait, keys...)
	case 3, 4:
		c := w.prepare(pickPolicy(Wait, Refuse), keys...)
		// Usually the client resolves the transaction. Otherwise the group has to ask the home.
		if w.random.IntN(4) > 0 {
			c.onAnswer = func() {
				if c.answer.Err == nil && c.answer.Result.Refused == machine.CodeOK {
					w.resolve(c)
				}
			}
		}
	case 5:
		w.send(w.newClient(Read, pickPolicy(Wait, AskLeader), keys...), nil)
	default:
		w.program(pickPolicy(Wait, Split), w.random.IntN(2) == 0 /* lengthy */, keys...)
	}
}

// runUntilIdle ends all faults, and advances time until the group is idle.
func (w *world) runUntilIdle() {
	w.now.IsLeader = true
	w.setArriving(false)
	for n := 0; n == 0 || w.group.IsBusy(); n++ {
		w.runPending()
		w.advance(time.Second)
		w.runPending()
		if n > 1000 {
			w.t.Fatalf("the group stays busy: %+v, %+v", w.group.Status(), w.group.TxnWaits())
		}
	}
	if g := w.group; len(g.txns.byNumber) > 0 || !g.programs.lockTable.IsIdle() || g.HasMoves() {
		w.t.Errorf("the idle group has %d open transactions, or programs or moves are left; want none", len(g.txns.byNumber))
	}
}

func (w *world) checkAnswer(c *client) {
	version, _ := w.lookUp(c.name)
	reason, isRefused := c.reason()
	switch a := c.answer; {
	case a == nil:
		w.t.Errorf("%s of kind %d is never answered; its state is %d", c.name, c.Kind, c.state)
	case c.Kind == Read || len(c.keys) == 0, errors.Is(a.Err, errLost), isRefused && reason == Unknown:
	case (version > 0) != (a.Err == nil && a.Result.Refused == machine.CodeOK):
		w.t.Errorf("%s of kind %d has written version %d, and got %+v, %v; want an effect exactly if the answer is OK", c.name, c.Kind, version, a.Result,
			a.Err)
	case a.Err == nil && version > 0 && c.Txn != nil && c.Txn.WantsResults && len(a.Parts) != 1:
		w.t.Errorf("%s has the results %v, want those of one participant", c.name, a.Parts)
	}
}
