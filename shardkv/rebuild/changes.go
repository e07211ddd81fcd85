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

// Changes lists the changes in a cluster that is still being rebuilt. It may include records that have not changed.
type Changes struct {
	// Names has the keys and pages that were written or deleted, by shard.
	Names map[shardmap.ShardID]map[string]struct{}
	// Whole has the shards in which any record may have changed, for example because keys were cleared.
	Whole map[shardmap.ShardID]bool
	// Time is the earliest group time, in Unix milliseconds, at which a future write can run. Such a write may still
	// extend the TTL of any key that expires after Time.
	Time int64
}

// tracker collects Changes from all groups.
type tracker struct {
	// enabled is set by the first call of Cluster.Changes.
	enabled bool

	// mu guards the fields below.
	mu      sync.Mutex
	changes Changes
	bytes   int
	// loaded lists the keys with pages that were restored from a backup.
	loaded map[shardmap.ShardID][]string
}

// take returns the collected changes, and resets the tracker.
func (t *tracker) take() Changes {
	t.mu.Lock()
	defer t.mu.Unlock()
	taken := t.changes
	t.changes.Names = map[shardmap.ShardID]map[string]struct{}{}
	t.changes.Whole = map[shardmap.ShardID]bool{}
	t.enabled = true
	t.bytes = 0
	t.loaded = map[shardmap.ShardID][]string{}
	return taken
}

// note records that the named record has changed. If isRange is true, a range that starts at name has changed.
func (t *tracker) note(shard shardmap.ShardID, name []byte, isRange bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	names := t.changes.Names[shard]
	if _, known := names[string(name)]; known && !isRange || t.changes.Whole[shard] {
		return
	}
	if isRange || t.bytes > changedBytesMax {
		t.changes.Whole[shard] = true
		delete(t.changes.Names, shard)
		return
	}
	if names == nil {
		names = make(map[string]struct{})
		t.changes.Names[shard] = names
	}
	names[string(name)] = struct{}{}
	t.bytes += len(name) + nameOverheadBytes
}

// noteLoads records the keys with pages that the commands restore. Their pages must be reported as changed too: they
// may have been written before tracking began, and were invisible until their key was restored.
func (t *tracker) noteLoads(commands [][]byte) {
	for i := 0; t.enabled && i < len(commands); i++ {
		machine.EachLoadedKey(commands[i], func(shard shardmap.ShardID, name []byte) {
			t.mu.Lock()
			defer t.mu.Unlock()
			t.loaded[shard] = append(t.loaded[shard], string(name))
		})
	}
}

// notePages notes the pages of the restored keys of a shard.
func (c *Cluster) notePages(shard shardmap.ShardID) error {
	keys := c.tracker.loaded[shard]
	if len(keys) == 0 {
		return nil
	}
	v, err := c.View(shard)
	if err != nil {
		return err
	}
	defer v.Close()
	for _, key := range keys {
		note := func(name []byte) { c.tracker.note(shard, name, false) }
		if err := machine.EachPageName(v.view, shard, v.inc, []byte(key), note); err != nil {
			return c.failure(err)
		}
	}
	return nil
}

// Thaws reports whether an entry of a group's log undoes a freeze, during which a cluster refuses all clients.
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
	if g.tracker.enabled {
		b.Observe(func(stored []byte, isRange bool) {
			if shard, name, ok := g.machine.ServedName(stored, isRange); ok {
				g.tracker.note(shard, name, isRange)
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

// Changes returns what Apply and Settle have changed since its last call; the first call returns only the time. All
// groups must have reached the cut. shards is the number of shards. Afterwards View and Version work without Settle.
// It must not be called at the same time as other methods.
func (c *Cluster) Changes(shards int) (Changes, error) {
	if !c.settled {
		if err := c.findOwners(shards); err != nil {
			return Changes{}, c.failure(err)
		}
	}
	for shard := range c.owners {
		if err := c.notePages(shardmap.ShardID(shard)); err != nil {
			return Changes{}, err
		}
	}
	changes := c.tracker.take()
	changes.Time = math.MaxInt64
	for _, o := range c.owners {
		changes.Time = min(changes.Time, o.latest.Time)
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
	view  *statestore.View
	shard shardmap.ShardID
	inc   machine.Incarnation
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
	stored, exists, err := machine.ReadContent(v.view, v.shard, v.inc, name)
	return Record{name, stored.Type, stored.Value, stored.Expires, stored.Version}, exists, err
}

// Records is like Cluster.Records, with two differences: expiry depends only on the time argument, and the revisions of
// virtual etcds (key spaces that are served through etcd's API) are not raised.
func (v *View) Records(time int64, pages bool, visit func(Record) error) error {
	return machine.Contents(v.view, v.shard, v.inc, time, pages, func(name []byte, r machine.Record) error {
		return visit(Record{name, r.Type, r.Value, r.Expires, r.Version})
	})
}
