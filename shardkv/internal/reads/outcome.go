package reads

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// Outcome is the result of an attempt. Its Kind says what the caller has to do, and which other fields are set.
type Outcome struct {
	Kind Kind
	// Response is set with Answered. If it refuses a value that has lost a page, BrokenKey is the key of that value.
	Response  *flotillav1.Response
	BrokenKey []byte
	// LockFound is set with Locked. The caller adds the request, and passes it to the group's leader.Group.
	LockFound leader.LockFound
	// Needs is set with NeedsResources.
	Needs Needs
	// Err is set with Failed.
	Err error
	// shard is set with notServed, and peer is the other group of its last move.
	shard shardmap.ShardID
	peer  raft.GroupID
}

// Kind is how an attempt has ended.
type Kind byte

// The kinds of outcomes.
const (
	// noObstacle and notServed are results of Source.open, besides Locked and Failed. No attempt ends with them.
	noObstacle Kind = iota
	notServed
	// Answered means that there is a response, which may be a refusal.
	Answered
	// Locked means that the keys cannot be read yet, usually because a transaction has locked one.
	Locked
	// Expired means that a key has expired by the clock, but not yet by the group's time. The caller commits an entry that
	// advances that time, and tries again. Just hiding the key would let it reappear at a leader with a slower clock.
	Expired
	// NeedsResources means that the read is too costly for its Effort. The caller tries again as a long read.
	NeedsResources
	// NeedsGroups means that a program uses or lists keys of other groups. Only the leader can fetch those.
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

// Needs is the memory that the next attempt needs for its response and for its program.
type Needs struct{ ReplyBytes, ProgramBytes int }

// Load is what an attempt has read. The planner's figures on the load of shards, and the metrics of scans, come from it.
type Load struct {
	Shards []ShardLoad
	// IsMerged is true if a scan has returned one sorted page for several shards. Shards then has an element for each key,
	// because each takes a look-up. IsDeclined is true if a scan has asked for such a page and not got it.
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
