package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// Options configures a Store. Dir and OnFatal are required.
type Options struct {
	Dir string
	// FS is the file system. The default is the operating system's.
	FS vfs.FS
	// Logger defaults to slog.Default.
	Logger *slog.Logger
	// OnFatal is called once, in its own goroutine, when the disk has failed. It
	// must end the process. It may be called before Open returns.
	OnFatal func(error)
	// OnDamage, if set, lets the store continue after a read has met a damaged entry. It is called for each such read, and
	// must not block. The owner then has to check the files that Store.Files marks as Suspect.
	OnDamage func()
	// Applied, if set, returns how far the state machine of each given replica has
	// applied its log. Open can then continue without damaged entries that are no
	// longer needed. Open calls the function only if entries are missing, and
	// passes all replicas. If the function fails, Open fails too, and does not
	// truncate the log.
	Applied func([]raft.ReplicaKey) (map[raft.ReplicaKey]Applied, error)
	// Metrics, if set, is informed of each sync.
	Metrics Metrics

	// QueueBytes is the size of queued writes above which Append blocks. The default is 64 MiB.
	QueueBytes int
	// TailBytes limits the cache of recent entries, which all groups share. The default is 8 MiB.
	TailBytes int
	// SegmentBytes is the full size of a segment; the first few are smaller. The default is 16 MiB.
	SegmentBytes int64
	// EvidenceEvery is the longest delay before a sync is recorded in the evidence
	// file, which lets Open detect that the log has lost its end. The default is
	// one second.
	EvidenceEvery time.Duration
}

// Metrics receives the store's measurements. Its methods are called from the
// store's goroutines and must not block.
type Metrics interface {
	// Synced reports one sync: the number and total size of the requests that it made durable, and how long it took.
	Synced(requests, bytes int, took time.Duration)
}

const (
	queueBytesDefault = 64 << 20
	tailBytesDefault  = 8 << 20
	segmentDefault    = 16 << 20
	// turnBytesMax limits one frame, because a larger one would delay the writes
	// after it.
	turnBytesMax = 8 << 20
)

var (
	// ErrClosed means that the store is closed.
	ErrClosed = errors.New("log store is closed")
	// ErrOldReplica means that the group has already had a replica with this id or a higher one.
	ErrOldReplica = errors.New("replica id was used before")
	// ErrNoReplica means that the replica does not exist in this store.
	ErrNoReplica = errors.New("no such replica in the log store")
	// ErrLogLost means that the log is missing or has lost the node's identity, although the evidence or votes file
	// shows that there was a log.
	ErrLogLost = errors.New("the node's log is lost: remove the node from the cluster, empty its data directory and start it as a new node")
	// ErrVotesLost means that the log has lost its end and the second copy of the votes is damaged too; see Store.Lost.
	ErrVotesLost = errors.New("the node's log was cut and the second copy of its votes is damaged, " +
		"so its replicas must not run again: replace the node")
)

// DamagedError means that the log is damaged and cannot be opened.
type DamagedError struct {
	Dir string
	Err error
}

func (e *DamagedError) Error() string {
	return fmt.Sprintf("log in %s is damaged and cannot be opened: %v", e.Dir, e.Err)
}

// Unwrap returns the cause.
func (e *DamagedError) Unwrap() error { return e.Err }

// WriteError means that a write would leave a gap in the log or starts before its first entry. This is a bug in the
// caller. Nothing was written.
type WriteError struct {
	ID   raft.ReplicaKey
	What string
}

func (e *WriteError) Error() string {
	return fmt.Sprintf("group %d replica %d: %s", e.ID.Group, e.ID.Replica, e.What)
}

func (o Options) withDefaults() (Options, error) {
	if o.Dir == "" || o.OnFatal == nil {
		return o, errors.New("logstore: Dir and OnFatal are required")
	}
	o.FS = cmp.Or(o.FS, vfs.Default)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.QueueBytes = cmp.Or(o.QueueBytes, queueBytesDefault)
	o.TailBytes = cmp.Or(o.TailBytes, tailBytesDefault)
	o.SegmentBytes = cmp.Or(o.SegmentBytes, segmentDefault)
	o.EvidenceEvery = cmp.Or(o.EvidenceEvery, time.Second)
	return o, nil
}
