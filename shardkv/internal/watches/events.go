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
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Limits of a watch.
const (
	PieceBytes = 32 << 10        // of the history, read at once
	PageBytes  = 256 << 10       // of keys and values, sent at once
	ImportMax  = 5 * time.Second // for a shard to arrive; then the watch ends, and the client looks for the shard again
)

// pieces holds memory for pieces of the history while they are read.
var pieces = sync.Pool{New: func() any { b := make([]byte, PieceBytes); return &b }}

// historyGap means that the history lacks a change that it should have. This is a bug of the
// node, so the client must not simply continue.
type historyGap string

func (e historyGap) Error() string { return string(e) }

// Report sends the events of the next piece of the history. more means that there is more, ended
// that the stream must end.
func (w *Watch) Report(ctx context.Context) (more, ended bool, err error) {
	more, err = w.reportPiece(ctx)
	var gap historyGap
	if errors.As(err, &gap) {
		return false, true, w.send(&flotillav1.WatchResponse{Code: flotillav1.Code_INTERNAL, Message: gap.Error()})
	}
	return more, w.open == 0, err
}

func (w *Watch) reportPiece(ctx context.Context) (more bool, err error) {
	w.advanceHorizon()
	passed := w.horizon.passed
	if w.reader.BetweenCommits() {
		w.horizon.aimed = passed
	}
	lacks, end, err := w.readPiece()
	if err != nil {
		return false, err
	}
	if end {
		w.horizon.reached = passed
	} else if w.reader.BetweenCommits() && len(w.away) == 0 { // A shard that has left may have writes elsewhere.
		w.horizon.reached = w.horizon.aimed
	}
	w.reportChanged()
	if len(w.away) > 0 && end {
		w.endMoved()
	}
	switch err := w.flush(false); {
	case err != nil:
		return false, err
	case lacks > 0: // The watch holds no piece and no value while it waits.
		return true, w.source.Room.Await(ctx, lacks)
	case end:
		return w.beginWithKeys(ctx)
	}
	return true, nil
}

// readPiece adds the next piece of the history to the message. If it stops at an event for which there is no memory,
// lacks is the size of that. end means that the watch has read the whole history.
func (w *Watch) readPiece() (lacks int, end bool, err error) {
	buf := pieces.Get().(*[]byte)
	defer pieces.Put(buf)
	defer w.closeView()
	var standings []machine.ShardHistory
	piece, end := w.reader.Read(*buf, w.cursors.shards, func(_ shardmap.ShardID, now machine.ShardHistory) {
		if standings == nil {
			standings = make([]machine.ShardHistory, 0, len(w.cursors))
		}
		standings = append(standings, now)
	})
	if standings != nil {
		w.away, w.keysFrom = nil, 0
	}
	for i, now := range standings {
		w.beginOrEnd(&w.cursors[i], now)
	}
	lacks, all, err := w.readEvents(piece)
	return lacks, end && all, err
}

// beginOrEnd begins or ends the watch of a shard, depending on who serves it. A watch that starts with the keys begins
// in beginWithKeys instead.
func (w *Watch) beginOrEnd(c *cursor, now machine.ShardHistory) {
	c.served = now.Served
	switch {
	case c.phase == ended:
	case c.phase == begun && c.version < now.Begin:
		w.endCompacted(c, now.Begin)
	case !c.served:
		if w.away == nil {
			w.away = make(map[shardmap.ShardID]machine.Standing)
		}
		w.away[c.shard()] = now.Standing
		w.endIfAbsent(c)
	case c.phase == startsNow && !w.waitsForIntents():
		w.beginShard(c, now.Through)
	case c.phase != startsAfter:
	case c.version < now.Begin || c.version > now.Through: // A higher version belongs to an earlier life of the shard.
		w.endCompacted(c, now.Begin)
	default:
		w.beginShard(c, c.version)
	}
}

// endIfAbsent ends the watch of a shard that has not begun, unless the shard is served here or is about to be.
func (w *Watch) endIfAbsent(c *cursor) {
	standing, away := w.away[c.shard()]
	if away && c.phase < begun && (!standing.Importing || w.source.Clock().Sub(w.since) >= ImportMax) {
		w.endShard(c, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_MOVED, Group: uint64(standing.Peer)})
	}
}

func (w *Watch) beginShard(c *cursor, version uint64) {
	c.phase, c.version = begun, version
	w.add(&flotillav1.WatchPart{Kind: flotillav1.WatchPart_BEGIN, Shard: uint64(c.id), Version: version})
}

// endShard ends the watch of a shard.
func (w *Watch) endShard(c *cursor, part *flotillav1.WatchPart) {
	part.Shard = uint64(c.id)
	w.add(part)
	c.phase = ended
	w.open--
	delete(w.away, c.shard())
}

// endCompacted ends the watch of a shard because the changes before a version are not known any
// more.
func (w *Watch) endCompacted(c *cursor, version uint64) {
	w.source.Counts.Compacted.Add(1)
	w.endShard(c, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_COMPACTED, Version: version})
}

