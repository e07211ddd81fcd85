package peer

import (
	"bytes"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// delivery is a snapshot or a batch of entries, to be written to applyCh. For
// a batch, commandsBefore is the number of commands that precede it.
type delivery struct {
	snapshot       *snapshot
	entries        []raft.Entry
	commandsBefore int
	// through is the log index of the last entry, or of the snapshot.
	through raft.Index
}

// applier writes to applyCh in its own goroutine, so that a slow reader does not block the peer and may call its
// methods. Its queue is bounded by raft.Options.MaxUnappliedBytes.
type applier struct {
	applyCh chan ApplyMsg
	stop    chan struct{}
	// onApplied is called after each delivery, with no lock held.
	onApplied func(through raft.Index)
	wake      chan struct{}

	// mu guards queue.
	mu    sync.Mutex
	queue []delivery
}

func newApplier(applyCh chan ApplyMsg, stop chan struct{}, onApplied func(raft.Index)) *applier {
	return &applier{applyCh: applyCh, stop: stop, onApplied: onApplied, wake: make(chan struct{}, 1)}
}

// push queues d. A snapshot supersedes all queued deliveries, so the queue does not grow even if the reader has
// stopped.
func (a *applier) push(d delivery) {
	a.mu.Lock()
	if d.snapshot != nil {
		a.queue = nil
	}
	a.queue = append(a.queue, d)
	a.mu.Unlock()
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

func (a *applier) pop() (delivery, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.queue) == 0 {
		return delivery{}, false
	}
	d := a.queue[0]
	a.queue = a.queue[1:]
	return d, true
}

func (a *applier) run() {
	for {
		d, ok := a.pop()
		if !ok {
			select {
			case <-a.wake:
				continue
			case <-a.stop:
				return
			}
		}
		if !a.deliver(&d) {
			return
		}
		a.onApplied(d.through)
	}
}

// deliver writes d to applyCh. It returns false if the peer was killed.
func (a *applier) deliver(d *delivery) bool {
	if s := d.snapshot; s != nil {
		return a.write(ApplyMsg{SnapshotValid: true, Snapshot: bytes.Clone(s.data), SnapshotTerm: int(s.term), SnapshotIndex: s.commandCount})
	}
	commandIndex := d.commandsBefore
	for i := range d.entries {
		if d.entries[i].Kind != raft.EntryCommand {
			continue
		}
		commandIndex++
		// Clone: the log still uses the entry's bytes.
		if !a.write(ApplyMsg{CommandValid: true, Command: bytes.Clone(d.entries[i].Data), CommandIndex: commandIndex, CommandTerm: int(d.entries[i].Term)}) {
			return false
		}
	}
	return true
}

func (a *applier) write(m ApplyMsg) bool {
	select {
	case <-a.stop:
		return false
	default:
	}
	select {
	case a.applyCh <- m:
		return true
	case <-a.stop:
		return false
	}
}
