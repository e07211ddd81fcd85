package sim

import (
	"slices"
	"time"
)

// endpoint is the number of a node, starting at 1, or the negative number of a
// client.
type endpoint int

type direction struct{ from, to endpoint }

// network decides what happens to messages.
type network struct {
	w       *world
	blocked map[direction]bool
	calm    bool
	// lastArrival holds the arrival time of the last message in each direction, to
	// keep streams in order.
	lastArrival map[direction]time.Duration
}

func newNetwork(w *world) network {
	return network{w: w, blocked: make(map[direction]bool), lastArrival: make(map[direction]time.Duration)}
}

// datagramDelays returns a delay for each copy of a datagram that arrives. An
// empty result means that the datagram is lost.
func (n *network) datagramDelays(from, to endpoint) (delays []time.Duration) {
	w, p := n.w, &n.w.profile
	if n.blocked[direction{from, to}] {
		return nil
	}
	if n.calm {
		return []time.Duration{w.upTo(2 * time.Millisecond)}
	}
	if w.rng.IntN(1000) < p.drop {
		return nil
	}
	copies := 1
	if w.rng.IntN(1000) < p.repeat {
		copies = 2
	}
	for range copies {
		d := w.upTo(p.delay)
		if w.rng.IntN(1000) < p.late {
			d += w.upTo(p.maxExtraDelay)
		}
		delays = append(delays, d)
	}
	return delays
}

// streamDelay returns the delay of the next message of an ordered stream, or false if
// the direction is blocked.
func (n *network) streamDelay(from, to endpoint) (time.Duration, bool) {
	w := n.w
	key := direction{from, to}
	if n.blocked[key] {
		return 0, false
	}
	d := w.upTo(2 * time.Millisecond)
	if !n.calm {
		d = w.upTo(w.profile.delay)
	}
	at := max(w.now+d, n.lastArrival[key])
	n.lastArrival[key] = at
	return at - w.now, true
}

// cut blocks one direction, or both.
func (n *network) cut(from, to endpoint, both bool) {
	if from == to {
		return
	}
	n.blocked[direction{from, to}] = true
	if both {
		n.blocked[direction{to, from}] = true
	}
}

func (n *network) heal() { clear(n.blocked) }

// split cuts the connections between the two sides.
func (n *network) split(a, b []endpoint, both bool) {
	for _, x := range a {
		for _, y := range b {
			n.cut(x, y, both)
		}
	}
}

// rejoin reconnects x with the other endpoints.
func (n *network) rejoin(x endpoint, others []endpoint) {
	for _, y := range others {
		delete(n.blocked, direction{x, y})
		delete(n.blocked, direction{y, x})
	}
}

// ring connects each node only to its neighbours, so that each sees a different
// majority. With three nodes, all are neighbours, so one pair is disconnected.
func (n *network) ring(all []endpoint, reach int) {
	if len(all) == 3 {
		n.chain(all)
		return
	}
	for i, x := range all {
		for j, y := range all {
			apart := min((i-j+len(all))%len(all), (j-i+len(all))%len(all))
			if apart > reach {
				n.cut(x, y, true)
			}
		}
	}
}

// chain connects each node only to the one before and after it.
func (n *network) chain(all []endpoint) {
	for i, x := range all {
		for j, y := range all {
			if i-j > 1 || j-i > 1 {
				n.cut(x, y, true)
			}
		}
	}
}

// shuffledNodes returns the nodes in random order.
func (w *world) shuffledNodes() []endpoint {
	var all []endpoint
	for _, n := range w.nodes {
		if !n.wiped {
			all = append(all, endpoint(n.num))
		}
	}
	w.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// swizzle disconnects some nodes one after the other, and reconnects them in
// another order.
func (w *world) swizzle() {
	all := w.shuffledNodes()
	some := all[:1+w.rng.IntN(len(all))]
	at := time.Duration(0)
	for _, x := range some {
		w.after(at, func() {
			if w.phase == phaseFaulty {
				w.note("clog", int(x), 0, 0, nil)
				w.network.split([]endpoint{x}, all, true)
			}
		})
		at += w.upTo(300 * time.Millisecond)
	}
	back := slices.Clone(some)
	w.rng.Shuffle(len(back), func(i, j int) { back[i], back[j] = back[j], back[i] })
	for _, x := range back {
		at += w.upTo(300 * time.Millisecond)
		w.after(at, func() {
			w.note("unclog", int(x), 0, 0, nil)
			w.network.rejoin(x, all)
		})
	}
}
