package watches

import (
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	// markPeriod is the shortest time between two marks.
	markPeriod = 250 * time.Millisecond
	// retryMin is the shortest pause of a watch that waits for transactions before it begins.
	retryMin = 4 * time.Millisecond
)

// horizon tracks the time before which all acknowledged writes of the watched keys are in the history.
//
// A transaction is acknowledged as soon as its home group has decided it, but a participant applies it later. Until
// then the participant has only an intent. So the watch periodically notes the time, which is called a mark, and waits
// for the intents that exist at that time. It ignores later intents, so the horizon advances even if the watched keys
// are always locked.
type horizon struct {
	// markTime is the time of the last mark.
	markTime time.Time
	// The intents that the mark waits for were prepared at indexes in [firstIndex, endIndex). The range is empty if
	// there are none.
	firstIndex, endIndex raft.Index
	// resolvedTime is the time of the last mark whose intents are resolved. It is zero if there is none yet.
	resolvedTime time.Time
	// targetTime is the value of resolvedTime when the reader last was at a commit boundary. It is copied to readTime
	// at the next boundary.
	targetTime time.Time
	// readTime is the last value of resolvedTime whose writes the watch has read.
	readTime time.Time
}

// advanceHorizon must be called before the history is read. Before the first call, the replica must have applied a read
// index from the leader.
func (w *Watch) advanceHorizon() {
	h := &w.horizon
	wasWaiting := w.waitsForIntents()
	if h.firstIndex < h.endIndex {
		w.awaitIntents(w.source.Intents(h.firstIndex))
	}
	if now := w.source.Clock(); h.firstIndex == h.endIndex && now.Sub(h.markTime).Abs() >= markPeriod {
		h.markTime = now
		intents := w.source.Intents(h.firstIndex)
		for _, intent := range intents {
			h.endIndex = max(h.endIndex, intent.PrepareIndex+1)
		}
		w.awaitIntents(intents)
	}
	if wasWaiting && !w.waitsForIntents() {
		// The shards that have waited can begin now.
		w.reader.RevisitShards()
	}
}

// awaitIntents narrows the range of the mark to the intents that still hold it up.
func (w *Watch) awaitIntents(intents []*machine.Intent) {
	h := &w.horizon
	h.firstIndex = h.endIndex
	for _, intent := range intents {
		if intent.PrepareIndex < h.firstIndex && slices.ContainsFunc(intent.Parts, w.mustWaitFor) {
			h.firstIndex = intent.PrepareIndex
		}
	}
	if h.firstIndex == h.endIndex {
		h.resolvedTime = h.markTime
	}
}

// mustWaitFor reports whether a part of a transaction delays the horizon. A names-only watch never waits: client caches
// depend on its progress, and a late event only causes an extra read.
func (w *Watch) mustWaitFor(p machine.TxnPart) bool {
	return !w.selection.AllDatabases && w.cursors.find(p.Shard) != nil && (w.selection.IsWrittenBy(p.Ops) || w.selection.IsWrittenBy(p.Otherwise))
}

// waitsForIntents reports whether the history may lack a write that was acknowledged before the watch was requested.
// Only shards that resume after a version can begin meanwhile.
func (w *Watch) waitsForIntents() bool { return w.horizon.resolvedTime.IsZero() }

// RetryAfter returns the delay after which Report must be called even if the history has not changed, or 0. Polling is
// needed because an aborted transaction produces no event.
func (w *Watch) RetryAfter() time.Duration {
	if !w.waitsForIntents() {
		return 0
	}
	return max(retryMin, w.source.Clock().Sub(w.createdAt)/2)
}

// lagMs returns the value of WatchResponse.LagMs.
func (w *Watch) lagMs() uint32 {
	return uint32(min(max(w.source.Clock().Sub(w.horizon.readTime).Milliseconds(), 0), math.MaxUint32))
}
