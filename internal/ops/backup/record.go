package backup

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// recordVersion is the version of records that this release writes, and the newest that it reads.
const recordVersion = 1

// Record describes a backup. It is what makes the streams in a repository a backup.
type Record struct {
	Name string `json:"-"` // in the repository

	Version   int       `json:"version"`
	Release   string    `json:"release"` // of the program that made it
	ClusterID string    `json:"cluster_id"`
	Cut       int64     `json:"cut"`             // the moment of the groups, unix ms. What is later does not belong to the backup
	Clock     int64     `json:"clock,omitempty"` // what the clocks of the nodes showed at the cut, unix ms; 0: not known
	Leap      int64     `json:"leap,omitempty"`  // how far they were put ahead since the record before, in ms; below 0: put back
	Steps     []Step    `json:"steps,omitempty"` // of earlier records that are joined in this one, as far as they tell how the clocks were changed
	Began     time.Time `json:"began"`
	Ended     time.Time `json:"ended"`
	Archived  bool      `json:"archived,omitempty"` // made by an archive
	Frozen    bool      `json:"frozen,omitempty"`   // all groups were frozen before the cut, so it has all writes
	Shards    int       `json:"shards"`
	Groups    []Group   `json:"groups"`
	Bytes     int64     `json:"bytes"`  // of all streams
	Stored    int64     `json:"stored"` // that this backup has added to the repository

	// Freeze is the name of the freeze, if any group was frozen; see protocol.Frozen.
	Freeze string `json:"freeze,omitempty"`
	// Exported is true if the location showed that an export had finished during that freeze.
	Exported bool `json:"exported,omitempty"`
	// CannotFreeze is true if the archive's user lacks the rights to freeze the cluster after a take-over.
	CannotFreeze bool `json:"cannot_freeze,omitempty"`
	// LacksShards is true if the record has the states of all groups, but shards were lost at the time.
	LacksShards bool `json:"lacks_shards,omitempty"`
}

// isClosed reports whether some groups were frozen, or were being thawed.
func (r *Record) isClosed() bool { return r.Frozen || r.Freeze != "" }

// HasState reports whether the record has the state of a group, besides logs.
func (r *Record) HasState() bool {
	return slices.ContainsFunc(r.Groups, func(g Group) bool { return g.State.Bytes > 0 })
}

// IsWhole reports whether the record alone is a backup. Others continue earlier ones, or lack shards.
func (r *Record) IsWhole() bool {
	return !r.LacksShards && !slices.ContainsFunc(r.Groups, func(g Group) bool { return g.State.Bytes == 0 })
}

// Group is the copy of a group: a state, and the log after it.
type Group struct {
	ID         uint64            `json:"id"`
	Index      uint64            `json:"index"` // of the last entry that the state contains
	Term       uint64            `json:"term"`
	Membership []byte            `json:"membership"`
	State      repository.Stream `json:"state"` // see package statestore

	// The log between After and Last, both are indexes: flotillav1.LogEntry messages, each behind its length (uvarint). If After is 0,
	// that is all since the group was founded, and no state is needed.
	After    uint64              `json:"after"`
	Last     uint64              `json:"last"`
	LastTerm uint64              `json:"last_term"` // of the last entry; 0: not known
	Log      []repository.Stream `json:"log,omitempty"`
	Ended    bool                `json:"ended,omitempty"` // the group was removed. It had no shards any more
	Over     bool                `json:"over,omitempty"`  // that was before the cut was chosen
}
