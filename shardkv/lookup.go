package shardkv

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A read of a single key needs no view. The store is asked for that key, and stops at the first
// level that has it. A view would have to look into all levels.
//
// Why such a read is linearizable, and never reads a shard that the group does not serve:
//
//   - The read's index i is applied before lookUp begins. The store returns the key as of
//     some state k >= i, which contains everything written before the read began.
//   - lookUp notes what ownedShards says of the shard before it asks the store. answerLooked
//     asks for the applied index a afterwards, so k <= a. The result counts only if
//     ownedShards knows all states through a, and the shard was the same in all of them.
//     So the group served the shard in state k, in the incarnation that was read.
//   - This excludes a shard that was handed off, cleared, or moved away and back in between:
//     its record has changed. It excludes a snapshot that was installed: ownedShards does not
//     know index a until the state machine is restored. It excludes a replica that was
//     removed: its applied index is 0.
//   - If the shard has locked keys, the mark of a lock is looked for before the record. If there is none,
//     the key was not locked in a state k' with i <= k' <= k. A transaction that has locked it since then
//     was not decided when the read began. So the value is current, even if the key is locked in state k.
//   - A key is present if it expires after the group's time in state k. That time lies
//     between the times noted before and after. If the key expires in between, the result
//     does not count.
//
// If the result does not count, the read is answered from a view. So are reads of several keys,
// and many reads at once.

// lookup is a read of a single key whose record was read from the store.
type lookup struct {
	read   *read
	owner  ownedShard // as noted before the store was read
	time   int64      // the group's time, noted together with owner
	stored []byte     // the record, in its own memory
	there  bool
}

const (
	// lookupsMax is how many reads are looked up individually. More reads share the cost of a
	// view; see BenchmarkRead.
	lookupsMax = 8
	// lookupBytesMax limits the records that wait for answerLooked. The last one may exceed it.
	lookupBytesMax = 1 << 20
)

// lookUp reads the records for reads of a single key, and returns the other reads.
func lookUp(batch []*read) (looked []lookup, others []*read) {
	if len(batch) > lookupsMax {
		return nil, batch
	}
	var key []byte
	bytes := 0
	others = batch[:0]
	for _, r := range batch {
		owner, locked, time, known := r.group.machine.owned.now(r.shard)
		if !r.request.IsGet() || !known || !owner.state.Serves() || bytes >= lookupBytesMax {
			others = append(others, r)
			continue
		}
		if !r.isWanted() {
			continue
		}
		if locked {
			key = machine.AppendLockKey(key[:0], r.shard, owner.incarnation, r.request.Ops[0].Key)
			if _, is, err := r.group.replica.Get(key); is || err != nil {
				others = append(others, r)
				continue
			}
		}
		key = machine.AppendValueKey(key[:0], r.shard, owner.incarnation, r.request.Ops[0].Key)
		stored, there, err := r.group.replica.Get(key)
		if err != nil {
			r.call.answer(r.group.readFailed(r.shard, err))
			continue
		}
		if looked == nil {
			looked = make([]lookup, 0, len(batch))
		}
		looked = append(looked, lookup{read: r, owner: owner, time: time, stored: stored, there: there})
		bytes += len(stored)
	}
	return looked, others
}

// answerLooked answers the reads whose result counts, and returns those that need a view.
func answerLooked(looked []lookup) (again []*read) {
	if len(looked) == 0 {
		return nil
	}
	applied, err := looked[0].read.group.replica.Index()
	for i := range looked {
		l := &looked[i]
		if err != nil {
			l.read.call.answer(l.read.group.readFailed(l.read.shard, err))
			continue
		}
		a, soonest, holds, err := l.evaluate(applied)
		switch {
		case err != nil:
			l.read.call.answer(l.read.group.readFailed(l.read.shard, err))
		case !holds:
			again = append(again, l.read)
		default:
			l.read.finish(a, soonest)
		}
	}
	return again
}

// evaluate answers the read if its result counts. applied must have been read from the store
// after the record.
func (l *lookup) evaluate(applied raft.Index) (a *machine.Answer, soonest int64, holds bool, err error) {
	time, same := l.read.group.machine.owned.still(applied, l.read.shard, l.owner)
	if !same {
		return nil, 0, false, nil
	}
	return l.read.request.AnswerGet(l.stored, l.there, l.time, time)
}
