package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// NoteServed adds an event which says that an operator has ended the quarantine of a moved shard. It only records the
// event: the shard's group has carried out the order. It may be repeated, and needs feature level 9. Its result is nil.
type NoteServed struct {
	Shard shardmap.ShardID
	Move  OperationID
}

const kindServed = "serve-shard"

func (NoteServed) tag() byte { return tagNoteServed }

// Changes reports whether the command would change the state. A move has at most one quarantine, and so one such event.
func (c NoteServed) Changes(s *State) bool {
	isNoted := func(e Event) bool { return e.Kind == kindServed && e.Operation == c.Move }
	return s.Has(protocol.Level9) && !slices.ContainsFunc(s.Events, isNoted)
}

func (c NoteServed) applyTo(d *draft) {
	if c.Changes(&d.State) {
		d.appendEvent(Event{Kind: kindServed, Subject: SubjectShard(c.Shard), Operation: c.Move,
			Reason: fmt.Sprintf("move %d: an operator serves the new copy, which differs from the old ones", c.Move)})
	}
}
