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

// SetSpeeds records in an observation how the nodes compare, and which of them seem slow.
func SetSpeeds(o *Observed, standings map[raft.NodeID]*Standing, seemSlow []raft.NodeID) {
	o.standings, o.seemSlow = standings, seemSlow
}

// StandingsOf returns how the nodes compare. No plan may use it, because decisions do not store it.
func StandingsOf(o Observed) map[raft.NodeID]*Standing { return o.standings }

// SeemSlow returns the nodes whose present round trips are slow.
func SeemSlow(o Observed) []raft.NodeID { return o.seemSlow }
