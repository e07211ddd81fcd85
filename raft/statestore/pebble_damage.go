package statestore

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// markName is the format of the name of the file that marks a replica as damaged. Its
// arguments are the group ID and the replica ID.
const markName = "DAMAGED-%d-%d"

// containment is the state that lets a store keep running with corrupt files. It records which key ranges (spans) are
// unreadable, and marks their replicas. A mark is an empty file that flags a replica as damaged until it is repaired. The
// store's owner is told of each mark, and fetches the data from other replicas. Local repairs are the job of repairer.
type containment struct {
	fs    vfs.FS
	life  *lifetime
	level *featureLevel
	// files, db and buffers are set while the store opens.
	files   *pebblefiles.Files
	db      *pebble.DB
	buffers *buffers

	dir        string
	log        *slog.Logger
	onDamage   func(raft.ReplicaKey)
	onRepaired func(raft.ReplicaKey)
	replicas   func() []raft.ReplicaKey
	// prepareOnDamage is true if the store raises its own feature level before it writes its first mark.
	prepareOnDamage bool
	marks           marks
	damageMap       currentDamageMap
	reports         reports
	// damageFound wakes repairLoop after new damage was found.
	damageFound chan struct{}
	// repairLock is a semaphore that is held while a replica is being marked or replaced. It
	// ensures that damage in an old state never marks the new state.
	repairLock chan struct{}
	// differentMarks has the replicas that differ from their groups. They are in marks too.
	differentMarks marks
	// unconfirmedMarks has the marks of SetUnconfirmed, which do not mean damage.
	unconfirmedMarks marks
	// recordless holds the replicas whose applied record was unreadable when Replica.Contain marked them. They run
	// without knowing their state, so they stay marked until an Install or the next Open, even if the damage goes away.
	recordless marks
	// unlocated has the marked replicas for which the store does not know yet which keys are unreadable. They stay in
	// this set until repairer.recheck has read their files.
	unlocated marks
}

// openContainment reads the marks and the damage map of a store.
func openContainment(o Options, life *lifetime, level *featureLevel) (*containment, error) {
	c := &containment{
		fs: o.FS, life: life, level: level,
		dir: o.Dir, log: o.Logger, onDamage: o.OnDamage, onRepaired: o.OnMended, replicas: o.Replicas, prepareOnDamage: o.PrepareOnDamage,
		reports: reports{added: make(chan struct{}, 1)}, damageFound: make(chan struct{}, 1), repairLock: make(chan struct{}, 1),
	}
	names, err := o.FS.List(o.Dir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", o.Dir, err)
	}
	c.marks.load(names, markName)
	c.marks.load(names, differentName)
	c.differentMarks.load(names, differentName)
	c.unconfirmedMarks.load(names, unconfirmedName)
	return c, c.loadMap()
}

// load adds the replicas whose group ID and replica ID appear in a file name of the given
// format.
func (m *marks) load(names []string, format string) {
	for _, name := range names {
		var id raft.ReplicaKey
		_, err := fmt.Sscanf(name, format, &id.Group, &id.Replica)
		if err == nil && name == fmt.Sprintf(format, id.Group, id.Replica) {
			m.add(id)
		}
	}
}

// withRepairLock calls the function work while no other replica is being marked or replaced.
func (c *containment) withRepairLock(work func() error) error {
	c.repairLock <- struct{}{}
	defer func() { <-c.repairLock }()
	return work()
}

// SurvivesDamage reports whether the store tries to continue after damage. Below level 5 it
// does not, because an older release would ignore the marks, and a Raft leader of that release would not
// repair a marked replica.
func (c *containment) SurvivesDamage() bool {
	return c.onDamage != nil && (c.prepareOnDamage || c.level.current() >= protocol.Level5)
}

