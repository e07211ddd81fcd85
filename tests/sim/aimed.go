package sim

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// Random faults rarely fall between two steps of a transaction, because a transaction takes only
// milliseconds. This file aims faults at exactly those points: a leader fails right after it has applied
// a step, or a client dies or pauses.

// txnStep is the command kind of one step of a transaction. The values are those that package shardkv writes to the log,
// in the second byte of a command.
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

// moveEntry is the command kind of an entry of a move, in the same byte.
type moveEntry byte

const (
	firstMoveEntry moveEntry = 5
	lastMoveEntry  moveEntry = 21
)

// onEntryApplied counts the transaction steps in an entry that a leader applies, and may inject a
// fault after each.
func (w *world) onEntryApplied(n *node, key raft.ReplicaKey, e multiraft.Applied) {
	if key.Group == raft.ConfigGroup || w.raft.group(key.Group).log(key.Replica).leaderTerm == 0 {
		return
	}
	for _, command := range e.Commands {
		if kind := moveEntry(command[1]); firstMoveEntry <= kind && kind <= lastMoveEntry {
			aimAtMove(w, key.Group)
			if w.onMoveEntry != nil && w.phase == phaseFaulty {
				w.onMoveEntry(n, key.Group, kind)
			}
		}
		step := txnStep(command[1])
		if step < txnPrepare || step > txnForget || w.phase != phaseFaulty {
			continue
		}
		w.counts.Steps++
		if w.onStep != nil {
			w.onStep(n, key.Group, step)
		}
		if w.rng.IntN(1000) < w.txns.leaderFaultRate {
			w.injectAfterStep(n, step)
		}
		if w.rng.IntN(1000) < w.txns.clientFaultRate {
			w.killOrPauseClient()
		}
	}
}

// injectAfterStep schedules a random fault at n. The fault cannot happen at once, because n is
// still applying the step.
func (w *world) injectAfterStep(n *node, step txnStep) {
	w.counts.Aimed++
	proc := n.process
	schedule := func(d time.Duration, inject func()) {
		w.after(d, func() {
			if n.process == proc {
				w.note("aimed", n.num, uint64(step), 0, step.String)
				inject()
			}
		})
	}
	crash := func() {
		n.crash()
		n.scheduleRestart()
	}
	switch w.rng.IntN(5) {
	case 0:
		// No other node learns that the step was applied.
		n.silent = true
		schedule(0, crash)
	case 1:
		schedule(w.upTo(3*w.profile.delay), crash)
	case 2:
		schedule(w.upTo(w.profile.delay), func() { n.pause(w.between(50*time.Millisecond, 1500*time.Millisecond)) })
	case 3:
		schedule(w.upTo(w.profile.delay), func() { w.isolate(n, w.between(50*time.Millisecond, 1500*time.Millisecond)) })
	case 4:
		schedule(0, func() { w.transferLeadership(n) })
	}
}

// isolate cuts a node off from the other nodes, and perhaps the clients, for a while.
func (w *world) isolate(n *node, d time.Duration) {
	others := w.shuffledNodes()
	if w.chance(50) {
		for _, c := range w.clients {
			others = append(others, endpoint(c.num))
		}
	}
	w.network.split([]endpoint{endpoint(n.num)}, others, true /* bothWays */)
	w.after(d, func() { w.network.rejoin(endpoint(n.num), others) })
}

// killOrPauseClient kills or pauses a random client. It spares the first client, which the watcher
// uses.
func (w *world) killOrPauseClient() {
	c := w.clients[1+w.rng.IntN(len(w.clients)-1)]
	if w.chance(50) {
		w.after(0, c.vanish)
		return
	}
	d := w.between(50*time.Millisecond, 2*time.Second)
	w.note("client pauses", c.num, uint64(d), 0, d.String)
	c.pausedUntil = w.now + d
}
