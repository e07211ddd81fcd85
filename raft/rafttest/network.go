package rafttest

import (
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/raft"
)

// network decides whether a message is lost, delayed or repeated. Blocked
// directions let nothing through.
type network struct {
	rng *rand.Rand
	// drop, repeat and late are the probabilities, in thousandths, that a message is lost, duplicated, or delayed by up
	// to lateMost extra milliseconds.
	drop      int
	repeat    int
	late      int
	lateMost  int64
	delayMost int64
	blocked   map[direction]bool
}

type direction struct{ from, to raft.ReplicaID }

// deliveryDelays returns the delay of each copy of a message that arrives. It returns nil if the message is lost.
func (n *network) deliveryDelays(from, to raft.ReplicaID) []int64 {
	if n.blocked[direction{from, to}] || n.rng.IntN(1000) < n.drop {
		return nil
	}
	copies := 1
	if n.rng.IntN(1000) < n.repeat {
		copies = 2
	}
	delays := make([]int64, copies)
	for i := range delays {
		delays[i] = 1 + n.rng.Int64N(n.delayMost)
		if n.rng.IntN(1000) < n.late {
			delays[i] += n.rng.Int64N(n.lateMost)
		}
	}
	return delays
}

// heal unblocks all directions.
func (n *network) heal() { n.blocked = map[direction]bool{} }

// stopFaults ends all network faults.
func (n *network) stopFaults() {
	n.heal()
	n.drop, n.repeat, n.late = 0, 0, 0
}

// split blocks all messages between the two sides, or only those from a to b.
func (n *network) split(a, b []raft.ReplicaID, oneWay bool) {
	for _, x := range a {
		for _, y := range b {
			n.blocked[direction{x, y}] = true
			if !oneWay {
				n.blocked[direction{y, x}] = true
			}
		}
	}
}
