package store

import (
	"encoding/binary"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// EventsQuery asks for the changes of a range of keys.
type EventsQuery struct {
	Key, End []byte
	// Only, if not empty, restricts the query to these subranges. See SetRanges.
	Only []Bounds `json:",omitempty"`
	// From is the first revision to read.
	From int64
	// Skip is the number of changes of revision From that the caller already has.
	Skip uint32
	// Through is the last revision to read.
	Through int64
	// Previous asks for the previous state of the key in each event.
	Previous bool
	// Live is true if the watcher already existed when the changes were made. Such a watcher also gets compacted
	// changes, until a sweep removes them.
	Live bool
}

// Events is a piece of the history.
type Events struct {
	// ID identifies the virtual etcd.
	ID uint64
	// Revision is the etcd's current revision.
	Revision int64
	// Compacted is the compacted revision if the requested changes are no longer available, and otherwise 0.
	Compacted int64
	// Next is the first revision that List does not cover completely.
	Next int64
	// Skip is the number of changes of revision Next that List covers.
	Skip uint32
	List []*mvccpb.Event
}

// EventBytes is how much of the history one query reads.
var EventBytes = 1 << 20

func (e *etcd) runEvents(q *EventsQuery) (*Events, error) {
	a := &Events{ID: e.tables.ID(), Revision: e.revision, Next: max(min(q.Through, e.revision)+1, q.From)}
	from := historyPosition{max(q.From, 0), q.Skip}
	isSwept := from.revision < e.swept.revision || (from.revision == e.swept.revision && from.number < e.swept.number)
	if from.revision < e.compacted && (!q.Live || isSwept) {
		a.Compacted = e.compacted
		return a, nil
	}
	s := keyRange{q.Key, q.End}
	size := 0
	e.history.Each(from.key(), historyPosition{revision: a.Next}.key(), func(positionKey, b []byte) bool {
		c := fromHistory(positionOf(positionKey), b)
		if size > EventBytes {
			a.Next, a.Skip = c.position.revision, c.position.number
			return false
		}
		size += 32 + len(b)
		if s.contains(c.key) && (len(q.Only) == 0 || inBounds(q.Only, c.key)) {
			event := e.eventOf(&c, q.Previous && (q.Live || c.position.revision > e.compacted))
			a.List = append(a.List, event)
			size += len(event.PrevKv.GetValue())
		}
		return true
	})
	return a, nil
}

func (e *etcd) eventOf(c *change, withPrevious bool) *mvccpb.Event {
	event := &mvccpb.Event{Kv: e.keyValue(c, true /* withValue */)}
	if !c.exists() {
		event.Type = mvccpb.Event_DELETE
	}
	if withPrevious && c.version != 1 {
		if previousState := e.asOf(e.changeAt(c.previous), c.position.revision-1); previousState.exists() {
			event.PrevKv = e.keyValue(&previousState, true /* withValue */)
		}
	}
	return event
}

// MarshalBinary implements encoding.BinaryMarshaler.
func (a *Events) MarshalBinary() (b []byte, err error) {
	for _, n := range [...]int64{int64(a.ID), a.Revision, a.Compacted, a.Next, int64(a.Skip)} {
		b = binary.AppendVarint(b, n)
	}
	return proto.MarshalOptions{}.MarshalAppend(b, &pb.WatchResponse{Events: a.List})
}

// UnmarshalBinary implements encoding.BinaryUnmarshaler.
func (a *Events) UnmarshalBinary(b []byte) error {
	r := reader(b)
	a.ID = uint64(r.int())
	a.Revision = r.int()
	a.Compacted = r.int()
	a.Next = r.int()
	a.Skip = uint32(r.int())
	var list pb.WatchResponse
	err := proto.Unmarshal(r, &list)
	a.List = list.Events
	return err
}
