package rebuild

import (
	"math"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// changedBytesMax limits the memory for the names of changed records. Above it, whole shards are marked as changed
// instead.
const changedBytesMax = 256 << 20

// nameOverheadBytes is the approximate overhead of a name in a set.
const nameOverheadBytes = 48

// Changes lists the records that have changed while a backup's logs were replayed up to a later time (the cut), so that a
// standby cluster or an export need copy only those. It may include records that have not changed.
type Changes struct {
	// Names has the keys and pages that were written or deleted, by shard.
	Names map[shardmap.ShardID]map[string]struct{}
	// Whole has the shards in which any record may have changed, for example because keys were cleared.
	Whole map[shardmap.ShardID]bool
	// Time is the earliest group time, in Unix milliseconds, at which a write after the cut can run. Such a write may
	// still extend the TTL of any key that expires after Time.
	Time int64
}

// tracker collects Changes from all groups.
type tracker struct {
	// isEnabled is set by the first call of Cluster.Changes.
	isEnabled bool

	// mu guards the fields below.
	mu        sync.Mutex
	changes   Changes
	nameBytes int
	// restoredKeys lists the keys that have pages and were restored from a backup.
	restoredKeys map[shardmap.ShardID][]string
}

// take returns the collected changes, and resets the tracker.
func (t *tracker) take() Changes {
	t.mu.Lock()
	defer t.mu.Unlock()
	changes := t.changes
	t.changes.Names = map[shardmap.ShardID]map[string]struct{}{}
	t.changes.Whole = map[shardmap.ShardID]bool{}
	t.isEnabled = true
	t.nameBytes = 0
	t.restoredKeys = map[shardmap.ShardID][]string{}
	return changes
}

// recordChange records that the named record has changed. If isRange is true, a range that starts at name has changed.
func (t *tracker) recordChange(shard shardmap.ShardID, name []byte, isRange bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	names := t.changes.Names[shard]
	_, known := names[string(name)]
	isRecorded := known && !isRange
	if isRecorded || t.changes.Whole[shard] {
		return
	}
	if isRange || t.nameBytes > changedBytesMax {
		t.changes.Whole[shard] = true
		delete(t.changes.Names, shard)
		return
	}
	if names == nil {
		names = make(map[string]struct{})
		t.changes.Names[shard] = names
	}
	names[string(name)] = struct{}{}
	t.nameBytes += len(name) + nameOverheadBytes
}

// recordRestoredKeys records the keys that the commands restore from a backup, if those keys have pages. Their pages
// must be reported as changed too: they may have been written before tracking began, and were invisible until their key
// was restored.
func (t *tracker) recordRestoredKeys(commands [][]byte) {
	for i := 0; t.isEnabled && i < len(commands); i++ {
		machine.EachLoadedKey(commands[i], func(shard shardmap.ShardID, name []byte) {
			t.mu.Lock()
			defer t.mu.Unlock()
			t.restoredKeys[shard] = append(t.restoredKeys[shard], string(name))
		})
	}
}

// recordRestoredPages records the pages of a shard's restored keys as changed.
func (c *Cluster) recordRestoredPages(shard shardmap.ShardID) error {
	keys := c.tracker.restoredKeys[shard]
	if len(keys) == 0 {
		return nil
	}
	v, err := c.View(shard)
	if err != nil {
		return err
	}
	defer v.Close()
	for _, key := range keys {
		err := v.Pages([]byte(key), func(page Record) error {
			c.tracker.recordChange(shard, page.Name, false /* isRange */)
			return nil
		})
		if err != nil {
			return c.failure(err)
		}
	}
	return nil
}

// Thaws reports whether an entry of a group's log ends a freeze. A frozen cluster refuses all clients.
func Thaws(e raft.Entry) bool {
	if e.Kind != raft.EntryCommand {
		return false
	}
	_, commands, err := multiraft.DecodeEntry(e.Data)
	return err == nil && slices.ContainsFunc(commands, machine.IsThaw)
}

// newBatch returns a new batch. Its changes are tracked if the tracker is enabled.
func (g *group) newBatch() *statestore.Batch {
	b := g.replica.NewBatch()
	if g.tracker.isEnabled {
		b.Observe(func(stored []byte, isRange bool) {
			if shard, name, ok := g.machine.ServedName(stored, isRange); ok {
				g.tracker.recordChange(shard, name, isRange)
			}
		})
	}
	return b
}

// Advance moves the cut to a later moment. Apply can then continue with the entries that it has not applied. It must
// not be called after Settle, nor at the same time as other methods.
func (c *Cluster) Advance(cut int64) { c.cut = max(c.cut, cut) }

// Applied returns the index of the last entry that a group has applied, 0 if the group is not known.
func (c *Cluster) Applied(id raft.GroupID) raft.Index {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g := c.groups[id]; g != nil {
		return g.mark.Index
	}
	return 0
}

// Losses returns the groups in which a recovery has deleted keys, each with the applied index of the last such recovery.
// It must not be called at the same time as other methods.
func (c *Cluster) Losses() map[raft.GroupID]raft.Index {
	losses := make(map[raft.GroupID]raft.Index)
	for id, g := range c.groups {
		if index := g.machine.LossIndex(); index != 0 {
			losses[id] = index
		}
	}
	return losses
}

// Changes returns what Apply and Settle have changed since its last call; the first call returns only the time. All
// groups must have reached the cut. Afterwards View and Version work without Settle.
// It must not be called at the same time as other methods.
func (c *Cluster) Changes(shardCount int) (Changes, error) {
	if !c.isSettled {
		if err := c.findOwners(shardCount); err != nil {
			return Changes{}, c.failure(err)
		}
	}
	for shard := range c.owners {
		if err := c.recordRestoredPages(shardmap.ShardID(shard)); err != nil {
			return Changes{}, err
		}
	}
	changes := c.tracker.take()
	changes.Time = math.MaxInt64
	for _, o := range c.owners {
		changes.Time = min(changes.Time, o.lastUpdate.Time)
	}
	for _, g := range c.groups {
		for _, intent := range g.intents {
			changes.Time = min(changes.Time, intent.Time)
		}
	}
	return changes, nil
}

// View is a snapshot of a shard's stored records. Before Settle, it may contain only a part of a transaction. A view
// may be read while entries are applied.
type View struct {
	view        *statestore.View
	shard       shardmap.ShardID
	incarnation machine.Incarnation
}

// View returns a view of a shard, after Changes or Settle. It must be closed before the cluster.
func (c *Cluster) View(shard shardmap.ShardID) (*View, error) {
	o := c.owners[shard]
	view, err := o.replica.View()
	if err != nil {
		return nil, c.failure(err)
	}
	return &View{view, shard, o.record.Incarnation}, nil
}

// Close frees the view.
func (v *View) Close() error { return v.view.Close() }

// Get returns a key or a page, whether it has expired or not.
func (v *View) Get(name []byte) (r Record, exists bool, err error) {
	stored, exists, err := machine.ReadContent(v.view, v.shard, v.incarnation, name)
	return Record{name, stored.Type, stored.Value, stored.Expires, stored.Version}, exists, err
}

// Records is like Cluster.Records, with two differences: expiry depends only on timeMs, and the revisions of
// virtual etcds (key spaces that are served through etcd's API) are not raised.
func (v *View) Records(timeMs int64, visitPages bool, visit func(Record) error) error {
	return machine.VisitContents(v.view, v.shard, v.incarnation, timeMs, visitPages, func(name []byte, r machine.Record) error {
		return visit(Record{name, r.Type, r.Value, r.Expires, r.Version})
	})
}

// Pages visits the pages of a key in ascending order. visit must not retain the record's bytes.
func (v *View) Pages(key []byte, visit func(Record) error) error {
	return machine.EachPage(v.view, v.shard, v.incarnation, key, func(name []byte, r machine.Record) error {
		return visit(Record{name, r.Type, r.Value, r.Expires, r.Version})
	})
}
