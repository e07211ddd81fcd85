package watches

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Limits of a watch.
const (
	// PieceBytes is how much of the history is read at a time.
	PieceBytes = 32 << 10
	// PageBytes is the size of keys and values at which a message is full.
	PageBytes = 256 << 10
	// ImportWaitMax is how long a watch waits for a shard to be imported. Then it ends, and the client looks up the shard
	// again.
	ImportWaitMax = 5 * time.Second
)

// pieceBuffers holds memory for pieces of the history while they are read.
var pieceBuffers = sync.Pool{New: func() any { b := make([]byte, PieceBytes); return &b }}

// historyGap means that the history lacks a change that it should have. This is a bug of the
// node, so the client must not simply continue.
type historyGap string

func (e historyGap) Error() string { return string(e) }

// Report sends the events in the next piece of the history, the group's in-memory buffer of recent writes. It also advances
// the horizon, the time up to which the client has been sent all acknowledged writes. hasMore is true if Report should be
// called again at once, and hasEnded is true if the stream must end.
func (w *Watch) Report(ctx context.Context) (hasMore, hasEnded bool, err error) {
	hasMore, err = w.reportPiece(ctx)
	var gap historyGap
	if errors.As(err, &gap) {
		return false, true, w.send(&flotillav1.WatchResponse{Code: flotillav1.Code_INTERNAL, Message: gap.Error()})
	}
	return hasMore, w.openShards == 0, err
}

func (w *Watch) reportPiece(ctx context.Context) (hasMore bool, err error) {
	w.advanceHorizon()
	resolvedTime := w.horizon.resolvedTime
	if w.reader.BetweenCommits() {
		w.horizon.targetTime = resolvedTime
	}
	neededBytes, isAtEnd, err := w.readPiece()
	if err != nil {
		return false, err
	}
	if isAtEnd {
		w.horizon.readTime = resolvedTime
	} else if w.reader.BetweenCommits() && len(w.unserved) == 0 {
		// readTime may only advance if all shards are served here, because a shard that has moved may have writes elsewhere.
		w.horizon.readTime = w.horizon.targetTime
	}
	w.reportChanged()
	if len(w.unserved) > 0 && isAtEnd {
		w.endMoved()
	}
	switch err := w.flush(false /* evenIfEmpty */); {
	case err != nil:
		return false, err
	case neededBytes > 0:
		// Wait here, where the watch holds no buffers or values.
		return true, w.source.Admission.AwaitMemory(ctx, neededBytes)
	case isAtEnd:
		return w.beginWithKeys(ctx)
	}
	return true, nil
}

// readPiece adds the next piece of the history to the message. If it stops for lack of memory, neededBytes is the size
// of the next event. isAtEnd is true if the watch has read the whole history.
func (w *Watch) readPiece() (neededBytes int, isAtEnd bool, err error) {
	buf := pieceBuffers.Get().(*[]byte)
	defer pieceBuffers.Put(buf)
	defer w.closeView()
	var histories []machine.ShardHistory
	piece, isAtEnd := w.reader.Read(*buf, w.cursors.shards, func(_ shardmap.ShardID, history machine.ShardHistory) {
		if histories == nil {
			histories = make([]machine.ShardHistory, 0, len(w.cursors))
		}
		histories = append(histories, history)
	})
	if histories != nil {
		w.unserved = nil
		w.nextSnapshot = 0
	}
	for i, history := range histories {
		w.beginOrEnd(&w.cursors[i], history)
	}
	neededBytes, hasReadAll, err := w.readEvents(piece)
	return neededBytes, isAtEnd && hasReadAll, err
}

