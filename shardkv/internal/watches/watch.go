package watches

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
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
	Moment  *atomic.Int64 // that the replica has reached
	Clock   func() time.Time
	Counts  *Counts
}

// Counts are those of all watches of a node.
type Counts struct {
	Events    atomic.Uint64 // sent
	Compacted atomic.Uint64 // watches of a shard that ended because the history no longer had the next change
}

// Watch reports the changes of some shards. Only one goroutine may use it.
type Watch struct {
	source  Source
	about   machine.Selection
	send    func(*flotillav1.WatchResponse) error
	since   time.Time
	stalled chan struct{}

	reader  machine.HistoryReader
	shards  []shardmap.ShardID // those of cursors, and perhaps some whose watch has ended since
	cursors map[shardmap.ShardID]*cursor
	// incomplete means that the watch of a shard has not begun yet, or that a shard is not served any
	// more.
	incomplete bool
	leaving    bool               // a shard whose watch has begun is not served any more
	awaitKeys  []shardmap.ShardID // served shards that may not have begun
	unreported []*cursor          // those that may have read further than they have reported

	changed []shardmap.ShardID        // those with events in the current piece of the history
	view    *statestore.View          // to look up values that the history does not keep; nil until needed
	out     *flotillav1.WatchResponse // the next message
	size    int                       // keys and values of its events
}

// cursor is how far a watch has come in one shard.
type cursor struct {
	from     *flotillav1.WatchFrom
	place    int  // in the request
	listed   bool // in Watch.unreported
	now      machine.ShardHistory
	begun    bool
	version  uint64                // the last one that was read
	reported uint64                // the last one that was reported
	part     *flotillav1.WatchPart // changes that are not reported yet
}

// New checks a request and returns its watch, or the refusal. shards is the number of shards of the
// cluster. send may block.
func New(q *flotillav1.WatchRequest, shards int, source Source, send func(*flotillav1.WatchResponse) error) (*Watch, *flotillav1.WatchResponse) {
	if n := len(q.GetShards()); n > shards {
		return nil, invalid("the watch has %d shards, but the cluster has only %d", n, shards)
	}
	w := &Watch{
		source:  source,
		about:   machine.Selection{Key: q.GetKey(), Prefix: q.GetPrefix(), All: q.GetNames()},
		send:    send,
		since:   source.Clock(),
		stalled: make(chan struct{}, 1),
		reader:  machine.HistoryReader{History: source.History},
		cursors: make(map[shardmap.ShardID]*cursor, len(q.GetShards())),
		out:     new(flotillav1.WatchResponse),
	}
	all := make([]cursor, len(q.GetShards()))
	w.shards = make([]shardmap.ShardID, 0, len(all))
	for i, from := range q.GetShards() {
		id := shardmap.ShardID(from.GetShard())
		if from.GetShard() >= uint64(shards) || w.cursors[id] != nil {
			return nil, invalid("shard %d is given twice, or does not exist: the cluster has %d shards", from.GetShard(), shards)
		}
		if q.GetNames() && from.GetStart() == flotillav1.WatchFrom_STATE {
			return nil, invalid("a watch of names cannot begin with the keys")
		}
		all[i].from, all[i].place, w.cursors[id] = from, i, &all[i]
		w.shards = append(w.shards, id)
	}
	switch key := q.GetKey(); {
	case len(w.shards) == 0:
		return nil, invalid("the watch has no shards")
	case len(key) > limits.KeyBytesMax || len(q.GetPrefix()) > limits.KeyBytesMax:
		return nil, invalid("the key or prefix is too long: the limit is %d bytes", limits.KeyBytesMax)
	case len(key) > 0 && (len(q.GetPrefix()) > 0 || len(w.shards) > 1 || shardmap.Shard(key, shards) != w.shards[0]):
		return nil, invalid("a watch of one key must name only that key's shard, and no prefix")
	}
	return w, nil
}

func invalid(format string, args ...any) *flotillav1.WatchResponse {
	return &flotillav1.WatchResponse{Code: flotillav1.Code_INVALID, Message: fmt.Sprintf(format, args...)}
}

// Stalled gets an element if the client did not read a page of keys in time. The stream must end
// then, because the watch holds a view.
func (w *Watch) Stalled() <-chan struct{} { return w.stalled }

// ReportProgress reports how far the watch has come, even if nothing has changed.
func (w *Watch) ReportProgress() error {
	if w.incomplete {
		w.beginOrEndShards() // a shard may have taken too long to arrive
	}
	slices.SortFunc(w.unreported, func(a, b *cursor) int { return a.place - b.place })
	for _, c := range w.unreported {
		c.listed = false
		w.reportRead(shardmap.ShardID(c.from.GetShard()))
	}
	w.unreported = w.unreported[:0]
	return w.flush(true)
}

// flush sends the next message. If it is empty, it is sent only if always is set.
func (w *Watch) flush(always bool) error {
	if len(w.out.Parts) == 0 && !always {
		return nil
	}
	out := w.out
	for _, part := range out.Parts {
		w.source.Counts.Events.Add(uint64(len(part.Events)))
	}
	w.out, w.size = new(flotillav1.WatchResponse), 0
	out.Moment = w.source.Moment.Load()
	return w.send(out)
}
