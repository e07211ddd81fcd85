package statestore

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// markName is the name of the file that marks a replica, with its group and its replica id.
	markName = "DAMAGED-%d-%d"
	// reportsMax limits the reports that wait. Further ones are dropped, and the next failed read repeats them.
	// It is small, because most reports are about the same block, and each may cause a table to be read.
	reportsMax = 2
	// retryPause slows down a compaction that keeps failing, because Pebble repeats it at once.
	retryPause = 250 * time.Millisecond
	// locateRest is the pause after damage was located, as a multiple of the time that it took.
	locateRest = 10
)

// containment is what a store needs to continue with damaged tables.
type containment struct {
	dir      string
	log      *slog.Logger
	onDamage func(raft.ReplicaKey)
	marks    marks
	reports  chan pebble.DataCorruptionInfo
	// turn has an element while a replica is being marked or replaced. So damage of an old state never marks a new one.
	turn chan struct{}
	// retries is true if background work has failed on damage, and its next attempt has not been delayed yet.
	retries atomic.Bool
	// different has the replicas that differ from their groups. They are in marks too.
	different marks
}

// openContainment reads the marks of a store.
func openContainment(o Options) (*containment, error) {
	c := &containment{
		dir: o.Dir, log: o.Logger, onDamage: o.OnDamage,
		reports: make(chan pebble.DataCorruptionInfo, reportsMax), turn: make(chan struct{}, 1),
	}
	names, err := o.FS.List(o.Dir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", o.Dir, err)
	}
	for _, name := range names {
		var id raft.ReplicaKey
		_, err := fmt.Sscanf(name, markName, &id.Group, &id.Replica)
		if err == nil && name == fmt.Sprintf(markName, id.Group, id.Replica) {
			c.marks.add(id)
		}
	}
	c.loadDifferent(names)
	return c, nil
}

// inTurn runs do while no other replica is being marked or replaced.
func (c *containment) inTurn(do func() error) error {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	return do()
}

// contains reports whether the store tries to continue after damage. Below level 5 it does not, because an older
// release would ignore the marks, and its leaders would repair nothing.
func (e *pebbleEngine) contains() bool {
	return e.damage.onDamage != nil && e.level() >= protocol.Level5
}

// listenForDamage changes a listener that stops the store, so that it reports damaged tables to locateLoop.
func (e *pebbleEngine) listenForDamage(l *pebble.EventListener) {
	stopping := *l
	l.DataCorruption = func(info pebble.DataCorruptionInfo) {
		if !e.contains() {
			stopping.DataCorruption(info)
			return
		}
		select {
		case e.damage.reports <- info:
		default:
		}
		if e.damage.retries.Swap(false) {
			e.rest(retryPause) // BackgroundError cannot wait, because it runs under Pebble's lock.
		}
	}
	l.BackgroundError = func(err error) {
		if pebble.ExtractDataCorruptionInfo(err) == nil || !e.contains() || e.stop.Err() != nil {
			stopping.BackgroundError(err)
			return
		}
		e.damage.retries.Store(true)
	}
	l.WriteStallBegin = func(info pebble.WriteStallBeginInfo) {
		if strings.Contains(info.Reason, "L0") && len(e.damage.marks.list()) > 0 {
			e.stop.Fail(errors.New("stored data is damaged, and has blocked compactions for so long that no replica can write"))
		}
	}
}

// rest waits for d. It returns false at once if the store closes.
func (e *pebbleEngine) rest(d time.Duration) bool {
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

// locateLoop marks the replicas that reported damage belongs to. If that is not possible, it stops the store.
func (e *pebbleEngine) locateLoop() {
	for {
		select {
		case info := <-e.damage.reports:
			var took time.Duration
			err := e.damage.inTurn(func() error {
				began := time.Now()
				defer func() { took = time.Since(began) }()
				return e.stop.Try(func() error { return e.markOwners(info) })
			})
			if err != nil {
				e.stop.Fail(fmt.Errorf("stored data is damaged: %s: %w: %w", info.Path, err, info.Details))
				return
			}
			e.rest(locateRest * took)
		case <-e.closing:
			return
		}
	}
}

func (e *pebbleEngine) markOwners(info pebble.DataCorruptionInfo) error {
	owners, err := e.locate(info)
	for _, id := range owners {
		err = errors.Join(err, e.mark(id, fmt.Errorf("%s: %w", info.Path, info.Details)))
	}
	return err
}

func (e *pebbleEngine) damaged() *marks { return &e.damage.marks }

func (e *pebbleEngine) contain(id raft.ReplicaKey, cause error) bool {
	return e.contains() && e.stop.Err() == nil && e.damage.inTurn(func() error { return e.mark(id, cause) }) == nil
}

func (e *pebbleEngine) markPath(id raft.ReplicaKey) string {
	return e.fs.PathJoin(e.damage.dir, fmt.Sprintf(markName, id.Group, id.Replica))
}

// mark durably marks a replica as damaged. The caller has the turn.
func (e *pebbleEngine) mark(id raft.ReplicaKey, cause error) error {
	if e.damage.marks.has(id) {
		return nil
	}
	e.damage.log.Error("the data of a replica is damaged", "group", id.Group, "replica", id.Replica, "err", cause.Error())
	if err := disk.WriteFile(e.fs, e.markPath(id), nil); err != nil {
		return e.failed(fmt.Errorf("mark a damaged replica: %w", err))
	}
	e.damage.marks.add(id)
	e.damage.onDamage(id)
	return nil
}

// unmark durably removes the mark of a replica, if it has one. The caller has the turn.
func (e *pebbleEngine) unmark(id raft.ReplicaKey) error {
	if !e.damage.marks.has(id) {
		return nil
	}
	if err := e.unmarkDifferent(id); err != nil {
		return err
	}
	err := e.fs.Remove(e.markPath(id))
	if err == nil || isNotExist(err) {
		err = disk.SyncDir(e.fs, e.damage.dir)
	}
	if err != nil {
		return e.failed(fmt.Errorf("remove the mark of a damaged replica: %w", err))
	}
	e.damage.marks.remove(id)
	return nil
}
