package statestore

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// markName is the format of the name of the file that marks a replica as damaged. Its
// arguments are the group ID and the replica ID.
const markName = "DAMAGED-%d-%d"

// containment is the state that lets a store keep running with damaged tables.
type containment struct {
	dir      string
	log      *slog.Logger
	onDamage func(raft.ReplicaKey)
	onMended func(raft.ReplicaKey)
	replicas func() []raft.ReplicaKey
	// prepareOnDamage is true if the store raises its own feature level before it writes its first mark.
	prepareOnDamage bool
	marks           marks
	damageMap       atomic.Pointer[damageMap]
	reports         reports
	// damageFound wakes mendLoop after new damage was found.
	damageFound chan struct{}
	// repairLock is a semaphore that is held while a replica is being marked or replaced. It
	// ensures that damage in an old state never marks the new state.
	repairLock chan struct{}
	// different has the replicas that differ from their groups. They are in marks too.
	different marks
	// unconfirmed has the marks of SetUnconfirmed, which do not mean damage.
	unconfirmed marks
	// recordless holds the replicas whose applied record was unreadable when Replica.Contain marked them. They run
	// without knowing their state, so they stay marked until an Install or the next Open, even if the damage goes away.
	recordless marks
	// unlocated has the marked replicas for which the store does not know yet which keys are unreadable. They stay in
	// this set until the method recheck has read their files.
	unlocated marks
}

// openContainment reads the marks and the damage map of a store.
func openContainment(o Options) (*containment, error) {
	c := &containment{
		dir: o.Dir, log: o.Logger, onDamage: o.OnDamage, onMended: o.OnMended, replicas: o.Replicas, prepareOnDamage: o.PrepareOnDamage,
		reports: reports{added: make(chan struct{}, 1)}, damageFound: make(chan struct{}, 1), repairLock: make(chan struct{}, 1),
	}
	names, err := o.FS.List(o.Dir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", o.Dir, err)
	}
	c.marks.load(names, markName)
	c.marks.load(names, differentName)
	c.different.load(names, differentName)
	c.unconfirmed.load(names, unconfirmedName)
	return c, c.loadMap(o.FS)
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

// survivesDamage reports whether the store tries to continue after damage. Below level 5 it
// does not, because an older release would ignore the marks, and a Raft leader of that release would not
// repair a marked replica.
func (e *pebbleEngine) survivesDamage() bool {
	return e.damage.onDamage != nil && (e.damage.prepareOnDamage || e.level() >= protocol.Level5)
}

// writeMark durably creates a mark file. With PrepareOnDamage it first raises the store's
// level, so that releases that would ignore the mark cannot open the store.
func (e *pebbleEngine) writeMark(path string) error {
	if e.damage.prepareOnDamage {
		if err := e.prepare(protocol.Level5); err != nil {
			return err
		}
	}
	return disk.WriteFile(e.fs, path, nil)
}

// sleep waits for d and returns true. If the store closes, it returns false at once.
func (e *pebbleEngine) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-e.closing:
	}
	return !e.isClosing()
}

func (e *pebbleEngine) isClosing() bool {
	select {
	case <-e.closing:
		return true
	default:
		return false
	}
}

// closedErr returns ErrClosed once the store closes.
func (e *pebbleEngine) closedErr() error {
	if e.isClosing() {
		return ErrClosed
	}
	return nil
}

// resumeContainment locates the damage that was known before Open, and the damage in the
// given files.
func (e *pebbleEngine) resumeContainment(files []uint64) error {
	if !e.survivesDamage() {
		return nil
	}
	defer signal(e.damage.damageFound)
	e.dropKeptFiles()
	for _, id := range e.damage.marks.list() {
		if !e.different().has(id) {
			e.damage.unlocated.add(id)
		}
	}
	return e.examine(slices.AppendSeq(files, maps.Keys(e.damage.damageMap.Load().files))...)
}

// examine reads files to locate their damage, and brings the damage map and the marks up to date. The caller holds
// repairLock.
func (e *pebbleEngine) examine(files ...uint64) error {
	damageByFile := make(map[uint64]fileDamage)
	for _, file := range files {
		d, err := e.locate(file)
		if err != nil {
			return fmt.Errorf("locate the damage in %s: %w", e.damagedPath(file, d), err)
		}
		damageByFile[file] = d
	}
	oldFiles := e.damage.damageMap.Load().files
	if err := e.changeMap(func(m *damageMap) { maps.Copy(m.files, damageByFile) }); err != nil {
		return err
	}
	// rescueApplied rewrites the applied records in damaged spans. Give it only the spans that have changed. A
	// failed rescue is reported as damage, and must not trigger another rescue.
	var changedSpans span.Set
	for file, d := range e.damage.damageMap.Load().files {
		if !slices.EqualFunc(d.spans, oldFiles[file].spans, span.Span.Equal) {
			changedSpans = changedSpans.With(d.spans...)
		}
		if !oldFiles[file].exists() {
			e.damage.log.Error("a file is damaged", "file", e.damagedPath(file, d), "unreadable_ranges", len(d.spans), "err", d.cause.Error())
			signal(e.damage.damageFound)
		}
	}
	return errors.Join(e.rescueApplied(changedSpans, e.owners()), e.updateMarks())
}

