package rafttest

import (
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/detour"
)

// network decides whether a message is lost, delayed or repeated. Blocked
// directions let nothing through.
type network struct {
	rng *rand.Rand
	// dropRate, repeatRate and lateRate are the probabilities, in thousandths, that a message is lost, duplicated, or
	// delayed by up to lateDelayMax extra milliseconds.
	dropRate     int
	repeatRate   int
	lateRate     int
	lateDelayMax int64
	// delayMax is the longest ordinary delay of a message, in milliseconds.
	delayMax int64
	blocked  map[direction]bool
	mergers  map[direction]*detour.Merger
}

type direction struct{ from, to raft.ReplicaID }

// deliveryDelays returns the delay of each copy of a message that arrives. It returns nil if the message is lost.
func (n *network) deliveryDelays(from, to raft.ReplicaID) []int64 {
	if n.blocked[direction{from, to}] || n.rng.IntN(1000) < n.dropRate {
		return nil
	}
	copies := 1
	if n.rng.IntN(1000) < n.repeatRate {
		copies = 2
	}
	delays := make([]int64, copies)
	for i := range delays {
		delays[i] = 1 + n.rng.Int64N(n.delayMax)
		if n.rng.IntN(1000) < n.lateRate {
			delays[i] += n.rng.Int64N(n.lateDelayMax)
		}
	}
	return delays
}

// heal unblocks all directions.
func (n *network) heal() { n.blocked = map[direction]bool{} }

// stopFaults ends all network faults.
func (n *network) stopFaults() {
	n.heal()
	n.dropRate, n.repeatRate, n.lateRate = 0, 0, 0
}

// split blocks all messages between the sides a and b. If oneWay is true, it
// blocks only those from a to b.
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
