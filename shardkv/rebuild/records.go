package rebuild

import (
	etcd "github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Record is a key, or a page of a large collection.
type Record struct {
	Name    []byte
	Type    byte
	Value   []byte
	Expires int64  // unix ms, 0 for never
	Version uint64 // that the key had at the cut; 0 if a transaction that was under way has changed it
}

// Level is the feature level of clusters that can have the record.
func (r Record) Level() uint32 {
	return machine.LevelOf([]machine.Op{{Kind: machine.OpPut, Type: r.Type, Value: r.Value}})
}

// RaiseRevisions says how far the revisions of virtual etcds are raised, instead of by 10,000,000,000. Call it before
// Records and KeySum.
func (c *Cluster) RaiseRevisions(by int64) { c.raise = by }

// RaiseRevisionsAt is like RaiseRevisions, but counts from a base that grows with the time of the restore (unix ms). So a
// second restore does not reuse the revisions of the first.
func (c *Cluster) RaiseRevisionsAt(time, by int64) {
	c.raise = by
	c.start = etcd.RestoreBase(time) + by
}

// Records visits what a shard held, in order of names, without the keys that expire until a time (unix ms). With pages it visits the pages of large collections, and
// otherwise the keys. Whoever stores the pages first never has a collection without them. Goroutines may call it at the
// same time. visit must not keep the record's bytes. A virtual etcd comes with a raised revision, as it is to be
// restored.
func (c *Cluster) Records(shard shardmap.ShardID, time int64, pages bool, visit func(Record) error) error {
	o := c.owners[shard]
	view, err := o.replica.View()
	if err != nil {
		return c.failure(err)
	}
	defer view.Close()
	return c.failure(machine.Contents(view, shard, o.record.Incarnation, max(time, o.now.Time), pages, func(name []byte, r machine.Record) error {
		if r.Version > o.writes {
			r.Version = 0
		}
		if !pages {
			r.Type, r.Value = etcd.Restored(r.Type, r.Value, c.start, c.raise)
		}
		return visit(Record{name, r.Type, r.Value, r.Expires, r.Version})
	}))
}

// Sum is a digest of records, in any order.
type Sum = machine.Sum

// AddTo adds the record to a digest as flotillav1.BackupServer computes it.
func (r Record) AddTo(s *Sum) {
	s.AddContent(r.Name, machine.Record{Type: r.Type, Value: r.Value, Expires: r.Expires})
}

// Version returns the last version that a shard had given.
func (c *Cluster) Version(shard shardmap.ShardID) uint64 { return c.owners[shard].writes }

// KeySum returns the digest of a key that the cluster held, expired or not, as flotillav1.BackupServer lists it.
func (c *Cluster) KeySum(key []byte) (s Sum, there bool, err error) {
	shard := shardmap.Shard(key, len(c.owners))
	o := c.owners[shard]
	view, err := o.replica.View()
	if err != nil {
		return s, false, c.failure(err)
	}
	defer view.Close()
	r, there, err := machine.ReadKey(view, shard, o.record.Incarnation, key)
	if there {
		r.Type, r.Value = etcd.Restored(r.Type, r.Value, c.start, c.raise)
		s, err = machine.KeySum(view, shard, o.record.Incarnation, key, r)
	}
	return s, there, c.failure(err)
}
