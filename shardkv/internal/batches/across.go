package batches

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A batch is a set of programs (Redis commands, MULTIs or scripts) that commit together. One that uses keys of other groups
// runs optimistically on the values that this node has: those cached from earlier batches, and those in its own replicas of
// these groups. It fetches the remaining keys. The transaction that commits the batch checks all keys that were read. If
// one has changed, the programs run again on freshly fetched keys. After such a conflict a program is contended: its next
// fetch leaves fences, which make other writers of the keys wait.

// CrossGroupState is the state of a batch that uses keys of other groups.
type CrossGroupState struct {
	// Fetched holds the fetched and the cached keys. It is nil if no program uses keys of other groups.
	Fetched map[string]keyspace.Stored
	// FetchCount counts the rounds of fetching.
	FetchCount int
	// NeedsSnapshot is true if all declared keys must be read from one consistent snapshot.
	NeedsSnapshot bool
	// IsRestarted is true if the batch was restarted by RestartOnSnapshot.
	IsRestarted bool
	// MixesSnapshots is true if the keys do not all come from the same snapshot.
	MixesSnapshots bool
	// MayGuess lets a program with ReadsSnapshot read the node's own copies of keys that are not fetched yet. If it does,
	// HasGuessed is set, and the run only shows which keys to fetch.
	MayGuess, HasGuessed bool
	// CaughtUpShards is used during an import. It has the shards whose local replica has caught up, so that they need no
	// fetch.
	CaughtUpShards map[shardmap.ShardID]bool
	// changes are the net changes of the batch's programs.
	changes []keyspace.Change
}

// CrossGroupTimeoutMs is the timeout of each read and each transaction that a batch sends to other groups.
const CrossGroupTimeoutMs = 2_000

// fetchesMax limits the rounds of fetching once some programs of the batch have finished, so that the other programs
// cannot delay their commit for long.
const fetchesMax = 4

// CrossesGroups reports whether a program of the batch uses keys of several groups.
func (b *Batch) CrossesGroups() bool {
	return slices.ContainsFunc(b.Programs, func(p *Program) bool { return p.CrossesGroups })
}

// expectsConflicts reports whether cached keys are likely to be stale: a program has had a conflict, or its client
// watches keys. The compares of an import are ignored, because an import sends them with every transaction.
func (b *Batch) expectsConflicts() bool {
	return slices.ContainsFunc(b.Programs, func(p *Program) bool {
		if p.ConflictCount > 0 || p.IsContended {
			return true
		}
		return len(p.Compares)+len(p.Ranges) > 0 && !b.IsImport
	})
}

// FencedBytesMax limits the keys and values of a batch that gets fences, because the groups store the results of its fetch.
const FencedBytesMax = 4 << 20

// NoteFailedCommit records that a key has changed before the given programs could commit.
func (b *Batch) NoteFailedCommit(programs []*Program) {
	bytes := 0
	for key, stored := range b.Fetched {
		bytes += changeOverheadBytes + len(key) + len(stored.Body)
	}
	for _, p := range programs {
		p.IsContended = bytes <= FencedBytesMax
	}
}

// noteLackingKeys records that a run of p has needed keys that its batch has not fetched. A read-only program then gets a
// new snapshot that has them. But a script may take the names of keys from other keys, and would never catch up if those
// kept changing. So it counts as contended if it lacks keys again, and one of its keys has changed in between.
func (b *Batch) noteLackingKeys(p *Program) {
	if b.Fetched == nil || b.IsImport || !p.HasSlowCommand || p.fetchesAsWriter() {
		return
	}
	versions := make(map[string]uint64)
	for _, key := range p.Keys {
		if stored, isFetched := b.Fetched[string(key)]; isFetched {
			earlier, isKnown := p.fetchedVersions[string(key)]
			p.IsContended = p.IsContended || (isKnown && earlier != stored.Version)
			versions[string(key)] = stored.Version
		}
	}
	p.fetchedVersions = versions
}

