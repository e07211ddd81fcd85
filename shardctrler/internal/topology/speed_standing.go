package topology

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// RoundTrip sums up the pings between two nodes. Package roundtrips defines the figures.
type RoundTrip struct{ Base, Peak, Usual time.Duration }

// Reach is a node's time to reach a majority of a group: the round trip to the peer that completes the majority.
type Reach struct {
	RoundTrip
	Node, Peer raft.NodeID
}

// Standing is how a node compares with the other voters of its groups.
type Standing struct {
	// Own is the node's best reach in any group. It is zero if none is known.
	Own Reach
	// Rivals has the fastest other voter of each group that allows a comparison.
	Rivals []Reach
}
