package moves

import (
	"bytes"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// comparisonID identifies one comparison of a moving shard among the replicas of a group. Results are valid only for
// the comparison that produced them.
type comparisonID struct {
	move  machine.MigrationID
	state machine.ShardState
	// round numbers the comparisons of a move. It rises whenever the target has found a difference.
	round uint64
}

// Agreement records how much of a replica's data for a moving shard (its copy) is known to equal that of a majority of its
// group. The source's leader needs that before it sends the data, so that a move cannot spread corruption. A vote on the
// replicas' digests confirms the whole copy. If that cannot decide, the stored records are compared range by range.
type Agreement struct {
	id comparisonID

	// mu guards the fields below.
	mu          sync.Mutex
	unconfirmed []statestore.KeyRange
	// votedScan is the scan whose digest a vote has confirmed, or nil. A later scan may have read other records.
	votedScan *machine.DigestScan
	// votedIndex is the entry of the last vote.
	votedIndex raft.Index
	// needsComparison is true once a vote has shown that digests cannot decide.
	needsComparison bool
}

// NoteVote records the result of a vote at an index, on the digest that rests on the given scan.
func (a *Agreement) NoteVote(index raft.Index, scan *machine.DigestScan, result VoteResult) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.votedIndex = index
	switch result {
	case VoteConfirms:
		a.votedScan = scan
	case VoteNeedsComparison:
		a.needsComparison = true
	}
}

// NeedsMark reports whether the next vote on an exporting shard needs a new entry. An entry serves only once, because a
// replica that has restarted since cannot vote on it.
func (a *Agreement) NeedsMark(export *machine.Export) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return export.MarkIndex <= a.votedIndex
}

// IsConfirmedByVote reports whether a vote has confirmed the export's digest.
func (a *Agreement) IsConfirmedByVote(export *machine.Export) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.votedScan != nil && a.votedScan == export.Scan()
}

// FollowsDifference reports whether the target has found a difference. Then either no group serves the shard, or clients may
// be reading a wrong record.
func (a *Agreement) FollowsDifference() bool { return a.id.round > 0 }

// NeedsComparison reports whether only the stored records can confirm the copy. That is so after the target or a vote has
// found a difference, because a running digest does not show what has happened to a record since it was read.
func (a *Agreement) NeedsComparison() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.FollowsDifference() || a.needsComparison
}

// NextRange returns the next range to compare. It returns false if the whole copy is confirmed.
func (a *Agreement) NextRange() (statestore.KeyRange, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.unconfirmed) == 0 {
		return statestore.KeyRange{}, false
	}
	return a.unconfirmed[0], true
}

// Confirm records that a majority agrees on a range that NextRange has returned, up to endKey. A nil endKey stands for
// the whole range. A call for a range that is no longer the next one confirms nothing.
func (a *Agreement) Confirm(keyRange statestore.KeyRange, endKey []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case len(a.unconfirmed) == 0 || !bytes.Equal(a.unconfirmed[0].Lo, keyRange.Lo):
	case endKey == nil:
		a.unconfirmed = a.unconfirmed[1:]
	default:
		a.unconfirmed[0].Lo = slices.Clone(endKey)
	}
}

// Agreements has the latest Agreement for each moving shard of one replica. It is safe for concurrent use.
type Agreements struct {
	// mu guards byShard.
	mu      sync.Mutex
	byShard map[shardmap.ShardID]*Agreement
}

// GetOrCreate returns the agreement on the copy that the given record describes. isNew is true if this call has created it.
func (s *Agreements) GetOrCreate(shard shardmap.ShardID, record *machine.ShardRecord, round uint64) (a *Agreement, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := comparisonID{move: record.Migration, state: record.State, round: round}
	previous := s.byShard[shard]
	if previous != nil && previous.id == id {
		return previous, false
	}
	if s.byShard == nil {
		s.byShard = make(map[shardmap.ShardID]*Agreement)
	}
	a = &Agreement{id: id, unconfirmed: machine.MovedRanges(shard, record)}
	s.byShard[shard] = a
	return a, true
}

// Forget forgets the agreement on a shard.
func (s *Agreements) Forget(shard shardmap.ShardID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byShard, shard)
}

// Reset forgets all agreements. It must be called when the replica's state was replaced.
func (s *Agreements) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byShard = nil
}
