// Package nodeinfo has the types that only Flotilla's own nodes pass to the Raft library. Archive and Recovery are
// stored as JSON in a logstore.Identity, so the names of their fields must not change.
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

// KeptLog describes the log entries that an archive needs in order to continue.
type KeptLog struct {
	// After maps each group to the last index that the archive has stored. Of any other group it needs the whole log.
	After map[raft.GroupID]raft.Index
	// For is how long the entries are kept from now on.
	For time.Duration
}
