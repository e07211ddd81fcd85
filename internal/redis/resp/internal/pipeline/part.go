package pipeline

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// OpBytes is the approximate size of an operation without its key and value.
const OpBytes = 24

// Part holds operations of a Redis command that take effect together. It is the unit that a connection adds to its Pipeline,
// which batches parts into requests to the cluster. Only a transaction has several parts.
type Part struct {
	// Shard is the lowest shard of the part's keys.
	Shard shardmap.ShardID
	// OtherShards lists the remaining shards, if the keys span several.
	OtherShards []shardmap.ShardID
	// FrameGroup is the group that serves Shard, or 0 if the part must not join a frame (a batch of encoded commands).
	FrameGroup raft.GroupID

	// Op is the first operation.
	Op *flotillav1.Op
	// MoreOps holds the operations after Op. It is usually empty.
	MoreOps []*flotillav1.Op
	// Compares are conditions that must all hold for the part to take effect.
	Compares []*flotillav1.Compare

	IsWrite bool
	// IsRun is true if the operation is a Run, which is a command that the leader executes.
	IsRun bool
	// IsTrial is true for a script that may write, but is first sent as a read. IsWrite is set too.
	IsTrial bool
	// IsOrdered is true if the part keeps its order with all other commands, and not only with those on its shards.
	IsOrdered bool
	// StaysApart is true if the part must not travel with parts of another kind.
	StaysApart bool
	// MayPublish is true for a write that may send messages. Those must not overtake earlier ones.
	MayPublish bool

	// Bytes is the approximate size of the part, excluding SourceBytes.
	Bytes int
	// SourceBytes is the size of the script's source, if the part runs a script.
	SourceBytes int
	// ValueBytes is the memory that the caller has set aside for each value in the response, or 0 if it has no values.
	ValueBytes int

	Target Target
}

// Target tells the caller where the results of a part belong. The pipeline returns it in an EndedPart.
type Target struct {
	// Slot identifies the command. All parts of a command have the same Slot, which must be comparable.
	Slot any
	// Reply is the reply that the results fill in.
	Reply *reply.Reply
	// Index belongs to the caller, as does Shape.
	Index int32
	Shape Shape
}

// Shape says how results become a reply. The caller defines its values.
type Shape uint8

// Ops returns the number of operations in the part.
func (p *Part) Ops() int { return 1 + len(p.MoreOps) }

// FitsFrame reports whether the part may be a command of a frame.
func (p *Part) FitsFrame() bool {
	var buf [frame.OpsMax]*flotillav1.Op
	return len(p.OtherShards) == 0 && p.Compares == nil && p.Ops() <= len(buf) &&
		wire.FitsFrame(p.appendOps(buf[:0])...)
}

func (p *Part) appendOps(ops []*flotillav1.Op) []*flotillav1.Op {
	return append(append(ops, p.Op), p.MoreOps...)
}

// Arrival says when commands have arrived.
type Arrival struct {
	// ReadAt is when they were read from the socket. Their timeouts count from ReceivedAt, which is later if they have waited
	// behind a blocking command.
	ReadAt, ReceivedAt time.Time
	// ProcessingBeganAt is when the connection began to process the commands, if they had been read ahead.
	ProcessingBeganAt time.Time
}

// Start returns the time from which the latency of the commands is measured.
func (a *Arrival) Start() time.Time {
	if a.ProcessingBeganAt.After(a.ReceivedAt) {
		return a.ProcessingBeganAt
	}
	return a.ReceivedAt
}

// OnlyKey returns the stored key of an operation, or nil if it has no key or several.
func OnlyKey(op *flotillav1.Op) []byte {
	run := op.GetRun()
	if run == nil {
		key, _ := wire.OpKey(op)
		return key
	}
	if len(run.Keys) != 1 || len(run.Others) > 0 {
		return nil
	}
	return keyname.InDatabase(int(run.Database), run.Args[run.Keys[0]])
}

// Keys returns the stored keys of an operation.
func Keys(op *flotillav1.Op) [][]byte {
	run := op.GetRun()
	if run == nil {
		key, _ := wire.OpKey(op)
		return [][]byte{key}
	}
	return slices.AppendSeq(make([][]byte, 0, len(run.Keys)), keyname.CommandKeys(run))
}

// DistinctShards returns the shards in ascending order, each once. It changes the slice.
func DistinctShards(shards []shardmap.ShardID) []shardmap.ShardID {
	slices.Sort(shards)
	return slices.Compact(shards)
}
