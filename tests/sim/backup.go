package sim

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// Many runs take backups in the same way as package internal/backup. The contents of a backup are recorded as a
// transaction that read all keys at the backup's cut, the one point in time as of which it copies all groups. So all
// transaction checks apply to backups too.

const (
	// backupEvery is the interval between two steps of a backup.
	backupEvery = 20 * time.Millisecond
	// markTimeout is how long a backup waits for a group's response to requestMark before it asks again.
	markTimeout = 200 * time.Millisecond
	// cutLeadTime is how far in the future a backup places its cut. The value is that of internal/backup.
	cutLeadTime = 200 * time.Millisecond
)

// backup is a backup in progress.
type backup struct {
	w *world
	// rng is separate from the world's, so that backups do not change other random choices.
	rng    *rand.Rand
	copies map[raft.GroupID]*groupCopy
	// beganAt is the time at which the backup started to choose its cut, or 0 before that.
	beganAt time.Duration
	// cut is the chosen cut on the groups' hybrid logical clocks, or 0 if none is chosen yet.
	cut int64
	// cutPassedAt is the time at which the clocks of all groups will have passed the cut.
	cutPassedAt time.Duration
	// awaitsGroups is true while the backup waits for the config group's list of groups.
	awaitsGroups bool
}

// groupCopy holds a snapshot of a group and the log entries that follow it.
type groupCopy struct {
	snapshotPieces [][]byte
	snapshotMark   raft.SnapshotMark
	entries        []raft.Entry
	lastIndex      raft.Index
	// moment is the earliest cut that the group accepts, on its hybrid logical clock. It is 0 if it is not known yet.
	moment int64
	// cutIndex is the log index that marks the cut, or 0 if the cut is not marked yet.
	cutIndex raft.Index
	// askedAt is the time of the last requestMark for this group.
	askedAt time.Duration
}

// beginBackups takes backups until the run ends. It does so for one seed in three.
func (w *world) beginBackups() {
	rng := rand.New(rand.NewPCG(w.options.Seed, 0x6261636b))
	if rng.IntN(3) > 0 {
		return
	}
	b := &backup{w: w, rng: rng}
	b.reset()
	w.every(func() time.Duration { return backupEvery }, b.turn)
}

func (b *backup) reset() {
	b.copies = make(map[raft.GroupID]*groupCopy)
	b.beganAt = 0
	b.cut = 0
}

// newCut discards the current cut, so that the following turns choose a new one.
func (b *backup) newCut() {
	b.beganAt = 0
	b.cut = 0
	for _, c := range b.copies {
		if c != nil {
			c.moment = 0
			c.cutIndex = 0
		}
	}
}

// turn advances the backup as far as it can without waiting.
func (b *backup) turn() {
	if b.w.done || b.awaitsGroups || !b.copyAll() {
		return
	}
	b.beganAt = cmp.Or(b.beganAt, b.w.now)
	if b.cut == 0 {
		if !b.allGroups(func(id raft.GroupID, c *groupCopy) bool { return c.moment != 0 || b.requestMark(id, c) }) {
			return
		}
		for _, c := range b.copies {
			b.cut = max(b.cut, c.moment)
		}
		b.cutPassedAt = b.w.now + cutLeadTime
	}
	if b.w.now < b.cutPassedAt {
		return
	}
	allMarked := b.allGroups(func(id raft.GroupID, c *groupCopy) bool { return c.cutIndex != 0 || b.requestMark(id, c) })
	if allMarked && b.allGroups(func(_ raft.GroupID, c *groupCopy) bool { return c.lastIndex >= c.cutIndex }) {
		b.askGroups()
	}
}

// allGroups calls the function check for every group, and reports whether all calls returned true.
func (b *backup) allGroups(check func(raft.GroupID, *groupCopy) bool) bool {
	ok := true
	for _, id := range slices.Sorted(maps.Keys(b.copies)) {
		ok = check(id, b.copies[id]) && ok
	}
	return ok
}

// copyAll brings the copy of each group up to date, and reports whether every group has a copy.
func (b *backup) copyAll() bool {
	n := b.w.nodes[b.rng.IntN(len(b.w.nodes))]
	if !n.up() || n.control.shardMap == nil {
		return false
	}
	for _, g := range n.control.shardMap.Groups {
		if _, known := b.copies[g.ID]; g.ID != raft.ConfigGroup && !known {
			b.copies[g.ID] = nil
			b.newCut()
		}
	}
	for id := range b.copies {
		// A removed group has handed its shards to other groups.
		if _, found := n.control.shardMap.Group(id); !found {
			delete(b.copies, id)
			b.newCut()
		}
	}
	return b.allGroups(func(id raft.GroupID, c *groupCopy) bool {
		n := b.randomNodeWith(id)
		switch {
		case n == nil:
			return c != nil
		case c == nil:
			b.copies[id] = n.copyGroup(id)
		default:
			entries, _, err := n.host.Applied(id, c.lastIndex, 0 /* term */, 1<<10 /* bytesMax */)
			if errors.Is(err, multiraft.ErrCompacted) {
				b.copies[id] = nil
				b.newCut()
				return false
			}
			if len(entries) > 0 {
				c.entries = append(c.entries, entries...)
				c.lastIndex = entries[len(entries)-1].Index
			}
		}
		return b.copies[id] != nil
	})
}

// randomNodeWith picks a random node. It returns nil unless that node has a replica of the group that a backup can
// read.
func (b *backup) randomNodeWith(id raft.GroupID) *node {
	n := b.w.nodes[b.rng.IntN(len(b.w.nodes))]
	if !n.up() || n.pausedUntil > b.w.now || n.host == nil || !n.kv.Born(id) || n.kv.GroupLevel(id) < protocol.Serving {
		return nil
	}
	return n
}

