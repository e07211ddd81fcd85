package pipeline

import (
	"slices"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A command roams if it may use keys that it does not name, as some scripts do. The queues of its shards then order it
// only with the commands on the same shards. So it is not added until the earlier commands on other shards have ended,
// and later commands on other shards are not added until it has ended.
//
// Roaming commands of the same kind do not wait for each other. Otherwise a pipeline that calls one script for many keys
// would take a round trip for each call.

// roaming holds what MustWait needs to know of earlier commands. It refers to commands by their sequence numbers.
type roaming struct {
	// shard and otherShards are the shards of the latest command. All commands after lastElsewhere have the same.
	shard         shardmap.ShardID
	otherShards   []shardmap.ShardID
	lastElsewhere uint64
	// kind is Part.Roams of the latest command, such as a script's SHA1. All commands after lastOtherKind have the same.
	kind          string
	lastOtherKind uint64
	// last is the latest command that roams.
	last uint64
}

// MustWait reports whether the caller must let earlier commands end before it adds a part (a command's operations). For a
// transaction, the part needs only its shards and Roams.
func (p *Pipeline) MustWait(part *Part) bool {
	r, ended := &p.roaming, p.progress.allEnded
	if part.Roams == "" && r.last <= ended {
		return false
	}
	awaited := p.progress.last()
	// A held command is in no queue yet, so it could be overtaken even on its own shards.
	if r.hasShardsOf(part) && len(p.wakeups.held) == 0 {
		awaited = r.lastElsewhere
	}
	switch part.Roams {
	case "":
		awaited = min(awaited, r.last)
	case r.kind:
		awaited = min(awaited, r.lastOtherKind)
	}
	return awaited > ended
}

func (r *roaming) hasShardsOf(part *Part) bool {
	return part.Shard == r.shard && slices.Equal(part.OtherShards, r.otherShards)
}

// record records a part or a transaction that has the given number.
func (r *roaming) record(part *Part, number uint64) {
	if !r.hasShardsOf(part) {
		r.shard = part.Shard
		r.otherShards = part.OtherShards
		r.lastElsewhere = number - 1
	}
	if part.Roams != r.kind {
		r.kind = part.Roams
		r.lastOtherKind = number - 1
	}
	if part.Roams != "" {
		r.last = number
	}
}
