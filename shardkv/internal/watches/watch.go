package watches

import (
	"cmp"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Source is the replica that a watch reads.
type Source struct {
	Group   raft.GroupID
	Replica *statestore.Replica
	History *machine.History
	// Names is the replica's cache of names. It may be nil.
	Names *machine.NameCache
	// Moment is the replica's hybrid logical clock.
	Moment *atomic.Int64
	Clock  func() time.Time
	Counts *Counts
	// Intents returns the unresolved intents that were prepared at or after firstIndex. The changes of resolved
	// intents must already be in the history.
	Intents func(firstIndex raft.Index) []*machine.Intent
	// Admission grants memory and CPU time. It may be nil, and then the watch never waits.
	Admission Admission
}

// Counts are the metrics of all watches on a node.
type Counts struct {
	// Events counts the events that were sent.
	Events atomic.Uint64
	// Compacted counts the shard watches that ended because the history no longer had the next change.
	Compacted atomic.Uint64
}

// Watch streams the changes of some shards to a client. It reads them from the history, the group's in-memory buffer of
// recent writes, and keeps its position in each shard in a cursor. Only one goroutine may use it.
type Watch struct {
	source    Source
	sharding  shardmap.Sharding
	selection machine.Selection
	send      func(*flotillav1.WatchResponse) error
	createdAt time.Time
	stalled   chan struct{}

	reader  machine.HistoryReader
	horizon horizon
	cursors cursors
	// openShards is the number of shards whose watch has not ended.
	openShards int
	// unserved has the ownership state of the watched shards that this group does not serve.
	unserved map[shardmap.ShardID]machine.Ownership
	// nextSnapshot is the index of the first cursor that may still need its initial snapshot.
	nextSnapshot int
	// snapshotLacksMemory is true if there was no memory for the first keys of the shard at nextSnapshot.
	snapshotLacksMemory bool
	// nextProbe is the index of the first cursor that beginEmptyShards has not looked at.
	nextProbe int
	// hasUnreported is true if a cursor may have unreported versions.
	hasUnreported bool
	// isMidCommit is true if the last message may have ended within a transaction.
	isMidCommit bool

	// view is opened on demand, to look up values that the history does not keep.
	view    *statestore.View
	pending message
}

// message is a response that is being built.
type message struct {
	parts []*flotillav1.WatchPart
	// changes holds each shard's events until they are added to parts.
	changes map[*cursor]*flotillav1.WatchPart
	// changedCursors lists the cursors in changes, in history order.
	changedCursors []*cursor
	// bytes is the memory of all events.
	bytes int
	// waitReason says why the keys of a shard are not sent yet, for a client that gives up.
	waitReason string
}

// New checks a request and returns its watch, or the refusal. The function send may block.
func New(q *flotillav1.WatchRequest, sharding shardmap.Sharding, source Source, send func(*flotillav1.WatchResponse) error) (*Watch, *flotillav1.WatchResponse) {
	if n := len(q.GetShards()); n > sharding.Shards {
		return nil, invalid("the watch has %d shards, but the cluster has only %d", n, sharding.Shards)
	}
	if source.Admission == nil {
		source.Admission = noAdmission{}
	}
	w := &Watch{
		source:     source,
		sharding:   sharding,
		selection:  machine.Selection{Key: q.GetKey(), Prefix: q.GetPrefix(), AllDatabases: q.GetNames()},
		send:       send,
		createdAt:  source.Clock(),
		stalled:    make(chan struct{}, 1),
		reader:     machine.HistoryReader{History: source.History},
		cursors:    make(cursors, len(q.GetShards())),
		openShards: len(q.GetShards()),
	}
	for i, start := range q.GetShards() {
		if start.GetShard() >= uint64(sharding.Shards) {
			return nil, invalidShard(start.GetShard(), sharding.Shards)
		}
		if q.GetNames() && start.GetStart() == flotillav1.WatchFrom_STATE {
			return nil, invalid("a watch of names cannot begin with the keys")
		}
		w.cursors[i] = cursor{shardID: uint16(start.GetShard()), version: start.GetVersion(), phase: firstPhase(start.GetStart())}
	}
	slices.SortFunc(w.cursors, func(a, b cursor) int { return cmp.Compare(a.shardID, b.shardID) })
	for i := 1; i < len(w.cursors); i++ {
		if w.cursors[i].shardID == w.cursors[i-1].shardID {
			return nil, invalidShard(uint64(w.cursors[i].shardID), sharding.Shards)
		}
	}
	switch key := q.GetKey(); {
	case w.openShards == 0:
		return nil, invalid("the watch has no shards")
	case len(key) > limits.KeyBytesMax || len(q.GetPrefix()) > limits.KeyBytesMax:
		return nil, invalid("the key or prefix is too long: the limit is %d bytes", limits.KeyBytesMax)
	case len(key) > 0 && (len(q.GetPrefix()) > 0 || w.openShards > 1 || sharding.Shard(key) != w.cursors[0].shard()):
		return nil, invalid("a watch of one key must name only that key's shard, and no prefix")
	}
	if !slices.ContainsFunc(w.cursors, func(c cursor) bool { return c.phase == startsAfter }) {
		w.reader.SkipToEnd()
	}
	return w, nil
}

func invalid(format string, args ...any) *flotillav1.WatchResponse {
	return &flotillav1.WatchResponse{Code: flotillav1.Code_INVALID, Message: fmt.Sprintf(format, args...)}
}

func invalidShard(id uint64, shardCount int) *flotillav1.WatchResponse {
	return invalid("shard %d is given twice, or does not exist: the cluster has %s", id, phrase.Count(shardCount, "shard"))
}

// Bytes returns the memory that the watch keeps for its shards and its key or prefix. It does not change, and any
// goroutine may ask for it.
func (w *Watch) Bytes() int {
	// The key or prefix counts twice, because the Waker keeps a copy.
	return len(w.cursors)*cursorBytes + 2*(len(w.selection.Key)+len(w.selection.Prefix))
}

// Stalled returns a channel that is signalled if the client does not read a page of keys in time. The caller must then
// end the stream, because the watch holds a view.
func (w *Watch) Stalled() <-chan struct{} { return w.stalled }

// ReportProgress reports how far the watch has come, even if nothing has changed.
func (w *Watch) ReportProgress() error {
	for i := 0; i < len(w.cursors) && (w.hasUnreported || len(w.unserved) > 0); i++ {
		// The wait for the shard's import may have timed out.
		w.endIfAbsent(&w.cursors[i])
		w.reportPosition(&w.cursors[i])
	}
	w.hasUnreported = false
	return w.flush(true /* evenIfEmpty */)
}

// flush sends the pending message. An empty message is sent only if evenIfEmpty is true, or to say that the
// transactions of earlier messages are complete.
func (w *Watch) flush(evenIfEmpty bool) error {
	betweenCommits := w.reader.BetweenCommits()
	endsCommit := w.isMidCommit && betweenCommits
	if len(w.pending.parts) == 0 && w.pending.waitReason == "" && !evenIfEmpty && !endsCommit {
		return nil
	}
	w.isMidCommit = !betweenCommits
	response := &flotillav1.WatchResponse{Parts: w.pending.parts, Unfinished: w.isMidCommit, LagMs: w.lagMs(), Message: w.pending.waitReason}
	for _, part := range response.Parts {
		w.source.Counts.Events.Add(uint64(len(part.Events)))
	}
	w.pending = message{}
	response.Moment = w.source.Moment.Load()
	return w.send(response)
}