// copyGroup copies the state of this node's replica.
func (n *node) copyGroup(id raft.GroupID) *groupCopy {
	snapshot, err := n.host.Snapshot(id)
	if err != nil {
		return nil
	}
	defer snapshot.Close()
	c := &groupCopy{snapshotMark: snapshot.Mark, lastIndex: snapshot.Mark.Index}
	for {
		piece, err := snapshot.Next()
		if errors.Is(err, io.EOF) {
			return c
		}
		if statestore.IsDamage(err) {
			return nil
		}
		if err != nil {
			n.w.fail("Assertion", "node %d cannot copy group %d: %v", n.num, id, err)
			return nil
		}
		c.snapshotPieces = append(c.snapshotPieces, bytes.Clone(piece))
	}
}

// requestMark asks a random node to mark the cut, or for the group's moment if no cut is chosen yet. It always returns
// false, because the response arrives later, if at all.
func (b *backup) requestMark(id raft.GroupID, c *groupCopy) bool {
	n, cut := b.randomNodeWith(id), b.cut
	if n == nil || b.w.now < c.askedAt+markTimeout {
		return false
	}
	c.askedAt = b.w.now
	n.kv.MarkCut(id, cut, func(r *flotillav1.MarkResponse) {
		switch {
		case r.GetCode() != flotillav1.Code_OK || b.cut != cut || b.copies[id] != c:
		case cut == 0 && b.beganAt != 0:
			c.moment = max(r.GetMoment(), r.GetClock()+cutLeadTime.Milliseconds())
			c.askedAt = 0
		case cut != 0:
			c.cutIndex = raft.Index(r.GetIndex())
		}
	})
	n.runUntilIdle()
	return false
}

// askGroups asks the config group which groups exist. A group that was created during the backup may have received a
// shard before the cut.
func (b *backup) askGroups() {
	n := b.w.nodes[b.rng.IntN(len(b.w.nodes))]
	if !n.up() || n.host == nil || n.control.machine == nil {
		return
	}
	machine := n.control.machine
	b.awaitsGroups = true
	n.host.ReadIndex(raft.ConfigGroup, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) {
		b.awaitsGroups = false
		if err != nil {
			return
		}
		current := machine.Map()
		incomplete := slices.ContainsFunc(current.Groups, func(g shardmap.Group) bool { return g.ID != raft.ConfigGroup && b.copies[g.ID] == nil })
		if incomplete {
			b.newCut()
			return
		}
		b.finish(len(current.Shards))
	})
	n.runUntilIdle()
}

// finish adds the contents of the backup to the history, and starts the next backup.
func (b *backup) finish(shards int) {
	w := b.w
	keys, err := b.rebuild(shards)
	if err != nil {
		w.fail("Backup", "cut %d: %v", b.cut, err)
		return
	}
	o := w.txnBuilder.readAll()
	o.conditionsHeld = true
	o.backup = true
	o.then = slices.DeleteFunc(o.then, func(read *op) bool {
		record, found := keys[read.key]
		// The checks need the key's version, so leave out keys without one.
		return found && record.Version == 0 && usedOutsideTxns(read.key)
	})
	w.history.began(0 /* client */, b.beganAt, o)
	o.finish(w.now, outcomeOK)
	for _, read := range o.then {
		r := &flotillav1.Result{Status: flotillav1.Result_ABSENT}
		if record, found := keys[read.key]; found {
			r = &flotillav1.Result{Value: record.Value, Version: record.Version}
		}
		read.record(r)
	}
	w.counts.Backups++
	w.note("backup", 0, uint64(o.id), uint64(b.cut), o.String)
	b.reset()
}

// install loads the snapshot into a group of the rebuilt cluster.
func (g *groupCopy) install(c *rebuild.Cluster, id raft.GroupID) error {
	pieces := g.snapshotPieces
	return c.Install(id, g.snapshotMark, func() ([]byte, error) {
		if len(pieces) == 0 {
			return nil, io.EOF
		}
		piece := pieces[0]
		pieces = pieces[1:]
		return piece, nil
	})
}

// rebuild returns the keys that the cluster held at the cut.
func (b *backup) rebuild(shards int) (map[string]rebuild.Record, error) {
	c := rebuild.New(statestore.OpenModel(statestore.NewModel(), nil), b.cut, b.w.profile.shardLimits())
	for _, id := range slices.Sorted(maps.Keys(b.copies)) {
		g := b.copies[id]
		if err := g.install(c, id); err != nil {
			return nil, err
		}
		if reachedCut, err := c.Apply(id, g.entries); err != nil || !reachedCut {
			return nil, errors.Join(err, errors.New("the log ends before the cut"))
		}
	}
	keys := make(map[string]rebuild.Record)
	if err := c.Settle(shards); err != nil {
		return nil, err
	}
	for shard := range shards {
		err := c.Records(shardmap.ShardID(shard), 0 /* timeMs */, false /* visitPages */, func(r rebuild.Record) error {
			r.Value = bytes.Clone(r.Value)
			if r.Type == largestring.Type {
				r.Value = make([]byte, largestring.Decode(r.Value).Bytes)
			}
			keys[string(r.Name)] = r
			return nil
		})
		if err == nil {
			err = c.Records(shardmap.ShardID(shard), 0 /* timeMs */, true /* visitPages */, func(r rebuild.Record) error {
				if owner := keys[string(keyname.Owner(r.Name))]; owner.Type == largestring.Type {
					largestring.New(0, 0).CopyPage(owner.Value, keyname.PageNumber(r.Name), r.Value)
				}
				return nil
			})
		}
		if err != nil {
			return nil, err
		}
	}
	return keys, c.Close()
}
