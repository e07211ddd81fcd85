package reads

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// Read is a request that is answered from a snapshot of the store (a view), without a log entry.
//
// A read never blocks, because it usually shares its goroutine and its view with the reads of other clients. If it meets a
// lock or lacks memory, the attempt ends with an Outcome that says so. The caller waits for what is missing, and makes
// another attempt with a new view. The attempts of one read must not overlap.
type Read interface {
	// Prepare must be called before the view of each attempt is taken. It records what the view is then sure to include.
	Prepare(*Replica, Effort)
	// Prefetch names the keys that the read is known to need, so that a slow disk can fetch them in parallel.
	Prefetch(*Replica, *statestore.Prefetcher)
	run(*Source) Outcome
}

// Effort is an estimate of a read's cost, and decides where the read runs. A read with the zero value runs on a shared
// goroutine. It must be quick, because the reads of other clients wait behind it.
type Effort struct {
	// NeedsGoroutine is true if the read is too slow for a shared goroutine.
	NeedsGoroutine bool
	// IsLong is true if the read gets its own goroutine and also queues for a processor, so that long reads cannot starve
	// short ones. In return it may read any number of pages of large values.
	IsLong bool
	// IsScan is true if it reads a range. The size of its result then says little about its cost.
	IsScan bool
	// IsWideScan is true if it may look at many shards or keys. A long read that belongs to no client connection queues
	// for a processor only if this is set.
	IsWideScan bool
}

// New returns the read of a request, and the effort of its first attempt. The read shares no memory with q, which the
// sender may reuse while the read waits.
func New(r *Replica, q *flotillav1.Request, decoded *requests.Request) (Read, Effort) {
	switch decoded.Form {
	case requests.FrameOfOps:
		return &frameRead{commands: decoded.Frame.Commands}, Effort{}
	case requests.FrameOfPrograms:
		return &frameRead{commands: decoded.Frame.Commands, hasPrograms: true, programs: decoded.Program}, effortOf(decoded.Program)
	case requests.SingleProgram:
		return &program{Program: decoded.Program, sharding: r.Sharding(), knownKeys: slices.Clip(decoded.Program.Keys)}, effortOf(decoded.Program)
	case requests.StepOfTxn:
		return &ops{layout: byShard, parts: decoded.Txn.CloneReads()}, Effort{}
	case requests.SpreadOps:
		return &ops{layout: spreadOut, parts: decoded.Spread.Reads(decoded.Read.Clone().Ops), spread: decoded.Spread}, Effort{}
	case requests.ScanOfShards:
		return newScan(r, decoded)
	}
	return newOpsOfShard(decoded, requests.PredecessorFilterOf(q))
}

// Attempt holds the parameters of one attempt at a read.
type Attempt struct {
	Effort
	// Index is the read index. The view includes at least the entries up to it, which makes the read linearizable.
	Index raft.Index
	// StalenessMs is how old a write may be that the read misses. It is 0 unless the caller accepts stale data.
	StalenessMs int64
	// ChecksClock is true if the read must not return a key that has expired by the clock. Keys expire by the group's time,
	// which advances only with log entries and so lags behind the clock. The attempt then ends with Expired.
	ChecksClock bool
	// IsChecked is true for a checked read, and Since is then its position, or 0; see snapshot.go.
	IsChecked bool
	Since     raft.Index
	// MayRead reports whether the caller has the right to see a key. If it is nil, the caller may see all keys.
	MayRead func(key []byte) bool
	// ReplyMemory limits the size of the results.
	ReplyMemory machine.MemoryLimiter
	// ProgramMemory limits the data that Redis commands and scripts load. The caller releases it after the attempt.
	ProgramMemory *admit.Claim
}
