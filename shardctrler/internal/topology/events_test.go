package topology

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
)

// storedCluster is a testCluster that also stores its records.
type storedCluster struct {
	testCluster
	t       *testing.T
	records *memoryRecords
}

func newStoredCluster(t *testing.T, level uint32) *storedCluster {
	c := &storedCluster{testCluster: *newTestCluster(), t: t, records: newMemoryRecords()}
	init := initCommand(4, 1, 1)
	init.Level = level
	c.store(init)
	return c
}

func (c *storedCluster) store(commands ...Command) {
	c.index++
	var encoded [][]byte
	for _, command := range commands {
		encoded = append(encoded, EncodeCommand(command))
	}
	c.state = applyStored(c.t, c.state, c.records, c.index, int64(c.index)*1000, encoded, make([]any, len(encoded)))
}

// repeat applies n commands, in entries of 100.
func (c *storedCluster) repeat(n int, command func(i int) Command) {
	var all []Command
	for i := range n {
		all = append(all, command(i))
	}
	for commands := range slices.Chunk(all, 100) {
		c.store(commands...)
	}
}

func (c *storedCluster) count(matches func(Event) bool) int {
	return len(slices.DeleteFunc(slices.Clone(c.state.Events), func(e Event) bool { return !matches(e) }))
}

func clearOf(user, prefix string, id, before int64) RecordClears {
	source := clears.Source{User: user, Host: "10.0.0.1", Range: clears.Range{Kind: clears.Keys, Prefix: prefix}}
	return RecordClears{Clears: []clears.Clear{{Source: source, ID: id, Before: before}}}
}

// ownEvent returns a command whose event belongs to no user.
func ownEvent(i int) Command { return NoteRestore{Description: fmt.Sprint(i)} }

func TestFloodsPushOutOnlyThemselves(t *testing.T) {
	c := newStoredCluster(t, protocol.Level7)
	c.store(UserOrder{User: "ops", Host: "10.0.0.2", Order: PutUser{Name: "web", Rules: "on"}}, UserOrder{User: "batch", Order: SetEnforced{On: true}})
	c.store(clearOf("ops", "user:", 1, 1), clearOf("batch", "rare:", 1, 1))
	rare := slices.Clone(c.state.Events)

	c.repeat(2*eventsMax, ownEvent)
	c.repeat(2*orderEventsMax, func(i int) Command { return UserOrder{User: "batch", Order: ownEvent(i)} })
	c.repeat(2*clearEventsMax, func(i int) Command { return clearOf("batch", "tmp:", int64(i+1), 5) })
	c.repeat(2*clearEventsMax, func(i int) Command { return clearOf("web", fmt.Sprint(i), 1, 5) })

	if !reflect.DeepEqual(c.state.Events[:len(rare)], rare) {
		t.Errorf("the oldest events are %+v, want %+v", c.state.Events[:len(rare)], rare)
	}
	orders, cleared := c.count(func(e Event) bool { return e.isOrder() }), c.count(func(e Event) bool { return e.clear != nil })
	if own := len(c.state.Events) - orders - cleared; own != eventsMax || orders != orderEventsMax || cleared != clearEventsMax {
		t.Errorf("there are %d events of the cluster, %d orders and %d clears, want each at its limit", own, orders, cleared)
	}
	if last := c.state.Events[len(c.state.Events)-1]; last.ID != c.state.LastEvent {
		t.Errorf("the newest event is %d, want %d", last.ID, c.state.LastEvent)
	}
	restored, err := Restore(c.records)
	if err != nil || !reflect.DeepEqual(restored.Events, c.state.Events) {
		t.Errorf("the stored events differ from the applied ones, or cannot be read: %v", err)
	}
}

func TestLevel6KeepsOnlyTheNewestEvents(t *testing.T) {
	c := newStoredCluster(t, protocol.Level6)
	c.store(UserOrder{User: "ops", Order: SetEnforced{On: true}})
	c.repeat(eventsMax, ownEvent)
	if orders := c.count(func(e Event) bool { return e.isOrder() }); orders != 0 || len(c.state.Events) != eventsMax {
		t.Errorf("there are %d events with %d orders, which a node of 0.6.0 would not have", len(c.state.Events), orders)
	}
}

func TestTheReportsOfOneClearMakeOneEvent(t *testing.T) {
	for _, id := range []int64{0, 7} {
		c := newStoredCluster(t, protocol.Level7)
		c.repeat(200, func(node int) Command { return clearOf("ops", "user:", id, 5000+int64((node+50)%200)) })
		if last := c.state.Events[len(c.state.Events)-1]; c.state.LastEvent != 2 || last.Time != 5000 {
			t.Errorf("ID %d: the last event is %+v, want one event with the earliest time", id, last)
		}
		if clearOf("ops", "user:", id, 5100).Changes(c.state) || !clearOf("ops", "user:", id, 4999).Changes(c.state) {
			t.Errorf("ID %d: only an earlier time should need a log entry", id)
		}
		c.store(clearOf("web", "user:", id, 5000), clearOf("ops", "other:", id, 5000), clearOf("ops", "user:", 2*id, 5001+clears.GapMax))
		if c.state.LastEvent != 5 {
			t.Errorf("ID %d: three other clears have made %d events", id, c.state.LastEvent-2)
		}
	}
}

func TestARepeatedMistakeKeepsItsFirstTime(t *testing.T) {
	c := newStoredCluster(t, protocol.Level7)
	c.repeat(clearEventsMax+10, func(i int) Command { return clearOf("ops", fmt.Sprint("job:", i), 1, 5) })
	c.store(clearOf("ops", "user:", 100_000, 100_000), clearOf("ops", "user:", 160_000, 160_000))
	if n := c.count(func(e Event) bool { return e.clear != nil && e.clear.Prefix == "user:" }); n != 2 {
		t.Errorf("%d of the two clears are kept", n)
	}
}

func TestALongFloodGetsAnEventForEachMinute(t *testing.T) {
	c := newStoredCluster(t, protocol.Level7)
	flood := clears.Source{User: "batch", Range: clears.Range{Kind: clears.Several}}
	c.repeat(10, func(minute int) Command {
		began := int64(minute+1) * 60_000
		return RecordClears{Clears: []clears.Clear{{Source: flood, Before: began, Last: began + 59_000}}}
	})
	if n := c.count(func(e Event) bool { return e.clear != nil }); n != 10 {
		t.Errorf("ten minutes have made %d events", n)
	}
}
