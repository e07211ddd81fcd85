package topology

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// draft is a State that one log entry is changing. It copies each slice before the first change, because the
// previous State may still be read. It also tracks the records that change, so that only those are stored.
type draft struct {
	State
	// base is the state before the entry.
	base *State
	// decision is the ID of the decision that is being applied, or 0.
	decision DecisionID
	// author is the user who gave the order that is being applied, and authorHost the host of its client. Either may be
	// empty.
	author, authorHost string
	// copied has the kinds of records whose slices this entry has copied. touched has the records that it has changed.
	copied  map[recordKind]bool
	touched map[recordKey]bool
}

// newDraft starts the draft for the entry at index, with the entry's time stamp.
func newDraft(s *State, index raft.Index, stamp int64) *draft {
	d := &draft{State: *s, base: s, copied: make(map[recordKind]bool), touched: make(map[recordKey]bool)}
	d.Applied = index
	d.touchMeta()
	d.setTime(stamp)
	return d
}

// setTime sets the time from an entry's stamp. At feature level 1, the time never runs backward. From level 2 on,
// it does if the clocks were ahead and have been corrected. Future times in the records that are still in use are then
// set back too, so that nothing appears to have begun in the future.
func (d *draft) setTime(stamp int64) {
	aheadMs := d.Time - stamp
	if !d.Has(protocol.Level2) || !ClocksWereSetBack(d.Time, stamp) {
		d.Time = max(d.Time, stamp)
		return
	}
	d.Time = stamp
	for _, n := range d.Nodes {
		if n.Since > stamp {
			n.Since = stamp
			d.putNode(n)
		}
	}
	for _, o := range slices.Clone(d.Operations) {
		if o.At > stamp {
			o.At = stamp
			d.putOperation(o)
		}
	}
	for _, m := range slices.Clone(d.Moves) {
		if m.Started > stamp || m.Turn > stamp || m.Ended > stamp {
			m.Started, m.Turn, m.Ended = min(m.Started, stamp), min(m.Turn, stamp), min(m.Ended, stamp)
			d.putMove(m)
		}
	}
	setZoneArrival(d, d.zonesArriveUntil)
	d.setFailuresBack()
	d.setChecksBack(aheadMs)
	setMaintenancesBack(d, aheadMs)
	editHolds(d).clocksSetBack(aheadMs)
	d.addEvent("clocks-set-back", "cluster", fmt.Sprintf("the clocks were ahead by %v and are right again: the times of events before this one may be too late by that",
		time.Duration(aheadMs)*time.Millisecond))
}

// clockSlack is how far a stamp may be behind State.Time before the clocks count as corrected. The clocks of two
// leaders always differ a little.
const clockSlack = int64(time.Second / time.Millisecond)

// ClocksWereSetBack reports whether the time now is so far behind State.Time that the clocks count as corrected. Both
// times are in Unix milliseconds.
func ClocksWereSetBack(stateTime, now int64) bool { return stateTime-now > clockSlack }

// finish returns the new state and the sorted keys of the records to store. The state is a copy:
// a pointer into the draft would keep the draft in memory, and with it all earlier
// states.
func (d *draft) finish() (*State, []recordKey) {
	keys := make([]recordKey, 0, len(d.touched))
	for k := range d.touched {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b recordKey) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.id, b.id))
	})
	next := d.State
	return &next, keys
}

// hasChanged reports whether the entry has changed anything so far, apart from the meta record, which every entry
// changes.
func (d *draft) hasChanged() bool { return len(d.touched) > 1 }

func (d *draft) touchMeta() { d.touched[recordKey{kind: recordMeta}] = true }

// mapChanged gives the shard map a new revision.
func (d *draft) mapChanged() {
	d.Revision = d.Applied
	d.touchMeta()
}

// copyOnWrite copies a slice of the state when this entry changes it for the first time.
func copyOnWrite[T any](d *draft, kind recordKind, s []T) []T {
	if d.copied[kind] {
		return s
	}
	d.copied[kind] = true
	return append(make([]T, 0, len(s)+1), s...)
}

// put replaces the element of the sorted slice s that has the key of v, or inserts v.
func put[T storedElement](d *draft, s *[]T, v T) {
	k := v.key()
	*s = copyOnWrite(d, k.kind, *s)
	i, found := search(*s, k.id)
	if found {
		(*s)[i] = v
	} else {
		*s = slices.Insert(*s, i, v)
	}
	d.touched[k] = true
}

// remove deletes the element with the given ID from s.
func remove[T storedElement, ID ~uint64](d *draft, s *[]T, id ID) {
	var none T
	k := recordKey{none.key().kind, uint64(id)}
	*s = slices.DeleteFunc(copyOnWrite(d, k.kind, *s), func(v T) bool { return v.key() == k })
	d.touched[k] = true
}

// removeIfPresent is like remove, but touches no record if there is no such element.
func removeIfPresent[T storedElement, ID ~uint64](d *draft, s *[]T, id ID) {
	if _, exists := Find(*s, id); exists {
		remove(d, s, id)
	}
}

// removeOldest deletes the first element of s.
func removeOldest[T storedElement](d *draft, s *[]T) {
	d.touched[(*s)[0].key()] = true
	*s = (*s)[1:]
}

