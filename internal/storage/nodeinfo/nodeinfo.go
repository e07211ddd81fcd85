// Package nodeinfo has the types that a node stores in its logstore.Identity. They are stored as JSON, so the names of
// their fields must not change.
package nodeinfo

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Archive describes a continuous backup of the cluster. Nodes retain log entries for it.
type Archive struct {
	// Place names the location at which the archive is stored.
	Place string
	// Every is the interval at which the archive stores new changes.
	Every time.Duration
	// Stored is the time at which the archive was last up to date. Heard is the
	// time at which it last reported to this node. Both use the node's clock.
	Stored, Heard time.Time
}

// Recovery holds the arguments of raft.Raft.Recover.
type Recovery struct {
	Epoch uint64
	Floor raft.ReplicaID
}