// writeMark durably creates a mark file. With PrepareOnDamage it first raises the store's
// level, so that releases that would ignore the mark cannot open the store.
func (c *containment) writeMark(path string) error {
	if c.prepareOnDamage {
		if err := c.level.prepare(protocol.Level5); err != nil {
			return err
		}
	}
	return disk.WriteFile(c.fs, path, nil)
}

// resume locates the damage that was known before Open, and the damage in the
// given files.
func (c *containment) resume(files []uint64) error {
	if !c.SurvivesDamage() {
		return nil
	}
	defer wakeup.Send(c.damageFound)
	c.dropKeptFiles()
	for _, id := range c.marks.list() {
		if !c.differentMarks.has(id) {
			c.unlocated.add(id)
		}
	}
	return c.examine(slices.AppendSeq(files, maps.Keys(c.damageMap.Load().files))...)
}

// examine reads files to locate their damage, and brings the damage map and the marks up to date. The caller holds
// repairLock.
func (c *containment) examine(files ...uint64) error {
	damageByFile := make(map[uint64]pebblefiles.Damage)
	for _, file := range files {
		d, err := c.files.Locate(file)
		if err != nil {
			return fmt.Errorf("locate the damage in %s: %w", c.files.DamagedPath(file, d), err)
		}
		damageByFile[file] = d
	}
	oldFiles := c.damageMap.Load().files
	if err := c.changeMap(func(m *damageMap) { maps.Copy(m.files, damageByFile) }); err != nil {
		return err
	}
	// rescueApplied rewrites the applied records in damaged spans. Give it only the spans that have changed. A
	// failed rescue is reported as damage, and must not trigger another rescue.
	var changedSpans span.Set
	for file, d := range c.damageMap.Load().files {
		if !slices.EqualFunc(d.Spans, oldFiles[file].Spans, span.Span.Equal) {
			changedSpans = changedSpans.With(d.Spans...)
		}
		if !oldFiles[file].Exists() {
			c.log.Error("a file is damaged", "file", c.files.DamagedPath(file, d), "unreadable_ranges", len(d.Spans), "err", fmt.Sprint(d.Cause))
			wakeup.Send(c.damageFound)
		}
	}
	return errors.Join(c.rescueApplied(changedSpans, c.owners()), c.updateMarks())
}

// owners returns the replicas that may have data in the store, sorted. These are the replicas of Options.Replicas.
// A removed replica is included too if it is still marked, or if a damaged span begins or ends in its keys.
// The result is nil if the store does not survive damage.
func (c *containment) owners() []raft.ReplicaKey {
	if !c.SurvivesDamage() {
		return nil
	}
	var ids marks
	for _, id := range slices.Concat(c.replicas(), c.marks.list()) {
		ids.add(id)
	}
	for _, s := range c.damageMap.Load().inFiles() {
		ids.add(splitPrefix(s.Lo))
		if len(s.Hi) > prefixBytes {
			ids.add(splitPrefix(s.Hi))
		}
	}
	return ids.list()
}

// updateMarks marks the replicas that have unreadable spans, and removes the marks that no
// longer apply. The caller holds repairLock.
func (c *containment) updateMarks() error {
	unreadable := c.unreadable()
	if len(unreadable)+len(c.marks.list()) == 0 {
		return nil
	}
	for _, id := range c.owners() {
		switch {
		case unreadable.Overlaps(spanOf(id)):
			c.unlocated.remove(id)
			if err := c.mark(id, c.causeOf(id)); err != nil {
				return err
			}
		case c.marks.has(id) && !c.differentMarks.has(id) && !c.recordless.has(id) && !c.unlocated.has(id):
			if err := c.unmark(id); err != nil {
				return err
			}
			c.log.Info("the data of a damaged replica is readable again", "group", id.Group, "replica", id.Replica)
			c.onRepaired(id)
		}
	}
	return nil
}

