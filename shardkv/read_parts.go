package shardkv

import (
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A read of several shards of one group is answered from one view. To read from several
// groups, the client asks each group twice. The first response has the write count of each
// shard. The second says whether any of the keys may have changed since that count. If none
// has, all values existed at the same time: after the first responses and before the second
// requests.

// countWrites records the write count of each shard of the read. It is called before the
// view is taken, so the view may include more writes.
func (r *read) countWrites() {
	for i := range r.parts {
		if p := &r.parts[i]; !p.IsCheck {
			h, _, _ := r.group.machine.state.History.Shard(p.Shard)
			p.WriteCount = h.LastVersion
		}
	}
}

// partsBytesMax limits the results of one read.
const partsBytesMax = limits.RequestResultBytesMax

// answerParts answers a read of several shards from the view.
func (r *read) answerParts(view *statestore.View, state machine.GroupRecord, applied raft.Index) {
	response := &flotillav1.Response{Moment: state.Moment}
	earliestExpiry, totalBytes, isWithinMemory := int64(0), 0, true
	for i := range r.parts {
		part := partView{View: view, state: state, applied: applied, read: r, PartRead: &r.parts[i]}
		r.room.earlierBytes = totalBytes
		result, partExpiry, refusal, err := part.answer()
		droppedBytes, isNoRoom := errors.AsType[machine.NoMemoryError](err)
		switch {
		case isNoRoom:
			isWithinMemory = false
		case err != nil:
			r.call.answer(r.group.readFailed(r.shard, err))
			return
		case refusal != nil:
			r.call.answer(refusal)
			return
		case result == nil:
			return // The read is waiting.
		}
		isWithinMemory = isWithinMemory && (totalBytes <= batchBytesMax || r.fits(totalBytes))
		if isWithinMemory { // Otherwise the read continues only to learn the size.
			response.Parts = append(response.Parts, result)
		}
		if partExpiry != 0 && (earliestExpiry == 0 || partExpiry < earliestExpiry) {
			earliestExpiry = partExpiry
		}
		size := resultsBytes(result.GetResults())
		r.group.meter.countResponse(part.Shard, size)
		totalBytes += size + int(droppedBytes)
		if totalBytes > partsBytesMax {
			r.call.answer(invalid("the values have more than %d MiB together: read them in smaller parts",
				partsBytesMax>>20))
			return
		}
	}
	if !isWithinMemory {
		r.handleOversizedReply(totalBytes + (len(r.parts)+1)*responseOverhead)
	} else if !r.waitsForTimeCommit(earliestExpiry) {
		r.reply(response)
	}
}

// partView is a part of a read, and the view from which it is answered.
type partView struct {
	*statestore.View
	state   machine.GroupRecord
	applied raft.Index
	read    *read
	*requests.PartRead
}

// answer answers one part. earliestExpiry is when the first of its keys expires, or 0 if none
// expires. If there is no result, no refusal and no error, the read is waiting.
func (p *partView) answer() (result *flotillav1.TxnAnswer, earliestExpiry int64, refusal *flotillav1.Response, err error) {
	r := p.read
	record, isUnlocked, err := r.shardRecord(p.View, p.applied, p.Shard)
	if err != nil {
		return nil, 0, nil, err
	}
	result = &flotillav1.TxnAnswer{Shard: uint64(p.Shard), Writes: p.WriteCount}
	if !isUnlocked && record.State.Serves() {
		name, locked, err := p.Query.LockedKey(p.View, p.Shard, record.Incarnation)
		if err != nil {
			return nil, 0, nil, err
		}
		if locked {
			switch lock := r.group.lockOn(p.Shard, name, p.applied); {
			// A read of one key may ignore a lock that was taken after its read index; see reads.go of package
			// leader. A read of several keys may not, because its other keys may have older locks.
			case lock != nil && lock.PrepareIndex > r.index && p.Query.IsGet() && (p.IsCheck || r.isGet()):
				p.state.Time = lock.Time
			case p.IsCheck:
				result.Changed = true
				return result, 0, nil, nil
			default:
				r.reportLockedKey(lock)
				return nil, 0, nil, nil
			}
		}
	}
	partRead := read{group: r.group, shard: p.Shard, request: p.Query}
	if !p.IsCheck {
		partRead.request.MemoryLimiter = r
	}
	a, earliestExpiry, err := partRead.evaluate(p.View, p.state, record)
	switch {
	case err != nil:
	case a.Refused != machine.CodeOK:
		refusal = requests.EncodeAnswer(a, 0)
		if a.Refused == machine.CodeMoved {
			refusal.Parts = []*flotillav1.TxnAnswer{result}
		}
	case p.IsCheck:
		result.Changed, err = p.mayHaveChanged(a, record.Incarnation)
	default:
		result.Results = requests.EncodeAnswer(a, 0).Results
	}
	return result, earliestExpiry, refusal, err
}

// mayHaveChanged reports whether any of the keys may have changed since the shard's write count
// was p.SinceWriteCount. The given answer has their current state.
func (p *partView) mayHaveChanged(answer *machine.Answer, incarnation machine.Incarnation) (bool, error) {
	absent := make(map[string]bool)
	for i := range p.Query.Ops {
		key := p.Query.Ops[i].Key
		if answer.Results[i].Existed {
			if answer.Results[i].Version > p.SinceWriteCount {
				return true, nil
			}
			continue
		}
		if _, isStillStored, err := machine.ReadKey(p.View, p.Shard, incarnation, key); isStillStored || err != nil {
			return true, err
		}
		absent[string(key)] = true
	}
	return len(absent) > 0 && p.mayHaveWritten(absent), nil
}

// mayHaveWritten reports whether any of the keys may have been written since the shard's write count
// was p.SinceWriteCount. The keys are absent, so only the history can tell.
func (p *partView) mayHaveWritten(keys map[string]bool) bool {
	history := &p.read.group.machine.state.History
	shardHistory, publishedIndex, known := history.Shard(p.Shard)
	if !known || publishedIndex < p.applied {
		return true
	}
	if shardHistory.LastVersion <= p.SinceWriteCount {
		return false
	}
	r := machine.HistoryReader{History: history}
	buf, isHistoryLost := make([]byte, 64<<10), false
	for {
		b, isEnd := r.Read(buf, slices.Values([]shardmap.ShardID{p.Shard}), func(_ shardmap.ShardID, current machine.ShardHistory) {
			isHistoryLost = isHistoryLost || current.BeginVersion > p.SinceWriteCount
		})
		if isHistoryLost {
			return true
		}
		for {
			e, rest, ok := machine.CutEvent(b)
			if !ok {
				break
			}
			if e.Shard == p.Shard && e.Version > p.SinceWriteCount && touches(&e, keys) {
				return true
			}
			r.Offset += uint64(len(b) - len(rest))
			b = rest
		}
		if isEnd {
			return false
		}
	}
}

// touches reports whether an event may have changed one of the keys.
func touches(e *machine.Event, keys map[string]bool) bool {
	if e.Kind != machine.EventClear {
		return keys[string(e.Key)]
	}
	span, err := machine.DecodeSpan(e.Value)
	if err != nil {
		return true
	}
	for key := range keys {
		if span.Contains([]byte(key)) {
			return true
		}
	}
	return false
}

// isGet reports whether the read is of a single key.
func (r *read) isGet() bool {
	if len(r.parts) == 1 {
		return r.parts[0].Query.IsGet()
	}
	return r.parts == nil && r.request.IsGet()
}
