package backup

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recordVersion is the newest version of records that this release reads. Version 2 has the field Hash.
const recordVersion = 2

// recordVersionFor returns the oldest version that can describe a cluster, so that earlier releases read as many records as
// they can, and refuse the others.
func recordVersionFor(hash shardmap.Hash) int {
	if hash == shardmap.XXHash {
		return 1
	}
	return recordVersion
}

// Record describes a backup or one increment of an archive, and refers to its streams in the repository.
type Record struct {
	// Name is the record's name in the repository.
	Name string `json:"-"`

	Version int `json:"version"`
	// Release is the release of the program that made the record.
	Release   string `json:"release"`
	ClusterID string `json:"cluster_id"`
	// Cut is the moment that the record represents, in Unix milliseconds. Later writes are not part of it.
	Cut int64 `json:"cut"`
	// Clock is the nodes' wall-clock time at the cut, in Unix milliseconds, or 0 if it is unknown.
	Clock int64 `json:"clock,omitempty"`
	// Leap is how many milliseconds the clocks have jumped since the previous record. A backward jump is negative.
	Leap int64 `json:"leap,omitempty"`
	// ClockSamples preserves the clock changes of the earlier records that were joined into this one.
	ClockSamples []ClockSample `json:"steps,omitempty"`
	Began        time.Time     `json:"began"`
	Ended        time.Time     `json:"ended"`
	// Archived is true if an archive made the record.
	Archived bool `json:"archived,omitempty"`
	// Frozen is true if all groups were frozen before the cut, so that no write is missing.
	Frozen bool          `json:"frozen,omitempty"`
	Shards int           `json:"shards"`
	Hash   shardmap.Hash `json:"hash,omitempty"`
	Groups []Group       `json:"groups"`
	// Bytes is the total size of the streams.
	Bytes int64 `json:"bytes"`
	// Stored is the number of bytes that this record has added to the repository.
	Stored int64 `json:"stored"`

	// Freeze is the name of the freeze, if any group was frozen; the name says why (see protocol.Frozen).
	Freeze string `json:"freeze,omitempty"`
	// Exported is true if the location showed that an export had finished during that freeze.
	Exported bool `json:"exported,omitempty"`
	// CannotFreeze is true if the archive's user lacks the rights to freeze the cluster after a take-over.
	CannotFreeze bool `json:"cannot_freeze,omitempty"`
	// LacksShards is true if the record has the states of all groups, but shards were lost at the time.
	LacksShards bool `json:"lacks_shards,omitempty"`
	// Users is nil in the records of releases up to 0.7.0, which ignore it.
	Users *RecordedUsers `json:"users,omitempty"`
	// KeyspaceEvents is the setting notify-keyspace-events, or "" if the cluster stores none.
	KeyspaceEvents string `json:"keyspace_events,omitempty"`

	// repositoryID identifies the repository that has got the record's streams, or is "". It is not saved.
	repositoryID string
}

// Sharding returns how the cluster assigned keys to shards.
func (r *Record) Sharding() shardmap.Sharding {
	return shardmap.Sharding{Shards: r.Shards, Hash: r.Hash}
}

// isClosed reports whether some groups were frozen, or were being thawed.
func (r *Record) isClosed() bool { return r.Frozen || r.Freeze != "" }

// HasState reports whether the record has the state of a group, besides logs.
func (r *Record) HasState() bool {
	return slices.ContainsFunc(r.Groups, func(g Group) bool { return g.State.Bytes > 0 })
}

// IsWhole reports whether the record alone is a backup. Other records continue earlier ones, or lack shards.
func (r *Record) IsWhole() bool {
	return !r.LacksShards && !slices.ContainsFunc(r.Groups, func(g Group) bool { return g.State.Bytes == 0 })
}

// Group is the copy of a group: a state, and the log after it.
type Group struct {
	ID uint64 `json:"id"`
	// Index and Term identify the last log entry that State contains.
	Index      uint64 `json:"index"`
	Term       uint64 `json:"term"`
	Membership []byte `json:"membership"`
	// State is a snapshot in the format of package statestore.
	State repository.Stream `json:"state"`

	// Log holds the entries with indexes in (After, Last], as flotillav1.LogEntry messages with a uvarint length
	// prefix. If After is 0, the log starts at the group's creation, and no state is needed.
	After uint64 `json:"after"`
	Last  uint64 `json:"last"`
	// LastTerm is the term of the entry at Last, or 0 if it is unknown.
	LastTerm uint64              `json:"last_term"`
	Log      []repository.Stream `json:"log,omitempty"`
	// Ended is true if the group has given up all its shards and was removed, so that Last is the end of its log.
	Ended bool `json:"ended,omitempty"`
	// Over is true if the group was removed before the cut was chosen. Ended also covers a removal just after that.
	Over bool `json:"over,omitempty"`

	// HasBrokenValues is true if a large value in State lacks a page.
	HasBrokenValues bool `json:"has_broken_values,omitempty"`
	// brokenKeys has the stored names of the values in State that lack a page. It is not saved.
	brokenKeys [][]byte
}

// BrokenKeys returns the stored names of the large values that lack a page. It works only for a record that this
// process has made; see RebuiltCluster.BrokenKeys for others.
func (r *Record) BrokenKeys() (names [][]byte) {
	for _, g := range r.Groups {
		names = append(names, g.brokenKeys...)
	}
	return names
}

func (r *Record) hasBrokenValues() bool {
	return slices.ContainsFunc(r.Groups, func(g Group) bool { return g.HasBrokenValues })
}
