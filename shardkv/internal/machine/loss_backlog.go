package machine

import (
	"bytes"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A group that has lost its majority can be recovered from one surviving replica, which deletes the keys that it cannot
// read. This file keeps the backlog, the entries that the survivor had stored but not yet applied, from corrupting values.
// Those entries were proposed for a state that still had the keys. A Redis command writes only the changed parts of a value,
// so it must take effect only on the value that it has read.
//
// So no compare in the backlog is skipped. That alone is not enough. A shard that has lost keys diverges: it assigns
// other versions than the lost replicas did, so an equal version may stand for another value. Therefore a compare with
// a version from after the divergence fails, and its write is lost.

// loss is the record of the last recovery that has deleted keys.
type loss struct {
	// index is the applied index at which the keys were deleted, or 0.
	index raft.Index
	// backlogEnd is the last index of the log at the recovery.
	backlogEnd raft.Index
	// diverged has, for each shard that has diverged, the highest version that still identifies a value.
	diverged map[shardmap.ShardID]uint64
}

func readLoss(view *statestore.View) (loss, error) {
	l := loss{diverged: make(map[shardmap.ShardID]uint64)}
	stored, exists, err := view.Get(lossKey())
	if !exists || err != nil {
		return l, err
	}
	d := decoder{b: stored}
	l.index = raft.Index(d.uint())
	l.backlogEnd = raft.Index(d.uint())
	for range d.count() {
		shard := shardmap.ShardID(d.uint())
		l.diverged[shard] = d.uint()
	}
	return l, d.checkEnd()
}

func (l *loss) save(b *statestore.Batch) {
	var e encoder
	e.uint(uint64(l.index))
	e.uint(uint64(l.backlogEnd))
	e.uint(uint64(len(l.diverged)))
	for _, shard := range slices.Sorted(maps.Keys(l.diverged)) {
		e.uint(uint64(shard))
		e.uint(l.diverged[shard])
	}
	b.Set(lossKey(), e.b)
}

// isInBacklog reports whether an entry that is applied after the loss belongs to the backlog.
func (l *loss) isInBacklog(entry raft.Index) bool { return entry <= l.backlogEnd }

// diverge records that a shard diverges after some number of writes, unless it has diverged before.
func (l *loss) diverge(shard shardmap.ShardID, writes uint64) {
	if _, hasDiverged := l.diverged[shard]; !hasDiverged {
		l.diverged[shard] = writes
	}
}

// distrusts reports whether a compare in an entry must fail, whatever is stored.
func (l *loss) distrusts(entry raft.Index, shard shardmap.ShardID, c Compare) bool {
	if !l.isInBacklog(entry) {
		return false
	}
	lastVersion, hasDiverged := l.diverged[shard]
	return hasDiverged && c.Target == compareVersion && c.Version > lastVersion
}

// spread lets all shards of a command diverge if it has a compare or a dry run in a diverged shard, because its outcome
// may differ from that at the lost replicas.
func (l *loss) spread(entry raft.Index, p *partsRun) {
	comparesDiverged := func(part TxnPart) bool {
		_, hasDiverged := l.diverged[part.Shard]
		return hasDiverged && (len(part.Compares) > 0 || needsDryRun(part.Ops) || needsDryRun(part.Otherwise))
	}
	if !l.isInBacklog(entry) || !slices.ContainsFunc(p.parts, comparesDiverged) {
		return
	}
	for _, sh := range p.shards {
		l.diverge(sh.ID, sh.Writes)
	}
	l.save(p.b)
}

// writesPartOfValue reports whether an operation makes sense only together with what is already stored.
func (o *Op) writesPartOfValue() bool {
	isPage := keyname.IsPage(o.Key) && o.Type != typeReceipt
	return isPage || o.Kind == OpSplice || o.Type&typeLarge != 0
}

// withoutPartialWrites returns a copy of a transaction's parts that does not write a part of any value for which isLost
// returns true. A read takes the place of each such write, so that the locks and the number of results stay the same.
func withoutPartialWrites(parts []TxnPart, isLost func(shard shardmap.ShardID, owner []byte) bool) []TxnPart {
	parts = slices.Clone(parts)
	for i := range parts {
		ops := slices.Clone(parts[i].Ops)
		for j := range ops {
			if ops[j].writesPartOfValue() && isLost(parts[i].Shard, keyname.Owner(ops[j].Key)) {
				ops[j] = Op{Kind: OpGet, Key: ops[j].Key, NoValue: true}
			}
		}
		parts[i].Ops = ops
	}
	return parts
}

// partsToStore returns the parts of a Prepare as its intent must keep them, and their encoding. In the backlog, the
// transaction may commit although a compare fails here, because it has held at the lost replicas.
func (l *loss) partsToStore(entry raft.Index, c *Prepare, verdict Verdict) (parts []TxnPart, encoded []byte) {
	if !l.isInBacklog(entry) || verdict == VerdictComparesHold {
		return c.Parts, c.encodedParts
	}
	parts = withoutPartialWrites(c.Parts, func(shardmap.ShardID, []byte) bool { return true })
	var e encoder
	encodeTxnParts(&e, parts)
	return parts, e.b
}

// disarmIntents rewrites the prepared transactions, so that none writes a part of a value whose key is deleted.
func disarmIntents(view *statestore.View, b *statestore.Batch, deleted []statestore.KeyRange) error {
	incarnations := make(map[shardmap.ShardID]Incarnation)
	if err := EachShard(view, func(id shardmap.ShardID, record ShardRecord) { incarnations[id] = record.Incarnation }); err != nil {
		return err
	}
	isLost := func(shard shardmap.ShardID, owner []byte) bool {
		key := valueKey(shard, incarnations[shard], owner)
		return slices.ContainsFunc(deleted, func(r statestore.KeyRange) bool {
			return bytes.Compare(r.Lo, key) <= 0 && (r.Hi == nil || bytes.Compare(key, r.Hi) < 0)
		})
	}
	it := view.NewIter([]byte{kindIntent}, []byte{kindIntent + 1})
	for ok := it.First(); ok; ok = it.Next() {
		intent, err := decodeIntent(TxnNumber{}, it.Value())
		if err != nil {
			it.Close()
			return err
		}
		var e encoder
		intent.encodeHead(&e)
		encodeTxnParts(&e, withoutPartialWrites(intent.Parts, isLost))
		b.Set(it.Key(), intent.withFailures(e.b))
	}
	return it.Close()
}