// beginOrEnd begins or ends the watch of a shard, depending on who serves it and on what the history still has. A watch
// that starts with an initial snapshot begins in beginWithKeys instead.
func (w *Watch) beginOrEnd(c *cursor, history machine.ShardHistory) {
	c.isServed = history.Served
	switch {
	case c.phase == ended:
	case c.phase == begun && c.version < history.BeginVersion:
		w.endCompacted(c, history.BeginVersion)
	case !c.isServed:
		if w.unserved == nil {
			w.unserved = make(map[shardmap.ShardID]machine.Ownership)
		}
		w.unserved[c.shard()] = history.Ownership
		w.endIfAbsent(c)
	case c.phase == startsNow && !w.waitsForIntents():
		w.beginShard(c, history.LastVersion)
	case c.phase != startsAfter:
	case c.version < history.BeginVersion || c.version > history.LastVersion:
		// The requested version is too old, or belongs to a copy of the shard that no longer exists.
		w.endCompacted(c, history.BeginVersion)
	default:
		w.beginShard(c, c.version)
	}
}

// endIfAbsent ends a shard's watch if it has not begun and the shard is not served here. If the shard is being
// imported, the watch may first wait for ImportWaitMax.
func (w *Watch) endIfAbsent(c *cursor) {
	ownership, isUnserved := w.unserved[c.shard()]
	if isUnserved && c.phase < begun && (!ownership.Importing || w.source.Clock().Sub(w.createdAt) >= ImportWaitMax) {
		w.endShard(c, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_MOVED, Group: uint64(ownership.Peer)})
	}
}

func (w *Watch) beginShard(c *cursor, version uint64) {
	c.phase = begun
	c.version = version
	w.add(&flotillav1.WatchPart{Kind: flotillav1.WatchPart_BEGIN, Shard: uint64(c.shardID), Version: version})
}

// endShard ends the watch of a shard.
func (w *Watch) endShard(c *cursor, part *flotillav1.WatchPart) {
	part.Shard = uint64(c.shardID)
	w.add(part)
	c.phase = ended
	w.openShards--
	delete(w.unserved, c.shard())
}

// endCompacted ends the watch of a shard because the changes before a version are not known any
// more.
func (w *Watch) endCompacted(c *cursor, version uint64) {
	w.source.Counts.Compacted.Add(1)
	w.endShard(c, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_COMPACTED, Version: version})
}

// endMoved ends the watches of shards that have left, after all their events were reported.
func (w *Watch) endMoved() {
	for _, id := range slices.Sorted(maps.Keys(w.unserved)) {
		if c := w.cursors.find(id); c.phase == begun {
			w.reportPosition(c)
			w.endShard(c, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_MOVED, Version: c.version, Group: uint64(w.unserved[id].Peer)})
		}
	}
}

func (w *Watch) add(part *flotillav1.WatchPart) { w.pending.parts = append(w.pending.parts, part) }

// readEvents adds the events of a piece of the history to the message. hasReadAll is false if it stops early, because
// the message is full or lacks memory for the next event.
func (w *Watch) readEvents(piece []byte) (neededBytes int, hasReadAll bool, err error) {
	for {
		e, rest, ok := machine.CutEvent(piece)
		if !ok || w.pending.bytes >= PageBytes {
			return 0, !ok, nil
		}
		if c := w.cursors.find(e.Shard); c != nil && c.phase == begun && e.Version > c.version {
			if neededBytes, err := w.readEvent(&e, c); neededBytes > 0 || err != nil {
				return neededBytes, false, err
			}
		}
		w.reader.Offset += uint64(len(piece) - len(rest))
		piece = rest
	}
}

// readEvent processes an event and advances the cursor. If there is no memory for the event, it only returns the
// event's size.
func (w *Watch) readEvent(e *machine.Event, c *cursor) (neededBytes int, err error) {
	if e.Version != c.version+1 {
		return 0, historyGap(fmt.Sprintf("group %d shard %d: the history goes from version %d to %d", w.source.Group, e.Shard, c.version, e.Version))
	}
	if w.selection.AllDatabases {
		// The client wants only the names and types of changed keys.
		e.Value = nil
		e.ValueOmitted = false
	}
	if e.ValueOmitted && e.Kind == machine.EventClear {
		// The history has dropped the cleared span.
		w.endBeforeLostValue(e, c)
		return 0, nil
	}
	isMatch, err := w.selection.Match(e)
	if isMatch {
		if eventSize := eventBytesMax(e); !w.source.Admission.HasMemory(w.pending.bytes + eventSize) {
			return eventSize, nil
		}
		err = w.addEvent(e, c)
	}
	c.version++
	c.unreportedVersions++
	w.hasUnreported = true
	return 0, err
}

