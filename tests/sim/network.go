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
	// isCalm is true after the faults have ended. Messages are then fast, and none is lost or repeated.
	isCalm bool
	// lastArrival holds the arrival time of the last message in each direction, to
	// keep streams in order.
	lastArrival map[direction]time.Duration
	// extraDelay is added to the delay of each message, if a test has set it.
	extraDelay func(direction) time.Duration
}

func newNetwork(w *world) network {
	return network{w: w, blocked: make(map[direction]bool), lastArrival: make(map[direction]time.Duration)}
}

// delay returns the usual delay of a message before the network is calm.
func (n *network) delay(d direction) time.Duration {
	delay := n.w.upTo(n.w.profile.delay)
	if n.extraDelay != nil {
		delay += n.extraDelay(d)
	}
	return delay
}

// datagramDelays returns a delay for each copy of a datagram that arrives. An
// empty result means that the datagram is lost.
func (n *network) datagramDelays(from, to endpoint) (delays []time.Duration) {
	w, p := n.w, &n.w.profile
	if n.blocked[direction{from, to}] {
		return nil
	}
	if n.isCalm {
		return []time.Duration{w.upTo(2 * time.Millisecond)}
	}
	if w.rng.IntN(1000) < p.dropRate {
		return nil
	}
	copies := 1
	if w.rng.IntN(1000) < p.repeatRate {
		copies = 2
	}
	for range copies {
		d := n.delay(direction{from, to})
		if w.rng.IntN(1000) < p.lateRate {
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
	if !n.isCalm {
		d = n.delay(key)
	}
	arrival := max(w.now+d, n.lastArrival[key])
	n.lastArrival[key] = arrival
	return arrival - w.now, true
}

// cut blocks one direction, or both.
func (n *network) cut(from, to endpoint, bothWays bool) {
	if from == to {
		return
	}
	n.blocked[direction{from, to}] = true
	if bothWays {
		n.blocked[direction{to, from}] = true
	}
}

func (n *network) heal() { clear(n.blocked) }

// split cuts the connections between the two sides.
func (n *network) split(a, b []endpoint, bothWays bool) {
	for _, x := range a {
		for _, y := range b {
			n.cut(x, y, bothWays)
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
// majority. A ring of three nodes would cut nothing, so three nodes form a chain instead.
func (n *network) ring(nodes []endpoint, neighbourDistance int) {
	if len(nodes) == 3 {
		n.chain(nodes)
		return
	}
	for i, x := range nodes {
		for j, y := range nodes {
			distance := min((i-j+len(nodes))%len(nodes), (j-i+len(nodes))%len(nodes))
			if distance > neighbourDistance {
				n.cut(x, y, true /* bothWays */)
			}
		}
	}
}

// chain connects each node only to the one before and after it.
func (n *network) chain(nodes []endpoint) {
	for i, x := range nodes {
		for j, y := range nodes {
			if i-j > 1 || j-i > 1 {
				n.cut(x, y, true /* bothWays */)
			}
		}
	}
}

// shuffledNodes returns the nodes in random order.
func (w *world) shuffledNodes() []endpoint {
	var nodes []endpoint
	for _, n := range w.nodes {
		if !n.wiped {
			nodes = append(nodes, endpoint(n.num))
		}
	}
	w.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// swizzle disconnects some nodes one after the other, and reconnects them in
// another order.
func (w *world) swizzle() {
	nodes := w.shuffledNodes()
	victims := nodes[:1+w.rng.IntN(len(nodes))]
	delay := time.Duration(0)
	for _, x := range victims {
		w.after(delay, func() {
			if w.phase == phaseFaulty {
				w.note("clog", int(x), 0, 0, nil)
				w.network.split([]endpoint{x}, nodes, true /* bothWays */)
			}
		})
		delay += w.upTo(300 * time.Millisecond)
	}
	rejoinOrder := slices.Clone(victims)
	w.rng.Shuffle(len(rejoinOrder), func(i, j int) { rejoinOrder[i], rejoinOrder[j] = rejoinOrder[j], rejoinOrder[i] })
	for _, x := range rejoinOrder {
		delay += w.upTo(300 * time.Millisecond)
		w.after(delay, func() {
			w.note("unclog", int(x), 0, 0, nil)
			w.network.rejoin(x, nodes)
		})
	}
}