// owners returns the replicas that may have data in the store, sorted. These are the replicas of Options.Replicas.
// A removed replica is included too if it is still marked, or if a damaged span begins or ends in its keys.
// The result is nil if the store does not survive damage.
func (e *pebbleEngine) owners() []raft.ReplicaKey {
	if !e.survivesDamage() {
		return nil
	}
	var ids marks
	for _, id := range slices.Concat(e.damage.replicas(), e.damage.marks.list()) {
		ids.add(id)
	}
	for _, s := range e.damage.damageMap.Load().inFiles() {
		ids.add(splitPrefix(s.Lo))
		if len(s.Hi) > prefixBytes {
			ids.add(splitPrefix(s.Hi))
		}
	}
	return ids.list()
}

// updateMarks marks the replicas that have unreadable spans, and removes the marks that no
// longer apply. The caller holds repairLock.
func (e *pebbleEngine) updateMarks() error {
	c, unreadable := e.damage, e.unreadable()
	if len(unreadable)+len(c.marks.list()) == 0 {
		return nil
	}
	for _, id := range e.owners() {
		switch {
		case unreadable.Overlaps(spanOf(id)):
			c.unlocated.remove(id)
			if err := e.mark(id, e.causeOf(id)); err != nil {
				return err
			}
		case c.marks.has(id) && !c.different.has(id) && !c.recordless.has(id) && !c.unlocated.has(id):
			if err := e.unmark(id); err != nil {
				return err
			}
			c.log.Info("the data of a damaged replica is readable again", "group", id.Group, "replica", id.Replica)
			c.onMended(id)
		}
	}
	return nil
}

// causeOf says why a replica has unreadable spans.
func (e *pebbleEngine) causeOf(id raft.ReplicaKey) error {
	for file, d := range e.damage.damageMap.Load().files {
		if d.spans.Overlaps(spanOf(id)) {
			return fmt.Errorf("%s: %w", e.damagedPath(file, d), d.cause)
		}
	}
	return errHole
}

func (e *pebbleEngine) damaged() *marks { return &e.damage.marks }

func (e *pebbleEngine) contain(id raft.ReplicaKey, cause error) bool {
	return e.survivesDamage() && e.stop.Err() == nil && e.damage.withRepairLock(func() error {
		if _, _, err := e.get(spanOf(id).Lo, nil); err != nil {
			e.damage.recordless.add(id)
		}
		if !e.damage.marks.has(id) {
			e.damage.unlocated.add(id)
			signal(e.damage.damageFound)
		}
		return e.mark(id, cause)
	}) == nil
}

func (e *pebbleEngine) markPath(id raft.ReplicaKey) string {
	return e.fs.PathJoin(e.damage.dir, fmt.Sprintf(markName, id.Group, id.Replica))
}

// mark durably marks a replica as damaged. The caller holds repairLock.
func (e *pebbleEngine) mark(id raft.ReplicaKey, cause error) error {
	if e.damage.marks.has(id) {
		return nil
	}
	e.damage.log.Error("the data of a replica is damaged", "group", id.Group, "replica", id.Replica, "err", cause.Error())
	if err := e.writeMark(e.markPath(id)); err != nil {
		return e.fail(fmt.Errorf("mark a damaged replica: %w", err))
	}
	e.damage.marks.add(id)
	e.damage.onDamage(id)
	return nil
}

// unmark durably removes the mark of a replica, if it has one. The caller holds repairLock.
func (e *pebbleEngine) unmark(id raft.ReplicaKey) error {
	if !e.damage.marks.has(id) {
		return nil
	}
	if err := e.unmarkDifferent(id); err != nil {
		return err
	}
	if err := e.removeDurably(e.markPath(id)); err != nil {
		return e.fail(fmt.Errorf("remove the mark of a damaged replica: %w", err))
	}
	e.damage.recordless.remove(id)
	e.damage.unlocated.remove(id)
	e.damage.marks.remove(id)
	return nil
}

// unmarkIfRepaired removes the mark of a replica after a patch, unless it needs further repairs. The caller holds repairLock.
func (e *pebbleEngine) unmarkIfRepaired(id raft.ReplicaKey) error {
	if e.different().has(id) || e.unreadable().Overlaps(spanOf(id)) {
		return nil
	}
	return e.unmark(id)
}