// eventBytesMax returns an upper bound of the memory that an event takes in a message.
func eventBytesMax(e *machine.Event) int {
	if e.ValueOmitted {
		return eventBytes + len(e.Key) + limits.ValueBytesMax
	}
	return eventBytes + len(e.Key) + len(e.Value)
}

func (w *Watch) addEvent(e *machine.Event, c *cursor) error {
	if e.ValueOmitted {
		found, err := w.lookUpValue(e)
		if err != nil {
			return err
		}
		if !found {
			w.endBeforeLostValue(e, c)
			return nil
		}
	}
	m := &w.pending
	if m.changes == nil {
		m.changes = make(map[*cursor]*flotillav1.WatchPart)
	}
	if m.changes[c] == nil {
		m.changes[c] = new(flotillav1.WatchPart)
		m.changedCursors = append(m.changedCursors, c)
	}
	event, err := eventToWire(e)
	m.changes[c].Events = append(m.changes[c].Events, event)
	m.bytes += eventBytes + len(e.Key) + len(e.Value)
	return err
}

// endBeforeLostValue ends the watch of a shard before an event whose value is not known any more.
func (w *Watch) endBeforeLostValue(e *machine.Event, c *cursor) {
	w.addChangesPart(c)
	w.endCompacted(c, e.Version)
}

// lookUpValue reads the value of an event that was too large to keep. It returns false if the key
// has changed since.
func (w *Watch) lookUpValue(e *machine.Event) (found bool, err error) {
	if w.view == nil {
		w.view, err = w.source.Replica.View()
		if err != nil {
			return false, err
		}
	}
	history, _, _ := w.source.History.Shard(e.Shard)
	r, exists, err := machine.ReadString(w.view, e.Shard, history.LastIncarnation, e.Key)
	e.Type = r.Type
	e.Value = r.Text()
	return exists && r.Version == e.Version, err
}

func (w *Watch) closeView() {
	if w.view != nil {
		w.view.Close()
		w.view = nil
	}
}

// eventToWire copies an event.
func eventToWire(e *machine.Event) (*flotillav1.WatchEvent, error) {
	p := &flotillav1.WatchEvent{Kind: flotillav1.WatchEvent_Kind(e.Kind), Version: e.Version, ExpireAtMs: e.Expires, Type: uint32(e.Type)}
	if e.Kind == machine.EventClear && e.Value != nil {
		s, err := machine.DecodeSpan(slices.Clone(e.Value))
		p.Key = s.Start
		p.End = s.End
		p.Prefix = s.Prefix
		return p, err
	}
	p.Key = slices.Clone(e.Key)
	p.Value = slices.Clone(e.Value)
	return p, nil
}

// reportChanged reports the shards with events in the current piece.
func (w *Watch) reportChanged() {
	for _, c := range w.pending.changedCursors {
		w.reportPosition(c)
	}
}

// reportPosition reports how far a shard was read, if the client does not know that yet.
func (w *Watch) reportPosition(c *cursor) {
	if c.phase == begun && c.unreportedVersions > 0 {
		w.addChangesPart(c)
	}
}

// addChangesPart adds a shard's events to the next message, with the versions that they cover.
func (w *Watch) addChangesPart(c *cursor) {
	part := w.pending.changes[c]
	if part == nil {
		part = new(flotillav1.WatchPart)
	}
	part.Kind = flotillav1.WatchPart_CHANGES
	part.Shard = uint64(c.shardID)
	part.After = c.reported()
	part.Version = c.version
	w.add(part)
	delete(w.pending.changes, c)
	c.unreportedVersions = 0
}
