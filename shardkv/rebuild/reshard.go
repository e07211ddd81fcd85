package rebuild

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"math"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// copyIncarnation is the incarnation of all shards of a Resharded.
const copyIncarnation machine.Incarnation = 1

// Resharded is a copy of a rebuilt cluster's records, sorted into the shards of another hash. Each shard of one hash has
// keys of all shards of the other, so a shard could not be written or compared without reading the whole cluster.
//
// The copy is in the store of its source, and doubles its size. Closing the source frees it.
type Resharded struct {
	source *Cluster
	// contents has one group, which owns all shards and has no state machine.
	contents *Cluster
	group    *group
	// batch holds the writes that are not committed yet. It is nil if there are none.
	batch *statestore.Batch
	// pending holds the changes of the source that Update has not copied completely.
	pending Changes
}

// Reshard copies the cluster into the given shards. It must be called after Changes or Settle, and not at the same time
// as other methods.
func (c *Cluster) Reshard(ctx context.Context, to shardmap.Sharding) (*Resharded, error) {
	c.copies++
	// No real group has such a high ID.
	g := &group{replica: c.store.Replica(raft.ReplicaKey{Group: math.MaxUint32, Replica: c.copies})}
	contents := &Cluster{revisionIncrement: c.revisionIncrement, revisionMin: c.revisionMin, hash: to.Hash, owners: make([]shardOwner, to.Shards)}
	for shard := range contents.owners {
		contents.owners[shard] = shardOwner{group: g, record: machine.ShardRecord{Incarnation: copyIncarnation}}
	}
	r := &Resharded{source: c, contents: contents, group: g}
	r.pending = Changes{Names: make(map[shardmap.ShardID]map[string]struct{}), Whole: make(map[shardmap.ShardID]bool)}
	defer r.discard()
	for shard := range c.owners {
		if err := r.eachSourceRecord(ctx, shardmap.ShardID(shard), r.set); err != nil {
			return nil, c.failure(err)
		}
	}
	// The tracker records only what changes after its first use.
	contents.tracker.take()
	return r, c.failure(r.finish())
}

// Contents returns the copy. Only its methods Records, View, Version, KeySum, Expiry and IsOwned may be called.
func (r *Resharded) Contents() *Cluster { return r.contents }

// Update applies the result of the source's method Changes to the copy, and returns the same changes by the shards of the
// copy. If it fails, the next call completes its work. Views of the copy may be read meanwhile.
func (r *Resharded) Update(ctx context.Context, changes Changes) (Changes, error) {
	defer r.discard()
	maps.Copy(r.pending.Whole, changes.Whole)
	for shard, names := range changes.Names {
		if earlier := r.pending.Names[shard]; earlier != nil {
			maps.Copy(earlier, names)
		} else {
			r.pending.Names[shard] = names
		}
	}
	for shard, names := range r.pending.Names {
		if err := r.copyNames(ctx, shard, names); err != nil {
			return Changes{}, r.source.failure(err)
		}
	}
	if err := r.copyWhole(ctx, r.pending.Whole); err != nil {
		return Changes{}, r.source.failure(err)
	}
	if err := r.finish(); err != nil {
		return Changes{}, r.source.failure(err)
	}
	clear(r.pending.Names)
	clear(r.pending.Whole)
	translated := r.contents.tracker.take()
	translated.Time = changes.Time
	return translated, nil
}