// endMoved ends the watches of shards that have left, after all their events were reported.
func (w *Watch) endMoved() {
	for _, id := range slices.Sorted(maps.Keys(w.away)) {
		if c := w.cursors.find(id); c.phase == begun {
			w.reportRead(c)
			w.endShard(c, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_MOVED, Version: c.version, Group: uint64(w.away[id].Peer)})
		}
	}
}

func (w *Watch) add(part *flotillav1.WatchPart) { w.next.parts = append(w.next.parts, part) }

// readEvents adds the events of a piece of the history to the message. all is false if it stops early, because the
// message is full or lacks memory for the next event.
func (w *Watch) readEvents(piece []byte) (lacks int, all bool, err error) {
	for {
		e, rest, whole := machine.CutEvent(piece)
		if !whole || w.next.bytes >= PageBytes {
			return 0, !whole, nil
		}
		if c := w.cursors.find(e.Shard); c != nil && c.phase == begun && e.Version > c.version {
			if lacks, err := w.readEvent(&e, c); lacks > 0 || err != nil {
				return lacks, false, err
			}
		}
		w.reader.Offset += uint64(len(piece) - len(rest))
		piece = rest
	}
}

// readEvent moves a cursor past an event, unless the event lacks memory.
func (w *Watch) readEvent(e *machine.Event, c *cursor) (lacks int, err error) {
	if e.Version != c.version+1 {
		return 0, historyGap(fmt.Sprintf("group %d shard %d: the history goes from version %d to %d", w.source.Group, e.Shard, c.version, e.Version))
	}
	if w.about.All { // a watch of names
		e.Value, e.Large, e.Type = nil, false, 0
	}
	if e.Large && e.Kind == machine.EventClear { // the span was not kept
		w.endLost(e, c)
		return 0, nil
	}
	match, err := w.about.Match(e)
	if match {
		if need := mostBytes(e); !w.source.Room.Has(w.next.bytes + need) {
			return need, nil
		}
		err = w.addEvent(e, c)
	}
	c.version++
	c.unreported++
	w.behind = true
	return 0, err
}

// mostBytes returns an upper bound of the memory that an event takes in a message.
func mostBytes(e *machine.Event) int {
	if e.Large {
		return eventBytes + len(e.Key) + limits.ValueBytesMax
	}
	return eventBytes + len(e.Key) + len(e.Value)
}

func (w *Watch) addEvent(e *machine.Event, c *cursor) error {
	if e.Large {
		held, err := w.lookUpValue(e)
		if err != nil {
			return err
		}
		if !held {
			w.endLost(e, c)
			return nil
		}
	}
	m := &w.next
	if m.changes == nil {
		m.changes = make(map[*cursor]*flotillav1.WatchPart)
	}
	if m.changes[c] == nil {
		m.changes[c] = new(flotillav1.WatchPart)
		m.changed = append(m.changed, c)
	}
	event, err := eventToWire(e)
	m.changes[c].Events = append(m.changes[c].Events, event)
	m.bytes += eventBytes + len(e.Key) + len(e.Value)
	return err
}

// endLost ends the watch of a shard before an event whose value is not known any more.
func (w *Watch) endLost(e *machine.Event, c *cursor) {
	w.report(c)
	w.endCompacted(c, e.Version)
}

// lookUpValue reads the value of an event that was too large to keep. It returns false if the key
// has changed since.
func (w *Watch) lookUpValue(e *machine.Event) (held bool, err error) {
	if w.view == nil {
		w.view, err = w.source.Replica.View()
		if err != nil {
			return false, err
		}
	}
	now, _, _ := w.source.History.Shard(e.Shard)
	r, there, err := machine.ReadString(w.view, e.Shard, now.Copy, e.Key)
	e.Type, e.Value = r.Type, r.Text()
	return there && r.Version == e.Version, err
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
		p.Key, p.End, p.Prefix = s.Start, s.End, s.Prefix
		return p, err
	}
	p.Key, p.Value = slices.Clone(e.Key), slices.Clone(e.Value)
	return p, nil
}

// reportChanged reports the shards with events in the current piece.
func (w *Watch) reportChanged() {
	for _, c := range w.next.changed {
		w.reportRead(c)
	}
}

// reportRead reports how far a shard was read, if the client does not know that yet.
func (w *Watch) reportRead(c *cursor) {
	if c.phase == begun && c.unreported > 0 {
		w.report(c)
	}
}

// report adds a shard's events to the next message, with the versions that they cover.
func (w *Watch) report(c *cursor) {
	part := w.next.changes[c]
	if part == nil {
		part = new(flotillav1.WatchPart)
	}
	part.Kind, part.Shard, part.After, part.Version = flotillav1.WatchPart_CHANGES, uint64(c.id), c.reported(), c.version
	w.add(part)
	delete(w.next.changes, c)
	c.unreported = 0
}
