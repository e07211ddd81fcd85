package sim

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// Random faults rarely fall between two steps of a transaction, because a transaction takes only
// milliseconds. This file aims faults at those moments: a leader fails right after it has applied
// a step, or a client dies or pauses.

// txnStep is the command kind of one step of a transaction.
type txnStep byte

const (
	txnPrepare txnStep = 24 + iota
	txnDecide
	txnResolve
	txnAsk
	txnForget
)

func (s txnStep) String() string {
	return [...]string{"prepare", "decide", "resolve", "ask", "forget"}[s-txnPrepare]
}

// onEntryApplied counts the transaction steps in an entry that a leader applies, and may inject a
// fault after each.
func (w *world) stepped(n *node, key raft.ReplicaKey, e multiraft.Applied) {
	if key.Group == raft.ConfigGroup || w.phase != phaseFaulty || w.raft.group(key.Group).log(key.Replica).leads == 0 {
		return
	}
	for _, command := range e.Commands {
		step := txnStep(command[1])
		if step < txnPrepare || step > txnForget {
			continue
		}
		w.counts.Steps++
		if w.onStep != nil {
			w.onStep(n, key.Group, step)
		}
		if w.rng.IntN(1000) < w.txns.aimed {
			w.aim(n, step)
		}
		if w.rng.IntN(1000) < w.txns.vanish {
			w.loseClient()
		}
	}
}

// injectAfterStep schedules a random fault at n. The fault cannot happen at once, because n is
// still applying the step.
func (w *world) aim(n *node, step txnStep) {
	w.counts.Aimed++
	life := n.process
	strike := func(d time.Duration, do func()) {
		w.after(d, func() {
			if n.process == life {
				w.note("aimed", n.place, uint64(step), 0, step.String)
				do()
			}
		})
	}
	crash := func() {
		n.crash()
		n.planRestart()
	}
	switch w.rng.IntN(5) {
	case 0:
		// No other node learns that the step was applied.
		n.silent = true
		strike(0, crash)
	case 1:
		strike(w.upTo(3*w.profile.delay), crash)
	case 2:
		strike(w.upTo(w.profile.delay), func() { n.pause(w.between(50*time.Millisecond, 1500*time.Millisecond)) })
	case 3:
		strike(w.upTo(w.profile.delay), func() { w.isolate(n, w.between(50*time.Millisecond, 1500*time.Millisecond)) })
	case 4:
		strike(0, func() { w.transfer(n) })
	}
}

// isolate cuts a node off from the other nodes, and perhaps the clients, for a while.
func (w *world) isolate(n *node, d time.Duration) {
	others := w.parties()
	if w.chance(50) {
		for _, c := range w.clients {
			others = append(others, party(c.place))
		}
	}
	w.network.split([]party{party(n.place)}, others, true)
	w.after(d, func() { w.network.rejoin(party(n.place), others) })
}

// killOrPauseClient kills or pauses a random client. It spares the first client, which the watcher
// uses.
func (w *world) loseClient() {
	c := w.clients[1+w.rng.IntN(len(w.clients)-1)]
	if w.chance(50) {
		w.after(0, c.vanish)
		return
	}
	d := w.between(50*time.Millisecond, 2*time.Second)
	w.note("client pauses", c.place, uint64(d), 0, d.String)
	c.until = w.now + d
}
