package rebuild

import (
	"context"
	"math"

	etcd "github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/integrity"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Record is a key, or one stored part (a page) of a large collection, as the cluster had it at the cut: the point in time to
// which its backup was replayed. Restores and exports read these records.
type Record struct {
	Name  []byte
	Type  byte
	Value []byte
	// Expires is the expiry in Unix milliseconds, or 0 if the key never expires.
	Expires int64
	// Version is the key's version at the cut. It is 0 if Settle has changed the key by committing a transaction.
	Version uint64
}

// RaiseRevisions sets the amount by which the revisions of virtual etcds (key spaces that are served through etcd's
// API) are raised. The default is 10,000,000,000. Call it before Records and KeySum.
func (c *Cluster) RaiseRevisions(increment int64) { c.revisionIncrement = increment }

// RaiseRevisionsAt is like RaiseRevisions, but also sets a minimum revision, which grows with the time of the restore
// (unix ms). So a second restore does not reuse the revisions of the first.
func (c *Cluster) RaiseRevisionsAt(restoreTimeMs, increment int64) {
	c.revisionIncrement = increment
	c.revisionMin = etcd.RestoreBase(restoreTimeMs) + increment
}

// Records visits the records of a shard in name order. It skips keys that have expired by timeMs (unix ms), or by the
// group's time at the cut if that is later.
//
// If visitPages is true, it visits the pages of large collections, and otherwise the keys. A restore should store the
// pages first, so that no collection is ever incomplete. Virtual etcds are returned with their raised revisions.
//
// Records is safe for concurrent use. visit must not retain the record's bytes.
func (c *Cluster) Records(shard shardmap.ShardID, timeMs int64, visitPages bool, visit func(Record) error) error {
	o := c.owners[shard]
	view, err := o.replica.View()
	if err != nil {
		return c.failure(err)
	}
	defer view.Close()
	return c.failure(machine.VisitContents(view, shard, o.record.Incarnation, max(timeMs, o.lastUpdate.Time), visitPages, func(name []byte, r machine.Record) error {
		if r.Version > o.writeCount {
			r.Version = 0
		}
		if !visitPages {
			r.Type, r.Value = etcd.RestoredValue(r.Type, r.Value, c.revisionMin, c.revisionIncrement)
		}
		return visit(Record{name, r.Type, r.Value, r.Expires, r.Version})
	}))
}

// Sum is a digest of records that does not depend on their order.
type Sum = machine.Sum

// AddTo adds the record to a digest as flotillav1.BackupServer computes it.
func (r Record) AddTo(s *Sum) {
	s.AddContent(r.Name, machine.Record{Type: r.Type, Value: r.Value, Expires: r.Expires})
}

// Version returns the last version that a shard had assigned at the cut.
func (c *Cluster) Version(shard shardmap.ShardID) uint64 { return c.owners[shard].writeCount }

// KeySum returns the digest of a key that the cluster held, expired or not, as flotillav1.BackupServer lists it.
func (c *Cluster) KeySum(key []byte) (s Sum, exists bool, err error) { return c.KeySumWithID(key, 0) }

// KeySumWithID is like KeySum, but for a copy of the key whose pages have another ID. A restore into a cluster that
// serves clients makes such copies. The ID 0 stands for the key's own.
func (c *Cluster) KeySumWithID(key []byte, pagesID uint64) (s Sum, exists bool, err error) {
	shard := c.shardOf(key)
	o := c.owners[shard]
	view, err := o.replica.View()
	if err != nil {
		return s, false, c.failure(err)
	}
	defer view.Close()
	r, exists, err := machine.ReadKey(view, shard, o.record.Incarnation, key)
	if exists {
		r.Type, r.Value = etcd.RestoredValue(r.Type, r.Value, c.revisionMin, c.revisionIncrement)
		s, err = machine.KeySum(view, shard, o.record.Incarnation, key, r, pagesID)
	}
	return s, exists, c.failure(err)
}

// Expiry returns the expiry of a key in Unix milliseconds, or 0 if it has none.
func (c *Cluster) Expiry(key []byte) (expiry int64, exists bool, err error) {
	v, err := c.View(c.shardOf(key))
	if err != nil {
		return 0, false, err
	}
	defer v.Close()
	r, exists, err := v.Get(key)
	return r.Expires, exists, c.failure(err)
}

// BrokenKeys returns the stored names of the large values that lack a page, up to 100 for each group. It must be called
// after Settle.
func (c *Cluster) BrokenKeys(ctx context.Context) (names [][]byte, err error) {
	for _, g := range c.sortedGroups() {
		found, err := g.brokenKeys(ctx)
		if err != nil {
			return nil, c.failure(err)
		}
		for _, name := range found {
			if c.owners[c.shardOf(name)].group == g {
				names = append(names, name)
			}
		}
	}
	return names, nil
}

func (g *group) brokenKeys(ctx context.Context) ([][]byte, error) {
	view, err := g.replica.View()
	if err != nil {
		return nil, err
	}
	defer view.Close()
	checker, err := integrity.NewChecker(view)
	if err != nil {
		return nil, err
	}
	_, err = checker.Check(ctx, statestore.KeyRange{}, math.MaxInt64)
	return checker.Broken, err
}
