package watches

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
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
	return more, len(w.cursors) == 0, err
}

func (w *Watch) reportPiece(ctx context.Context) (more bool, err error) {
	buf := pieces.Get().(*[]byte)
	moved := false
	piece, end := w.reader.Read(*buf, w.watched(), func(id shardmap.ShardID, now machine.ShardHistory) {
		w.cursors[id].now, moved = now, true
	})
	if moved {
		w.beginOrEndShards()
	}
	err = w.readEvents(piece)
	w.closeView()
	pieces.Put(buf)
	if err != nil {
		return false, err
	}
	w.reportChanged()
	if w.leaving && end {
		w.endMoved()
	}
	err = w.flush(false)
	if err == nil && w.incomplete && end {
		more, err = w.beginWithKeys(ctx)
	}
	return more || !end, err
}

// beginOrEndShards begins or ends the watch of each shard, depending on who serves the shard.
func (w *Watch) beginOrEndShards() {
	w.incomplete, w.leaving, w.awaitKeys = false, false, nil
	for _, id := range w.watched() {
		c := w.cursors[id]
		w.incomplete = w.incomplete || !c.begun || !c.now.Served
		switch {
		case c.begun && c.version < c.now.Begin:
			w.endCompacted(id, c.now.Begin)
		case c.begun:
			w.leaving = w.leaving || !c.now.Served
		case c.now.Served:
			w.beginServed(id, c)
		case !c.now.Importing || w.source.Clock().Sub(w.since) >= ImportMax:
			w.endShard(id, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_MOVED, Group: uint64(c.now.Peer)})
		}
	}
}

// beginServed begins the watch of a shard that is served. A watch that starts with the keys begins
// in beginWithKeys instead.
func (w *Watch) beginServed(id shardmap.ShardID, c *cursor) {
	switch c.from.GetStart() {
	case flotillav1.WatchFrom_STATE:
		w.awaitKeys = append(w.awaitKeys, id)
		return
	case flotillav1.WatchFrom_NOW:
		c.version = c.now.Through
	default:
		// If the shard has not reached the version, the version belongs to an earlier life of
		// the shard.
		c.version = c.from.GetVersion()
		if c.version < c.now.Begin || c.version > c.now.Through {
			w.endCompacted(id, c.now.Begin)
			return
		}
	}
	w.beginShard(id, c)
}

func (w *Watch) beginShard(id shardmap.ShardID, c *cursor) {
	c.begun, c.reported = true, c.version
	w.add(&flotillav1.WatchPart{Kind: flotillav1.WatchPart_BEGIN, Shard: uint64(id), Version: c.version})
}

// endShard ends the watch of a shard.
func (w *Watch) endShard(id shardmap.ShardID, part *flotillav1.WatchPart) {
	part.Shard = uint64(id)
	w.add(part)
	delete(w.cursors, id)
}

// watched returns the shards whose watch has not ended. endShard does not change the result.
func (w *Watch) watched() []shardmap.ShardID {
	if len(w.shards) > len(w.cursors) {
		w.shards = slices.DeleteFunc(w.shards, func(id shardmap.ShardID) bool { return w.cursors[id] == nil })
	}
	return w.shards
}

// endCompacted ends the watch of a shard because the changes before a version are not known any
// more.
func (w *Watch) endCompacted(id shardmap.ShardID, version uint64) {
	w.source.Counts.Compacted.Add(1)
	w.endShard(id, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_COMPACTED, Version: version})
}

// endMoved ends the watches of shards that have left, after all their events were reported.
func (w *Watch) endMoved() {
	w.leaving = false
	for _, id := range w.watched() {
		if c := w.cursors[id]; c.begun && !c.now.Served {
			w.reportRead(id)
			w.endShard(id, &flotillav1.WatchPart{Kind: flotillav1.WatchPart_MOVED, Version: c.version, Group: uint64(c.now.Peer)})
		}
	}
}

func (w *Watch) add(part *flotillav1.WatchPart) { w.out.Parts = append(w.out.Parts, part) }

// readEvents adds the events of a piece of the history to the parts of their shards.
func (w *Watch) readEvents(piece []byte) error {
	for {
		e, rest, whole := machine.CutEvent(piece)
		if !whole {
			return nil
		}
		w.reader.Offset += uint64(len(piece) - len(rest))
		piece = rest
		c := w.cursors[e.Shard]
		if c == nil || !c.begun || e.Version <= c.version {
			continue
		}
		if e.Version != c.version+1 {
			return historyGap(fmt.Sprintf("group %d shard %d: the history goes from version %d to %d", w.source.Group, e.Shard, c.version, e.Version))
		}
		c.version = e.Version
		if !c.listed {
			c.listed, w.unreported = true, append(w.unreported, c)
		}
		if err := w.addEvent(&e, c); err != nil {
			return err
		}
	}
}

func (w *Watch) addEvent(e *machine.Event, c *cursor) error {
	if w.about.All { // a watch of names
		e.Value, e.Large, e.Type = nil, false, 0
	}
	if e.Large && e.Kind == machine.EventClear { // the span was not kept
		w.endLost(e, c)
		return nil
	}
	match, err := w.about.Match(e)
	if err != nil || !match {
		return err
	}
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
	if c.part == nil {
		c.part = &flotillav1.WatchPart{Kind: flotillav1.WatchPart_CHANGES, Shard: uint64(e.Shard), After: c.reported}
		w.changed = append(w.changed, e.Shard)
	}
	event, err := eventToWire(e)
	c.part.Events = append(c.part.Events, event)
	w.size += len(e.Key) + len(e.Value)
	if err != nil || w.size < PageBytes {
		return err
	}
	// The values that were not kept may add up to a lot, so send them now.
	w.closeView() // before sending, which may take long
	w.reportChanged()
	return w.flush(false)
}

// endLost ends the watch of a shard at an event whose value is not known any more.
func (w *Watch) endLost(e *machine.Event, c *cursor) {
	w.report(e.Shard, c, e.Version-1)
	w.endCompacted(e.Shard, e.Version)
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
	r, there, err := machine.ReadString(w.view, e.Shard, w.cursors[e.Shard].now.Copy, e.Key)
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
	for _, id := range w.changed {
		if c := w.cursors[id]; c != nil && c.part != nil {
			w.report(id, c, c.version)
		}
	}
	w.changed = w.changed[:0]
}

// reportRead reports how far a shard was read, if the client does not know that yet.
func (w *Watch) reportRead(id shardmap.ShardID) {
	if c := w.cursors[id]; c != nil && c.begun && c.reported < c.version {
		w.report(id, c, c.version)
	}
}

// report adds a shard's events to the next message, with the version that they cover.
func (w *Watch) report(id shardmap.ShardID, c *cursor, through uint64) {
	if c.part == nil {
		c.part = &flotillav1.WatchPart{Kind: flotillav1.WatchPart_CHANGES, Shard: uint64(id), After: c.reported}
	}
	c.part.Version = through
	w.add(c.part)
	c.part, c.reported = nil, through
}
