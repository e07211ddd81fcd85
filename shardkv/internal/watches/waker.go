package watches

import (
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Waker reads the history of a group once for many watches, and wakes only those that may have something to report. So
// writes to unwatched keys cost almost nothing. It also wakes all watches often enough that the history does not evict
// their positions.
//
// Its methods may be called concurrently.
type Waker struct {
	// mu guards all fields.
	mu     sync.Mutex
	reader machine.HistoryReader
	// wokeAllAt is the offset in the history at which all watches were last woken.
	wokeAllAt uint64
	// byPrefix indexes the watches by their key or prefix. prefixLengths counts the keys of byPrefix for each length.
	byPrefix      map[string]*watchSet
	prefixLengths map[int]int
	// round counts the calls of Wake.
	round uint64
}

// watchSet holds the watches of one prefix.
type watchSet struct {
	channels map[chan<- struct{}]struct{}
	// round is the last round of the Waker in which they were woken.
	round uint64
}

// NewWaker returns a waker without watches.
func NewWaker(history *machine.History) *Waker {
	k := &Waker{
		reader:        machine.HistoryReader{History: history},
		byPrefix:      make(map[string]*watchSet),
		prefixLengths: make(map[int]int),
	}
	// The waker can skip earlier events, because a new watch reads them without being woken.
	k.reader.SkipToEnd()
	return k
}

// prefix returns the common prefix of all keys that the watch reports.
func (w *Watch) prefix() string {
	if len(w.selection.Key) > 0 && !w.selection.AllDatabases {
		return string(w.selection.Key)
	}
	return string(w.selection.Prefix)
}

// Add registers a watch. The waker signals it with a non-blocking send on the channel wake.
func (k *Waker) Add(w *Watch, wake chan<- struct{}) {
	k.mu.Lock()
	defer k.mu.Unlock()
	prefix := w.prefix()
	if k.byPrefix[prefix] == nil {
		k.byPrefix[prefix] = &watchSet{channels: make(map[chan<- struct{}]struct{})}
		k.prefixLengths[len(prefix)]++
	}
	k.byPrefix[prefix].channels[wake] = struct{}{}
}

// Remove undoes Add.
func (k *Waker) Remove(w *Watch, wake chan<- struct{}) {
	k.mu.Lock()
	defer k.mu.Unlock()
	prefix := w.prefix()
	delete(k.byPrefix[prefix].channels, wake)
	if len(k.byPrefix[prefix].channels) > 0 {
		return
	}
	delete(k.byPrefix, prefix)
	k.prefixLengths[len(prefix)]--
	if k.prefixLengths[len(prefix)] == 0 {
		delete(k.prefixLengths, len(prefix))
	}
}

// Wake reads the next piece of the history, and wakes the watches that it concerns. It reports whether there is more.
func (k *Waker) Wake() (hasMore bool) {
	buf := pieceBuffers.Get().(*[]byte)
	defer pieceBuffers.Put(buf)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.round++
	wakeAll := false
	// Read calls back when the shards must be looked at again. Only the call matters here, so any shard will do.
	anyShard := func(yield func(shardmap.ShardID) bool) { yield(0) }
	piece, isAtEnd := k.reader.Read(*buf, anyShard, func(shardmap.ShardID, machine.ShardHistory) { wakeAll = true })
	for e, rest, ok := machine.CutEvent(piece); ok; e, rest, ok = machine.CutEvent(piece) {
		k.reader.Offset += uint64(len(piece) - len(rest))
		piece = rest
		wakeAll = wakeAll || e.Kind == machine.EventClear
		for length := range k.prefixLengths {
			if length <= len(e.Key) {
				k.byPrefix[string(e.Key[:length])].wake(k.round)
			}
		}
	}
	if wakeAll || k.reader.Offset-k.wokeAllAt >= uint64(min(PieceBytes, k.reader.History.Capacity()/4)) {
		k.wokeAllAt = k.reader.Offset
		for _, s := range k.byPrefix {
			s.wake(k.round)
		}
	}
	return !isAtEnd
}

// wake wakes the watches once in a round. s may be nil.
func (s *watchSet) wake(round uint64) {
	if s == nil || s.round == round {
		return
	}
	s.round = round
	for c := range s.channels {
		wakeup.Send(c)
	}
}
