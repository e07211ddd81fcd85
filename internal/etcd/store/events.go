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
	// Only leaves out the keys of the range that are in none of these, unless it is empty. See Cover. 0.3.0 ignores it.
	Only     []Bounds `json:",omitempty"`
	From     int64    // the first revision
	Skip     uint32   // changes of it that the caller has
	Through  int64    // the last revision
	Previous bool     // events have the key as it was before
	// Live says that the watcher was there when the changes were made. It gets them after a compaction too, until they are swept.
	Live bool
}

// Events is a piece of the history.
type Events struct {
	ID        uint64 // of the virtual etcd
	Revision  int64  // its current one
	Compacted int64  // if it is not 0, the changes are gone
	Next      int64  // the first revision that List does not have whole
	Skip      uint32 // how many changes of that one it covers
	List      []*mvccpb.Event
}

// EventBytes is how much of the history one query reads.
var EventBytes = 1 << 20

func (e *etcd) runEvents(q *EventsQuery) (*Events, error) {
	a := &Events{ID: e.tables.ID(), Revision: e.revision, Next: max(min(q.Through, e.revision)+1, q.From)}
	from := historyPosition{max(q.From, 0), q.Skip}
	swept := from.revision < e.swept.revision || from.revision == e.swept.revision && from.number < e.swept.number
	if from.revision < e.compacted && (!q.Live || swept) {
		a.Compacted = e.compacted
		return a, nil
	}
	s, size := keyRange{q.Key, q.End}, 0
	e.history.Each(from.key(), historyPosition{revision: a.Next}.key(), func(at, b []byte) bool {
		c := fromHistory(placeOf(at), b)
		if size > EventBytes {
			a.Next, a.Skip = c.at.revision, c.at.number
			return false
		}
		if size += 32 + len(b); s.has(c.key) && (len(q.Only) == 0 || among(q.Only, c.key)) {
			event := e.eventOf(&c, q.Previous && (q.Live || c.at.revision > e.compacted))
			a.List, size = append(a.List, event), size+len(event.PrevKv.GetValue())
		}
		return true
	})
	return a, nil
}

func (e *etcd) eventOf(c *change, previous bool) *mvccpb.Event {
	event := &mvccpb.Event{Kv: e.keyValue(c, true)}
	if !c.exists() {
		event.Type = mvccpb.Event_DELETE
	}
	if previous && c.version != 1 {
		if before := e.asOf(e.changeAt(c.before), c.at.revision-1); before.exists() {
			event.PrevKv = e.keyValue(&before, true)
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
	a.ID, a.Revision, a.Compacted, a.Next, a.Skip = uint64(r.int()), r.int(), r.int(), r.int(), uint32(r.int())
	var list pb.WatchResponse
	err := proto.Unmarshal(r, &list)
	a.List = list.Events
	return err
}