// copyNames copies the named records of a shard of the source.
func (r *Resharded) copyNames(ctx context.Context, shard shardmap.ShardID, names map[string]struct{}) error {
	v, err := r.source.View(shard)
	if err != nil {
		return err
	}
	defer v.Close()
	for name := range names {
		record, exists, err := machine.ReadContent(v.view, shard, v.incarnation, []byte(name))
		switch {
		case err != nil:
		case exists && !r.isGone(shard, record):
			err = r.set([]byte(name), record)
		default:
			err = r.delete([]byte(name))
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// copyWhole finds the changes in shards of the source by comparing them with the copy. To find deleted records, it reads
// the whole copy once.
func (r *Resharded) copyWhole(ctx context.Context, shards map[shardmap.ShardID]bool) error {
	if len(shards) == 0 {
		return nil
	}
	copied, err := r.group.replica.View()
	if err != nil {
		return err
	}
	defer copied.Close()
	views := make(map[shardmap.ShardID]*View, len(shards))
	for shard := range shards {
		v, err := r.source.View(shard)
		if err != nil {
			return err
		}
		defer v.Close()
		views[shard] = v
		err = r.eachSourceRecord(ctx, shard, func(name []byte, record machine.Record) error {
			old, exists, err := machine.ReadKey(copied, r.contents.shardOf(name), copyIncarnation, name)
			if err != nil || (exists && isSame(old, record)) {
				return err
			}
			// The key may have made pages visible that the copy had before.
			r.contents.tracker.recordChange(r.contents.shardOf(name), name, true /* isRange */)
			return r.set(name, record)
		})
		if err != nil {
			return err
		}
	}
	deleteIfGone := func(name []byte, _ machine.Record) error {
		v := views[r.source.shardOf(name)]
		if err := ctx.Err(); err != nil || v == nil {
			return err
		}
		record, exists, err := machine.ReadContent(v.view, v.shard, v.incarnation, name)
		if err != nil || (exists && !r.isGone(v.shard, record)) {
			return err
		}
		return r.delete(name)
	}
	for shard := range r.contents.owners {
		if err := machine.VisitStored(copied, shardmap.ShardID(shard), copyIncarnation, deleteIfGone); err != nil {
			return err
		}
	}
	return nil
}

func isSame(a, b machine.Record) bool {
	return a.Version == b.Version && a.Type == b.Type && a.Expires == b.Expires && bytes.Equal(a.Value, b.Value)
}

// eachSourceRecord visits the records of a shard of the source that the copy must have.
func (r *Resharded) eachSourceRecord(ctx context.Context, shard shardmap.ShardID, visit func([]byte, machine.Record) error) error {
	v, err := r.source.View(shard)
	if err != nil {
		return err
	}
	defer v.Close()
	return machine.VisitStored(v.view, shard, v.incarnation, func(name []byte, record machine.Record) error {
		if err := ctx.Err(); err != nil || r.isGone(shard, record) {
			return err
		}
		return visit(name, record)
	})
}

// isGone reports whether a record of a settled source has expired by the time of its group. The copy must leave it out,
// because the copy has no group time by which its method Records could.
func (r *Resharded) isGone(shard shardmap.ShardID, record machine.Record) bool {
	return r.source.isSettled && record.Expires != 0 && record.Expires <= r.source.owners[shard].lastUpdate.Time
}

func (r *Resharded) set(name []byte, record machine.Record) error {
	return r.write(name, func(shard shardmap.ShardID) { machine.SetStored(r.batch, shard, copyIncarnation, name, record) })
}

func (r *Resharded) delete(name []byte) error {
	return r.write(name, func(shard shardmap.ShardID) { machine.DeleteStored(r.batch, shard, copyIncarnation, name) })
}

// write lets the function change add a change of the named record to r.batch, and commits the batch if it is full.
func (r *Resharded) write(name []byte, change func(shardmap.ShardID)) error {
	if r.batch == nil {
		r.batch = r.group.replica.NewBatch()
	}
	shard := r.contents.shardOf(name)
	change(shard)
	if r.contents.tracker.isEnabled {
		r.contents.tracker.recordChange(shard, name, false /* isRange */)
	}
	if r.batch.Bytes() < batchBytes {
		return nil
	}
	return r.commit()
}

func (r *Resharded) commit() error {
	if r.batch == nil {
		return nil
	}
	defer r.discard()
	r.group.mark.Index++
	r.batch.SetApplied(r.group.mark.Index, r.group.mark.Term, r.group.mark.Membership)
	return r.batch.Commit()
}

// discard drops the writes that are not committed.
func (r *Resharded) discard() {
	if r.batch != nil {
		r.batch.Close()
		r.batch = nil
	}
}

// finish commits the last writes, and gives each shard the highest version of the source, because it may have any key.
func (r *Resharded) finish() error {
	highest := uint64(0)
	for _, o := range r.source.owners {
		highest = max(highest, o.writeCount)
	}
	for shard := range r.contents.owners {
		r.contents.owners[shard].writeCount = highest
	}
	return r.commit()
}