// fetchesAsWriter reports whether a program may get keys that are not of one snapshot, and fences if it is contended.
func (p *Program) fetchesAsWriter() bool { return p.MayChange() || (p.IsContended && p.HasSlowCommand) }

// NeedsFences reports whether the batch must keep other clients from writing the keys that it fetches.
func (b *Batch) NeedsFences() bool {
	return !b.IsImport && slices.ContainsFunc(b.Programs, func(p *Program) bool { return p.IsContended && p.fetchesAsWriter() })
}

// MayUseCache reports whether the batch may run on cached values. A batch that is read-only or expects conflicts reads a
// consistent snapshot instead. It then needs no transaction if it changes nothing.
func (b *Batch) MayUseCache() bool {
	return !b.NeedsSnapshot && !b.expectsConflicts() && slices.ContainsFunc(b.Programs, (*Program).MayChange)
}

// PrepareFetch prepares the batch for keys of other groups.
func (b *Batch) PrepareFetch() {
	if b.Fetched != nil {
		// After a second fetch the batch needs a transaction anyway, so it can use cached values for the additional
		// keys.
		b.MixesSnapshots = true
		b.NeedsSnapshot = b.NeedsSnapshot && b.expectsConflicts()
		return
	}
	b.NeedsSnapshot = !b.MayUseCache()
	b.Fetched = make(map[string]keyspace.Stored)
	b.MixesSnapshots = !b.NeedsSnapshot
}

// restartedKeysMax limits the keys that a read-only batch fetches a second time to avoid a transaction.
const restartedKeysMax = 1024

// ShouldRestartOnSnapshot reports whether a batch that has written nothing should run again on a consistent snapshot,
// instead of comparing its keys in a transaction.
func (b *Batch) ShouldRestartOnSnapshot() bool {
	switch {
	case b.IsRestarted:
		return false
	case !b.NeedsSnapshot:
		return true
	}
	// A script may have read keys of this group that the snapshot did not have.
	return b.MixesSnapshots && len(b.Fetched) <= restartedKeysMax && !slices.ContainsFunc(b.Programs, (*Program).MayChange)
}

// RestartOnSnapshot resets the batch, so that the given programs run again on a consistent snapshot.
func (b *Batch) RestartOnSnapshot(programs []*Program) {
	b.Programs = programs
	b.CrossGroupState = CrossGroupState{NeedsSnapshot: true, IsRestarted: true}
}

// NeedsFetch reports whether a key must be fetched before the batch runs. Keys that need no fetch are read from a local
// replica on demand.
func (b *Batch) NeedsFetch(key []byte, keys Keys) bool {
	if _, exists := b.Fetched[string(key)]; exists || !b.MixesSnapshots {
		return !exists
	}
	shard := keys.Shard(key)
	return !b.CaughtUpShards[shard] && !keys.Serves(shard)
}

// ShouldFetchAndRerun reports whether a batch with missing keys should fetch them and rerun the same programs. If not, the finished
// programs are committed without the others. The function lock tries to lock a key for the batch.
func (b *Batch) ShouldFetchAndRerun(r *Result, programs []*Program, keys Keys, lock func(key []byte) bool) bool {
	if !r.LacksKeys || b.Fetched == nil {
		return false
	}
	if len(r.DonePrograms) > 0 && b.FetchCount >= fetchesMax {
		return false
	}
	// Read-only programs need a consistent snapshot, which an additional fetch would break.
	if !slices.ContainsFunc(programs, (*Program).fetchesAsWriter) {
		return false
	}
	if len(programs) > 1 && slices.ContainsFunc(programs, func(p *Program) bool { return p.MustRunAlone }) {
		return false
	}
	lacksKeys := false
	for _, p := range programs {
		for _, key := range p.Keys {
			if !lock(key) {
				return false
			}
			lacksKeys = lacksKeys || b.NeedsFetch(key, keys)
		}
	}
	return lacksKeys
}