// causeOf says why a replica has unreadable spans.
func (c *containment) causeOf(id raft.ReplicaKey) error {
	for file, d := range c.damageMap.Load().files {
		if d.Spans.Overlaps(spanOf(id)) {
			return fmt.Errorf("%s: %w", c.files.DamagedPath(file, d), d.Cause)
		}
	}
	return errHole
}

func (c *containment) damaged() *marks { return &c.marks }

func (c *containment) contain(id raft.ReplicaKey, cause error) bool {
	return c.SurvivesDamage() && c.life.stop.Err() == nil && c.withRepairLock(func() error {
		prefix := spanOf(id).Lo
		if _, _, err := c.buffers.forKey(prefix).get(prefix, nil); err != nil {
			c.recordless.add(id)
		}
		if !c.marks.has(id) {
			c.unlocated.add(id)
			wakeup.Send(c.damageFound)
		}
		return c.mark(id, cause)
	}) == nil
}

func (c *containment) markPath(id raft.ReplicaKey) string {
	return c.fs.PathJoin(c.dir, fmt.Sprintf(markName, id.Group, id.Replica))
}

// mark durably marks a replica as damaged. The caller holds repairLock.
func (c *containment) mark(id raft.ReplicaKey, cause error) error {
	if c.marks.has(id) {
		return nil
	}
	c.log.Error("the data of a replica is damaged", "group", id.Group, "replica", id.Replica, "err", cause.Error())
	if err := c.writeMark(c.markPath(id)); err != nil {
		return c.life.fail(fmt.Errorf("mark a damaged replica: %w", err))
	}
	c.marks.add(id)
	c.onDamage(id)
	return nil
}

// unmark durably removes the mark of a replica, if it has one. The caller holds repairLock.
func (c *containment) unmark(id raft.ReplicaKey) error {
	if !c.marks.has(id) {
		return nil
	}
	if err := c.unmarkDifferent(id); err != nil {
		return err
	}
	if err := c.removeDurably(c.markPath(id)); err != nil {
		return c.life.fail(fmt.Errorf("remove the mark of a damaged replica: %w", err))
	}
	c.recordless.remove(id)
	c.unlocated.remove(id)
	c.marks.remove(id)
	return nil
}

// unmarkIfRepaired removes the mark of a replica after a patch, unless it needs further repairs. The caller holds repairLock.
func (c *containment) unmarkIfRepaired(id raft.ReplicaKey) error {
	if c.differentMarks.has(id) || c.unreadable().Overlaps(spanOf(id)) {
		return nil
	}
	return c.unmark(id)
}

// tryOrWarn runs background work and logs a failure. The work will be repeated later.
func (c *containment) tryOrWarn(work func() error) {
	if err := c.life.stop.Try(work); err != nil && !c.life.isClosing() && c.life.stop.Err() == nil {
		c.log.Warn("could not handle damaged data, and will try again", "err", err.Error())
	}
}

// rescueApplied writes the applied records in damaged spans again, if memory still has them. A replica that starts
// without its applied record may be unable to vote. The caller holds repairLock.
func (c *containment) rescueApplied(damaged span.Set, owners []raft.ReplicaKey) error {
	anyRescued := false
	for _, id := range owners {
		if prefix := spanOf(id).Lo; damaged.Contains(prefix) && c.files.NewestValue(prefix) == nil {
			anyRescued = c.buffers.rewriteKey(prefix) == nil || anyRescued
		}
	}
	if !anyRescued {
		return nil
	}
	_, err := c.db.AsyncFlush()
	return err
}

// finishReplace updates the map and the marks after a span of a replica has been replaced durably. The caller holds repairLock.
func (c *containment) finishReplace(target span.Span, unmark func(raft.ReplicaKey) error) error {
	if err := c.changeMap(func(m *damageMap) { m.holes = m.holes.Without(target) }); err != nil {
		return err
	}
	if err := unmark(splitPrefix(target.Lo)); err != nil {
		return err
	}
	return c.updateMarks()
}
