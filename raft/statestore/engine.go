package statestore

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// engine is an ordered key-value store. Commits are atomic, visible at once and
// durable later. Keys include the replica's prefix. Ranges do not include their
// upper bound, and a nil bound means no bound.
type engine interface {
	// get returns a copy of a value. Here and elsewhere, the copy may use the memory of buf.
	get(key, buf []byte) (value []byte, ok bool, err error)
	// prefetch loads keys into the CPU's caches for a Prefetcher. It receives the hashes of keys without the prefix,
	// and may modify the slice.
	prefetch(prefix []byte, hashes []uint32)
	// waitsForDisk reports whether reads have recently had to wait for the disk.
	waitsForDisk() bool
	// lookAhead reads keys into the caches until their values exceed bytesMax, and returns
	// their size. It may modify the slice.
	lookAhead(r *Replica, keys [][]byte, bytesMax int) (bytes int)
	newIter(lo, hi []byte) (rawIter, error)
	// newDurableIter iterates over the data that would survive a crash now.
	newDurableIter(lo, hi []byte) (rawIter, error)
	// durableApplied returns the applied record that would be left after a crash now.
	durableApplied(prefix []byte) (value []byte, ok bool, err error)
	// newBatch starts a batch for a replica.
	newBatch(r *Replica) rawBatch
	// newView returns a short-lived view of the current state of [lo, hi), for use by one
	// goroutine.
	newView(lo, hi []byte) (rawView, error)
	// newReader is like newView, but its get may also show later commits.
	newReader(lo, hi []byte) (rawView, error)
	// newScanView is like newView; see Replica.ScanView.
	newScanView(lo, hi []byte) (rawView, error)
	// newSnapshot is like newView, but may be kept for a long time.
	newSnapshot(lo, hi []byte) (rawView, error)
	// newInstall starts to replace all of [lo, hi), including the applied record.
	newInstall(lo, hi []byte) rawInstall
	// newPatch is like newInstall for one range of a replica's keys. It keeps the applied record.
	newPatch(target span.Span) rawInstall
	// estimateBytes estimates the disk space that [lo, hi) takes.
	estimateBytes(lo, hi []byte) (int64, error)
	// bufferedBytes returns the size of the latest commits to a replica, which are only in
	// memory.
	bufferedBytes(prefix []byte) int
	// drainReplica empties the write buffer of a replica, without blocking its commits.
	drainReplica(prefix []byte) error
	// excise durably removes [lo, hi).
	excise(lo, hi []byte) error

	// damageRecord returns what the store knows about its damage.
	damageRecord() damageRecord

	// level returns the feature level that the store is prepared for. prepare raises it
	// durably.
	level() uint32
	prepare(level uint32) error

	flush() error
	asyncFlush() error
	close() error
}

// damageRecord has the marks of an engine's replicas, and its unreadable spans.
type damageRecord interface {
	// damaged returns the replicas that are marked as damaged. An install or an excise
	// removes a mark.
	damaged() *marks
	// unreadable returns the spans in which damage has been located.
	unreadable() span.Set
	// owners lists the replicas that may have data, without reading any.
	owners() []raft.ReplicaKey
	// SurvivesDamage reports whether the store continues after damage.
	SurvivesDamage() bool
	// contain durably marks a replica as damaged. It returns false if this store cannot continue after damage.
	contain(id raft.ReplicaKey, cause error) bool
	// different returns the replicas that are marked as differing from their groups.
	different() *marks
	markDifferent(id raft.ReplicaKey) error
	// unconfirmed returns the replicas that have the mark of Replica.SetUnconfirmed.
	unconfirmed() *marks
	setUnconfirmed(id raft.ReplicaKey, marked bool) error
	acceptDifference(id raft.ReplicaKey) error
}

// rawIter iterates over keys in order. Key and Value are valid until the next
// move. Value may have to read a blob file, and then Error says whether that has failed.
type rawIter interface {
	First() bool
	Last() bool
	Next() bool
	Prev() bool
	SeekGE(key []byte) bool
	SeekLT(key []byte) bool
	Valid() bool
	Key() []byte
	Value() []byte
	Error() error
	Close() error
}

// rawBatch collects changes to one replica. Reads include them. Range bounds include the
// replica's prefix, but single keys do not.
type rawBatch interface {
	// set sets the value of key to head followed by tail.
	set(key, head, tail []byte)
	delete(key []byte)
	deleteRange(lo, hi []byte)
	// bulk marks the batch as one that adds many new keys; see Batch.Bulk.
	bulk()
	// changes returns the number of changes. A key that was set twice may count
	// once.
	changes() int
	bytes() int
	get(key, buf []byte) (value []byte, ok bool, err error)
	newIter(lo, hi []byte) (rawIter, error)
	commit() error
	close()
}

// rawView is the state of a range at one moment.
type rawView interface {
	get(key, buf []byte) (value []byte, ok bool, err error)
	newIter(lo, hi []byte) (rawIter, error)
	close() error
}

// rawInstall receives the new content of a range, in ascending order. It is not
// visible before finish.
type rawInstall interface {
	add(key, value []byte) error
	// writtenBytes estimates the disk space that the added records take.
	writtenBytes() int64
	// finish durably replaces the range by what was added.
	finish() error
	// abort discards what was added. It may be called after finish has failed.
	abort() error
}
