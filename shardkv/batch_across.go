package shardkv

import (
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A batch is a set of programs (Redis commands, MULTIs or scripts) that the leader has run in memory, and commits together.
// If it has used keys of several groups, it commits as a multi-shard transaction, which fails if a key that was read has
// changed. The node's client, an in-process client of the cluster, sends that transaction. This group decides its outcome.

// commitAcross commits a batch that has read keys of other groups.
func (b *batchRun) commitAcross(entry *machine.ProgramBatch, finished []*batches.Program) {
	hasWrites := slices.ContainsFunc(entry.Parts, func(p machine.TxnPart) bool { return len(p.Ops) > 0 })
	ranges := rangesOf(finished)
	needsTxn := hasWrites || len(ranges) > 0
	switch {
	case !needsTxn && b.ShouldRestartOnSnapshot():
		// The batch has only read, but from cached or separately fetched values. Run it again on values that are
		// all read as of one time. It may then need no locks.
		for _, p := range finished {
			p.AddKeysReadBy(entry)
		}
		b.RestartOnSnapshot(b.rewindPrograms(finished))
		b.start()
	case !needsTxn && !b.MixesSnapshots:
		// All keys were read at the same time, so nothing has to be compared. Only the programs' sequence numbers
		// are left to record.
		entry.Parts = nil
		b.commitLocally(entry, finished)
	default:
		b.CompareContents(entry)
		b.beginCommit(finished)
		q := toTxnRequest(&machine.ProgramBatch{Parts: slices.Concat(entry.Parts, ranges), Programs: entry.Programs})
		q.Ticket = b.fences.ticketFor(b.group.server, entry)
		b.group.server.options.Send(q, func(a *flotillav1.Response, err error) {
			b.cacheRemoteKeys(err == nil && a.GetCompared())
			ran := leader.BatchRan{Entry: entry, HasConflict: err == nil && !a.GetCompared()}
			if ran.HasConflict {
				b.NoteFailedCommit(finished)
			}
			if err != nil {
				ran.Err = responseError{clientErrorResponse(err)}
				ran.IsPermanent = isPermanent(err)
			}
			b.end(finished, ran)
		})
	}
}

// rangesOf returns the ranges that the commit of some programs has to compare. A program that has any runs alone.
func rangesOf(finished []*batches.Program) []machine.TxnPart {
	if len(finished) != 1 || finished[0].IsRefused() || !finished[0].Answer.Compared {
		return nil
	}
	return finished[0].Ranges
}

// cacheRemoteKeys updates the node's cache for the keys of other groups that the batch has used. After a failed commit
// it also keeps batches from reading this node's replicas of other groups for a while, because those may lag.
func (b *batchRun) cacheRemoteKeys(committed bool) {
	s := b.group.server
	now := s.now()
	if !committed {
		s.localReadsPausedUntil.Store(now.Add(localReadPause).UnixNano())
	}
	isRemote := func(key []byte) bool {
		shard := s.shardOf(key)
		return s.owner(shard) != b.group.id && !b.CaughtUpShards[shard]
	}
	s.remoteKeyCache.RecordBatch(&b.Batch, committed, isRemote, now.UnixMilli())
}

// codedError is implemented by the errors of the node's client.
type codedError interface {
	error
	Code() flotillav1.Code
	NoSpace() bool
	Quarantined() bool
}

// isPermanent reports whether a retry of the request would be refused too.
func isPermanent(err error) bool {
	var c codedError
	if kind := refusals.Of(err); kind == refusals.Changed || kind == refusals.ViewLost {
		return false // Another snapshot helps.
	}
	return errors.As(err, &c) && (c.Code() == flotillav1.Code_INVALID || c.NoSpace())
}

// clientErrorResponse converts an error of the node's client to a response for programs.
func clientErrorResponse(err error) *flotillav1.Response {
	var c codedError
	r := &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: err.Error()}
	switch {
	case !errors.As(err, &c):
	case isPermanent(err):
		r.Code = flotillav1.Code_INVALID
		r.NoSpace = c.NoSpace()
		if refusals.Of(err) == refusals.Damaged {
			r.Refusal = &flotillav1.RefusalDetail{Kind: refusals.Damaged, Quarantined: c.Quarantined()}
		}
	case c.Code() != flotillav1.Code_UNKNOWN && c.Code() != flotillav1.Code_INTERNAL:
		r.Code = flotillav1.Code_BUSY
	}
	return r
}

// opBytes is how many bytes an operation or a compare counts besides its key and value, when toTxnRequest derives a
// transaction's timeout from its size.
const opBytes = 64

// toTxnRequest converts a batch to a transaction for the node's client.
func toTxnRequest(entry *machine.ProgramBatch) *flotillav1.Request {
	q, bytes := new(flotillav1.Request), 0
	for _, part := range entry.Parts {
		for _, c := range part.Compares {
			if c.Span != nil {
				bounds := &flotillav1.Compare_Range{Shard: uint64(part.Shard), Start: c.Span.Start, End: c.Span.End, Prefix: c.Span.Prefix}
				q.Compares = append(q.Compares, &flotillav1.Compare{Target: flotillav1.Compare_COUNT, Range: bounds, Version: c.Version})
				continue
			}
			q.Compares = append(q.Compares, &flotillav1.Compare{Target: flotillav1.Compare_Target(c.Target), Key: c.Key, Version: c.Version, Value: c.Value})
			bytes += opBytes + len(c.Key)
		}
		for i := range part.Ops {
			op := wireOp(&part.Ops[i])
			op.ReplacesEtcd = part.Ops[i].ReplacesEtcd
			q.Ops = append(q.Ops, op)
			bytes += opBytes + len(part.Ops[i].Key) + len(part.Ops[i].Value)
		}
	}
	for _, p := range entry.Programs {
		q.Programs = append(q.Programs, &flotillav1.ProgramAnswer{
			Shard: uint64(p.Shard), Compared: p.Compared, Replies: p.Replies,
			Session: &flotillav1.Session{ClientId: p.Session.ID.Client, BirthMs: p.Session.ID.Birth, Seq: p.Session.Seq, Lowest: p.Session.Lowest},
		})
	}
	q.TimeoutMs = batches.CrossGroupTimeoutMs + uint32(limits.ExtraTime(bytes).Milliseconds())
	return q
}

func wireOp(o *machine.Op) *flotillav1.Op {
	switch o.Kind {
	case machine.OpDelete:
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: o.Key}}}
	case machine.OpSplice:
		return &flotillav1.Op{Op: &flotillav1.Op_Splice{Splice: &flotillav1.Splice{Key: o.Key, Type: uint32(o.Type), ExpireAtMs: o.ExpireAt, From: o.Offset, Cut: o.CutBytes, Insert: o.Value}}}
	case machine.OpExpire:
		return &flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: o.Key, ExpireAtMs: o.ExpireAt}}}
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: o.Key, Value: o.Value, Type: uint32(o.Type), ExpireAtMs: o.ExpireAt}}}
}
