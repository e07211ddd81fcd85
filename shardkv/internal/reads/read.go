package reads

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// Read is a request that is answered from the store. It may need several attempts, which must not overlap.
type Read interface {
	// Prepare must be called before the view of each attempt is taken.
	Prepare(*Replica, Effort)
	// Prefetch names the keys that the read is known to need.
	Prefetch(*Replica, *statestore.Prefetcher)
	run(*Source) Outcome
}

// Effort says where a read runs. With the zero value it runs among the reads of other clients, and must be quick.
type Effort struct {
	// IsSlow is true if the read needs a goroutine of its own.
	IsSlow bool
	// IsLong is true if it needs that, and a turn on a processor. It may then read any number of pages.
	IsLong bool
	// IsScan is true if it reads a range, so that its size says little about its cost.
	IsScan bool
	// IsWideScan is true if it may look at many shards or keys. If it is long, it takes turns even without an owner.
	IsWideScan bool
}

// New returns the read of a request, and the effort of its first attempt. The read shares no memory with q.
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

// Attempt has the conditions under which a read runs once.
type Attempt struct {
	Effort
	// Index is the read index. The view has at least the entries up to it.
	Index raft.Index
	// StalenessMs is the age up to which the read may miss writes.
	StalenessMs int64
	// ChecksClock is true if the read must not see a key that has expired by the clock, but not yet by the group's time.
	ChecksClock bool
	// MayRead reports whether the caller will get a key that the read finds. If it is nil, the caller gets all keys.
	MayRead func(key []byte) bool
	// ReplyMemory limits the results.
	ReplyMemory machine.MemoryLimiter
	// ProgramMemory limits the data of a program. The caller releases it after the attempt.
	ProgramMemory *admit.Claim
}

// Kind is how an attempt has ended.
type Kind byte

// The kinds of outcomes.
const (
	// unhindered and notServed are results of Source.open, besides Locked and Failed. No attempt ends with them.
	unhindered Kind = iota
	notServed
	// Answered means that there is a response, which may be a refusal.
	Answered
	// Locked means that the keys cannot be read yet, usually because a transaction has locked one.
	Locked
	// Expired means that a key has expired by the clock, so that the group's time must be committed first.
	Expired
	// NeedsResources means that the read needs a processor, and perhaps memory.
	NeedsResources
	// NeedsGroups means that a program uses or lists keys of other groups.
	NeedsGroups
	// Failed means that the store has failed.
	Failed
)

// String returns the name of an exported constant.
func (k Kind) String() string {
	return [...]string{
		Answered: "Answered", Locked: "Locked", Expired: "Expired", NeedsResources: "NeedsResources",
		NeedsGroups: "NeedsGroups", Failed: "Failed",
	}[k]
}

// Outcome is the result of an attempt.
type Outcome struct {
	Kind Kind
	// Response is set with Answered. If it refuses a value that lacks a page, BrokenKey is the key of that value.
	Response  *flotillav1.Response
	BrokenKey []byte
	// Found is set with Locked, except for its field Request.
	Found leader.LockFound
	// Needs is set with NeedsResources.
	Needs Needs
	// Err is set with Failed.
	Err error
	// shard is set with notServed, and peer is the other group of its last move.
	shard shardmap.ShardID
	peer  raft.GroupID
}

// Needs is the memory that a read has lacked for its response and for its program.
type Needs struct{ ReplyBytes, ProgramBytes int }

// Load is what an attempt has read.
type Load struct {
	Shards []ShardLoad
	// IsMerged is true for a merged page. Shards then has an element for each key, because each takes a look-up.
	// IsDeclined is true if a scan has asked for such a page in vain.
	IsMerged, IsDeclined bool
	// Seeks counts the shards that a scan of several shards has read one by one.
	Seeks int
}

// ShardLoad is the size of some results from one shard.
type ShardLoad struct {
	Shard shardmap.ShardID
	Bytes int
}

func (l *Load) add(shard shardmap.ShardID, bytes int) {
	l.Shards = append(l.Shards, ShardLoad{shard, bytes})
}

func respond(r *flotillav1.Response) Outcome { return Outcome{Kind: Answered, Response: r} }
func answered(a *machine.Answer) Outcome     { return respond(requests.EncodeAnswer(a, 0)) }
func failed(err error) Outcome               { return Outcome{Kind: Failed, Err: err} }