func (d *draft) setLevel(level uint32) {
	// Level 1 has no record.
	if level > protocol.Level1 {
		d.Level = level
		d.touched[recordKey{kind: recordLevel}] = true
		d.mapChanged()
	}
}

func (d *draft) putNode(n Node) {
	put(d, &d.Nodes, n)
	d.mapChanged()
}

func (d *draft) putGroup(g Group) {
	put(d, &d.Groups, g)
	d.mapChanged()
}

func (d *draft) deleteGroup(id raft.GroupID) {
	remove(d, &d.Groups, id)
	removeIfPresent(d, &d.Comparisons, id)
	removeIfPresent(d, &d.Placements, id)
	d.mapChanged()
}

// resetShards creates n shards that no group serves.
func (d *draft) resetShards(n int) {
	d.Shards = make([]shardmap.Assignment, n)
	d.copied[recordShards] = true
	for page := 0; page*shardsPerPage < n; page++ {
		d.touched[recordKey{recordShards, uint64(page)}] = true
	}
	d.mapChanged()
}

func (d *draft) setOwner(shard shardmap.ShardID, a shardmap.Assignment) {
	d.Shards = copyOnWrite(d, recordShards, d.Shards)
	d.Shards[shard] = a
	d.touched[recordKey{recordShards, uint64(shard) / shardsPerPage}] = true
	d.mapChanged()
}

// addConfig appends a config, and deletes the oldest if there are too many. A shard that the config leaves in its group
// gets its earlier pin back.
func (d *draft) addConfig(reason string, owners []raft.GroupID, pinned []shardmap.ShardID) {
	if previous := d.Config(); previous.Expected.Group != 0 && !previous.Noted {
		d.addEvent(NoteEffect{}.Kind(), "cluster", fmt.Sprintf("config %d was replaced before it was known what it brought", previous.Num))
	}
	pinned = carryPins(d, owners, pinned)
	c := Config{Num: d.Config().Num + 1, Created: d.Time, Reason: Clip(reason), Owners: owners, Pinned: pinned}
	c.Balancing = d.Config().Balancing
	for _, g := range d.DataGroups() {
		cg := ConfigGroup{ID: g.ID}
		for _, m := range g.Members {
			cg.Nodes = append(cg.Nodes, m.Node)
		}
		slices.Sort(cg.Nodes)
		c.Groups = append(c.Groups, cg)
	}
	put(d, &d.Configs, c)
	if len(d.Configs) > configsKept(len(owners)) {
		removeOldest(d, &d.Configs)
	}
	d.cancelQueuedMoves(owners)
	d.mapChanged()
}

// configsKept returns how many configs are kept if each has this number of shards.
func configsKept(shards int) int {
	return max(configsMin, min(configsMax, configOwnersMax/max(1, shards)))
}

// ownersForNewConfig returns the owners that a new config starts from. At feature level 1, the result is empty if the
// config group was recovered from before its first config. The new config then has no owners either.
func (s *State) ownersForNewConfig() []raft.GroupID {
	if s.Has(protocol.Level2) {
		return s.Owners()
	}
	return s.Config().Owners
}

// cancelQueuedMoves cancels the moves that have not begun and whose shard is now assigned to
// another group. The planner then plans the right move.
func (d *draft) cancelQueuedMoves(owners []raft.GroupID) {
	if len(owners) == 0 {
		// The config has no owners; see State.owners.
		return
	}
	for _, m := range d.Moves {
		if m.Active() && !m.Begun && owners[m.Shard] != m.To {
			m.State, m.Ended = MoveCancelled, d.Time
			d.putMove(m)
			d.addMoveEvent(m, "move-cancelled", fmt.Sprintf("before it began shard %d was wanted at group %d", m.Shard, owners[m.Shard]))
		}
	}
}

func (d *draft) putMove(m Move) { put(d, &d.Moves, m) }

func (d *draft) putDoubt(doubt Doubt) {
	put(d, &d.Doubts, doubt)
	// A new map makes the nodes ask again whether their replicas were removed.
	d.mapChanged()
}

func (d *draft) removeDoubt(id raft.GroupID) {
	remove(d, &d.Doubts, id)
	d.mapChanged()
}

// nextOperation allocates an operation ID.
func (d *draft) nextOperation() OperationID {
	d.LastOperation++
	d.touchMeta()
	return d.LastOperation
}

// withID assigns an ID to an operation that takes effect when it is committed.
func (d *draft) withID(o Operation) Operation {
	o.ID = d.nextOperation()
	return o
}

// addPending gives an operation its ID and leaves it for the reconciler to send.
func (d *draft) addPending(o Operation) {
	o = d.withID(o)
	d.putOperation(o)
	id, _ := o.Group()
	d.addOperationEvent(o, o.Body.Kind(), SubjectGroup(id), o.Reason)
}

// putOperation adds a pending operation or replaces it.
func (d *draft) putOperation(o Operation) { put(d, &d.Operations, o) }

// endOperation removes an operation from the pending ones and records how it ended.
func (d *draft) endOperation(o Operation, done bool, detail string) {
	remove(d, &d.Operations, o.ID)
	id, _ := o.Group()
	kind := o.Body.Kind() + "-done"
	if !done {
		kind = o.Body.Kind() + "-refused"
	}
	d.addOperationEvent(o, kind, SubjectGroup(id), detail)
}
