package topology_test

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// storedCluster is a Cluster that also stores its records.
type storedCluster struct {
	topologytest.Cluster
	t       *testing.T
	records *memoryRecords
}

func newStoredCluster(t *testing.T, level uint32) *storedCluster {
	c := &storedCluster{Cluster: *topologytest.NewCluster(), t: t, records: newMemoryRecords()}
	init := topologytest.InitCommand(4, 1, 1)
	init.Level = level
	c.store(init)
	return c
}

func (c *storedCluster) store(commands ...topology.Command) {
	c.Index++
	var encoded [][]byte
	for _, command := range commands {
		encoded = append(encoded, topology.EncodeCommand(command))
	}
	c.State = applyStored(c.t, c.State, c.records, c.Index, int64(c.Index)*1000, encoded, make([]any, len(encoded)))
}

// repeat applies n commands, in entries of 100.
func (c *storedCluster) repeat(n int, command func(i int) topology.Command) {
	var all []topology.Command
	for i := range n {
		all = append(all, command(i))
	}
	for commands := range slices.Chunk(all, 100) {
		c.store(commands...)
	}
}

func (c *storedCluster) count(matches func(topology.Event) bool) int {
	return len(slices.DeleteFunc(slices.Clone(c.State.Events), func(e topology.Event) bool { return !matches(e) }))
}

func clearOf(user, prefix string, id, before int64) topology.RecordClears {
	source := clears.Source{User: user, Host: "10.0.0.1", Range: clears.Range{Kind: clears.Keys, Prefix: prefix}}
	return topology.RecordClears{Clears: []clears.Clear{{Source: source, ID: id, Before: before}}}
}

// ownEvent returns a command whose event belongs to no user.
func ownEvent(i int) topology.Command { return topology.NoteRestore{Description: fmt.Sprint(i)} }

func TestFloodsPushOutOnlyThemselves(t *testing.T) {
	c := newStoredCluster(t, protocol.Level7)
	c.store(topology.UserOrder{User: "ops", Host: "10.0.0.2", Order: topology.PutUser{Name: "web", Rules: "on"}},
		topology.UserOrder{User: "batch", Order: topology.SetEnforced{On: true}})
	c.store(clearOf("ops", "user:", 1, 1), clearOf("batch", "rare:", 1, 1))
	rare := slices.Clone(c.State.Events)

	c.repeat(2*topology.EventsMax, ownEvent)
	c.repeat(2*topology.OrderEventsMax, func(i int) topology.Command { return topology.UserOrder{User: "batch", Order: ownEvent(i)} })
	c.repeat(2*topology.ClearEventsMax, func(i int) topology.Command { return clearOf("batch", "tmp:", int64(i+1), 5) })
	c.repeat(2*topology.ClearEventsMax, func(i int) topology.Command { return clearOf("web", fmt.Sprint(i), 1, 5) })

	if !reflect.DeepEqual(c.State.Events[:len(rare)], rare) {
		t.Errorf("the oldest events are %+v, want %+v", c.State.Events[:len(rare)], rare)
	}
	orders, cleared := c.count(func(e topology.Event) bool { return e.IsOrder() }), c.count(func(e topology.Event) bool { return topology.ClearInEvent(e) != nil })
	if own := len(c.State.Events) - orders - cleared; own != topology.EventsMax || orders != topology.OrderEventsMax || cleared != topology.ClearEventsMax {
		t.Errorf("there are %d events of the cluster, %d orders and %d clears, want each at its limit", own, orders, cleared)
	}
	if last := c.State.Events[len(c.State.Events)-1]; last.ID != c.State.LastEvent {
		t.Errorf("the newest event is %d, want %d", last.ID, c.State.LastEvent)
	}
	restored, err := topology.Restore(c.records)
	if err != nil || !reflect.DeepEqual(restored.Events, c.State.Events) {
		t.Errorf("the stored events differ from the applied ones, or cannot be read: %v", err)
	}
}

func TestLevel6KeepsOnlyTheNewestEvents(t *testing.T) {
	c := newStoredCluster(t, protocol.Level6)
	c.store(topology.UserOrder{User: "ops", Order: topology.SetEnforced{On: true}})
	c.repeat(topology.EventsMax, ownEvent)
	if orders := c.count(func(e topology.Event) bool { return e.IsOrder() }); orders != 0 || len(c.State.Events) != topology.EventsMax {
		t.Errorf("there are %d events with %d orders, which a node of 0.6.0 would not have", len(c.State.Events), orders)
	}
}

func TestTheReportsOfOneClearMakeOneEvent(t *testing.T) {
	for _, id := range []int64{0, 7} {
		c := newStoredCluster(t, protocol.Level7)
		c.repeat(200, func(node int) topology.Command { return clearOf("ops", "user:", id, 5000+int64((node+50)%200)) })
		if last := c.State.Events[len(c.State.Events)-1]; c.State.LastEvent != 2 || last.Time != 5000 {
			t.Errorf("ID %d: the last event is %+v, want one event with the earliest time", id, last)
		}
		if clearOf("ops", "user:", id, 5100).Changes(c.State) || !clearOf("ops", "user:", id, 4999).Changes(c.State) {
			t.Errorf("ID %d: only an earlier time should need a log entry", id)
		}
		c.store(clearOf("web", "user:", id, 5000), clearOf("ops", "other:", id, 5000), clearOf("ops", "user:", 2*id, 5001+clears.GapMax))
		if c.State.LastEvent != 5 {
			t.Errorf("ID %d: three other clears have made %d events", id, c.State.LastEvent-2)
		}
	}
}

func TestARepeatedMistakeKeepsItsFirstTime(t *testing.T) {
	c := newStoredCluster(t, protocol.Level7)
	c.repeat(topology.ClearEventsMax+10, func(i int) topology.Command { return clearOf("ops", fmt.Sprint("job:", i), 1, 5) })
	c.store(clearOf("ops", "user:", 100_000, 100_000), clearOf("ops", "user:", 160_000, 160_000))
	if n := c.count(func(e topology.Event) bool {
		return topology.ClearInEvent(e) != nil && topology.ClearInEvent(e).Prefix == "user:"
	}); n != 2 {
		t.Errorf("%d of the two clears are kept", n)
	}
}

func TestALongFloodGetsAnEventForEachMinute(t *testing.T) {
	c := newStoredCluster(t, protocol.Level7)
	flood := clears.Source{User: "batch", Range: clears.Range{Kind: clears.Several}}
	c.repeat(10, func(minute int) topology.Command {
		began := int64(minute+1) * 60_000
		return topology.RecordClears{Clears: []clears.Clear{{Source: flood, Before: began, Last: began + 59_000}}}
	})
	if n := c.count(func(e topology.Event) bool { return topology.ClearInEvent(e) != nil }); n != 10 {
		t.Errorf("ten minutes have made %d events", n)
	}
}
