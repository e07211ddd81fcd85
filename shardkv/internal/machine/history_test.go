package machine

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// allEvents returns all events in the history, by shard. It reads them with a buffer of the given size.
func (h *History) allEvents(t fataler, bufferBytes int) (events map[shardmap.ShardID][]Event) {
	t.Helper()
	events = make(map[shardmap.ShardID][]Event)
	h.updateBeginVersions()
	r := HistoryReader{History: h}
	buf := make([]byte, bufferBytes)
	for isAtEnd := false; !isAtEnd; {
		var b []byte
		offsetBefore := r.Offset
		b, isAtEnd = r.Read(buf, func(func(shardmap.ShardID) bool) {}, nil)
		b = bytes.Clone(b)
		for complete := true; complete; {
			var e Event
			var rest []byte
			e, rest, complete = CutEvent(b)
			if complete {
				r.Offset += uint64(len(b) - len(rest))
				events[e.Shard] = append(events[e.Shard], e)
				b = rest
			}
		}
		if !isAtEnd && r.Offset == offsetBefore {
			t.Fatalf("a reader with %d bytes makes no progress", bufferBytes)
		}
	}
	return events
}

func (e Event) String() string {
	return fmt.Sprintf("%v %q=%q@%d/%d large=%v", e.Kind, e.Key, e.Value, e.Version, e.Expires, e.ValueOmitted)
}

// compareEvents checks that a shard's history has exactly the spec's events from history.BeginVersion on. If
// mayOmitValues is true, any value may be omitted as too large.
func compareEvents(t fataler, shard shardmap.ShardID, history ShardHistory, got, want []Event, mayOmitValues bool) {
	t.Helper()
	if history.LastVersion != uint64(len(want)) {
		t.Fatalf("shard %d: the history ends at version %d, want %d, the number of writes", shard, history.LastVersion, len(want))
	}
	got = slices.DeleteFunc(slices.Clone(got), func(e Event) bool { return e.Version <= history.BeginVersion })
	want = slices.Clone(want[history.BeginVersion:])
	for i := range max(len(got), len(want)) {
		if i < min(len(got), len(want)) && got[i].ValueOmitted && len(want[i].Value) > 0 && mayOmitValues {
			want[i].ValueOmitted = true
			want[i].Value = nil
		}
		if i >= len(got) || i >= len(want) {
			t.Fatalf("shard %d after version %d: got %d events, want %d", shard, history.BeginVersion, len(got), len(want))
		}
		if g, w := got[i].String(), want[i].String(); g != w {
			t.Fatalf("shard %d event %d: got %s, want %s", shard, i, g, w)
		}
	}
}

// TestEventsAreTheWrites applies one log on several replicas, in batches of different sizes, and restarts one of them.
// Each history must contain the spec's writes with their versions, and replaying the events must produce the stored
// keys.
func TestEventsAreTheWrites(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		log := newLogGenerator(0, 1, 5).log(t)
		s, restartedRig := new(spec), newRig(t)
		replicas := []*rig{newRig(t), newRig(t), restartedRig}
		for _, logEntry := range log {
			s.apply(logEntry.stamp, logEntry.commands)
		}
		for _, r := range replicas {
			for rest := log; len(rest) > 0; {
				n := rapid.IntRange(1, len(rest)).Draw(t, "batch")
				var batch []entry
				for _, logEntry := range rest[:n] {
					batch = append(batch, logEntry.entry())
				}
				r.apply(t, batch...)
				rest = rest[n:]
				if r == restartedRig && rapid.Bool().Draw(t, "restart") {
					r.restart(t)
				}
			}
			got := r.machine.History.allEvents(t, rapid.IntRange(eventHeadBytes, 500).Draw(t, "piece"))
			for shard, sh := range s.shards {
				history, _, _ := r.machine.History.Shard(shard)
				if r != restartedRig && history.BeginVersion != 0 {
					t.Fatalf("shard %d: the history begins at version %d, want 0", shard, history.BeginVersion)
				}
				compareEvents(t, shard, history, got[shard], sh.events, false /* mayOmitValues */)
			}
		}
		for shard, sh := range s.shards {
			if got, want := fmt.Sprint(keysAfter(t, sh.events)), fmt.Sprint(sh.keys); got != want {
				t.Fatalf("shard %d: the events lead to\n  %s\n  and it holds\n  %s", shard, got, want)
			}
		}
	})
}

// keysAfter replays events, beginning without keys.
func keysAfter(t fataler, events []Event) map[string]Record {
	keys := make(map[string]Record)
	for _, e := range events {
		switch e.Kind {
		case EventPut:
			keys[string(e.Key)] = Record{Version: e.Version, Expires: e.Expires, Type: e.Type, Value: e.Value}
		case EventClear:
			span, err := DecodeSpan(e.Value)
			if err != nil {
				t.Fatalf("span: %v", err)
			}
			for key := range keys {
				if span.containsKey(key) {
					delete(keys, key)
				}
			}
		default:
			delete(keys, string(e.Key))
		}
	}
	return keys
}

// TestTheRing compares a history with a plain list of events. It varies the memory budget and the size of batches,
// which may exceed the ring.
func TestTheRing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var budget atomic.Int64
		budget.Store(rapid.SampledFrom([]int64{0, 5 << 10, 1 << 30}).Draw(t, "budget"))
		initialBudget := budget.Load()
		h := &History{Budget: &budget}
		shards := []*Shard{{ID: 0}, {ID: 3}}
		for _, sh := range shards {
			sh.State = ShardOwned
			sh.Incarnation = 1
		}
		h.restart(0, shards)
		want := make(map[shardmap.ShardID][]Event)
		sizes := []int{0, 1, 100, 1000, 5000, historyValueMax, historyValueMax + 1}
		for range rapid.IntRange(1, 40).Draw(t, "batches") {
			for range rapid.IntRange(0, 7).Draw(t, "events") {
				sh := rapid.SampledFrom(shards).Draw(t, "shard")
				sh.Writes++
				e := Event{Key: []byte(fmt.Sprint("key", sh.Writes)), Version: sh.Writes, Expires: int64(sh.Writes)}
				e.Value = bytes.Repeat([]byte{byte(sh.Writes)}, rapid.SampledFrom(sizes).Draw(t, "size"))
				h.add(sh, e.Kind, e.Key, e.Value, e.Expires)
				if len(e.Value) > historyValueMax {
					e.Value = nil
					e.ValueOmitted = true
				}
				want[sh.ID] = append(want[sh.ID], e)
			}
			h.publish(1, nil)
			got := h.allEvents(t, rapid.IntRange(eventHeadBytes, 20_000).Draw(t, "piece"))
			for _, sh := range shards {
				history, _, _ := h.Shard(sh.ID)
				compareEvents(t, sh.ID, history, got[sh.ID], want[sh.ID], true /* mayOmitValues */)
			}
			if chargedBytes := max(0, h.ring.capacity()-historyBytesMin); int64(chargedBytes) != initialBudget-budget.Load() || budget.Load() < 0 {
				t.Fatalf("the ring has %d bytes, and took %d of the budget, want all but historyBytesMin", h.ring.capacity(), initialBudget-budget.Load())
			}
		}
		h.Close()
		if budget.Load() != initialBudget {
			t.Fatalf("the budget has %d bytes after Close, want %d", budget.Load(), initialBudget)
		}
	})
}

// TestTheStartOfAHistoryIsRecomputedOnlyAfterDrops checks that updateBeginVersions recomputes where a shard's history
// begins only if events of that shard were dropped. To detect a recomputation, the test sets BeginVersion to a wrong
// value, 0, and checks whether it stays.
func TestTheStartOfAHistoryIsRecomputedOnlyAfterDrops(t *testing.T) {
	h := new(History)
	shards := []*Shard{{ID: 0}, {ID: 1}}
	for _, sh := range shards {
		sh.State = ShardOwned
		sh.Incarnation = 1
	}
	h.restart(0, shards)
	write := func(sh *Shard) {
		sh.Writes++
		h.add(sh, EventPut, []byte("k"), make([]byte, historyValueMax), 0)
		h.publish(1, nil)
	}
	write(shards[0])
	write(shards[1])
	for range 14 {
		write(shards[0])
	}
	// The ring holds 15 of these events. wantBegins checks the BeginVersion of shards 0 and 1.
	wantBegins := func(want0, want1 uint64) {
		t.Helper()
		h.updateBeginVersions()
		if h.shards[0].BeginVersion != want0 || h.shards[1].BeginVersion != want1 {
			t.Fatalf("the histories begin at %d and %d, want %d and %d", h.shards[0].BeginVersion, h.shards[1].BeginVersion, want0, want1)
		}
	}
	wantBegins(1, 0) // One event was dropped.
	h.shards[0].BeginVersion = 0
	wantBegins(0, 0) // No further event was dropped, so the start is not recomputed.
	h.shards[0].BeginVersion = 1
	write(shards[0])
	wantBegins(1, 1)
	write(shards[1])
	wantBegins(2, 1)
	if firstOffset := h.shards[0].firstOffset; firstOffset != h.ring.start {
		t.Errorf("the first event is at %d, want %d", firstOffset, h.ring.start)
	}
	h.shards[1].BeginVersion = 0
	write(shards[0])
	wantBegins(3, 0) // No event of shard 1 was dropped.
}

// TestABatchThatIsTooLargeLosesItsValues checks that a batch that does not fit into the history loses only its values.
// The history of all shards is dropped only if the batch is too large even without values.
func TestABatchThatIsTooLargeLosesItsValues(t *testing.T) {
	for _, c := range []struct {
		name       string
		eventCount int
		valueBytes int
		budget     int64
		key        string
		// wantBegin is the version at which the history begins afterwards.
		wantBegin uint64
		// wantSuffix is how Event.String must end for the batch's events. "large=true" means that the value is omitted.
		wantSuffix string
	}{
		{name: "it fits", eventCount: 15, valueBytes: historyValueMax, budget: 1 << 30, key: "k", wantSuffix: "large=false"},
		{name: "more than the largest ring", eventCount: 16, valueBytes: historyValueMax, budget: 1 << 30, key: "k", wantSuffix: "large=true"},
		{name: "more than the budget", eventCount: 2, valueBytes: historyBytesMin / 2, budget: 0, key: "k", wantSuffix: "large=true"},
		{name: "keys of more than the ring", eventCount: 17, valueBytes: 10, budget: 1 << 30, key: strings.Repeat("k", 62_000), wantBegin: 18},
		{name: "keys of more than the budget", eventCount: 2, valueBytes: 10, budget: 0, key: strings.Repeat("k", historyBytesMin/2), wantBegin: 3},
	} {
		var budget atomic.Int64
		budget.Store(c.budget)
		h := &History{Budget: &budget}
		sh := &Shard{}
		sh.State = ShardOwned
		sh.Incarnation = 1
		h.restart(0, []*Shard{sh})
		add := func(key string, valueBytes int) {
			sh.Writes++
			h.add(sh, EventPut, []byte(key), make([]byte, valueBytes), 0)
		}
		add("before", 10)
		h.publish(1, nil)
		for range c.eventCount {
			add(c.key, c.valueBytes)
		}
		h.publish(2, nil)
		got := h.allEvents(t, 1000)[0]
		if history, _, _ := h.Shard(0); history.BeginVersion != c.wantBegin || len(got) != int(history.LastVersion-c.wantBegin) {
			t.Errorf("%s: the history begins at %d and has %d events, want all events after version %d", c.name, history.BeginVersion, len(got), c.wantBegin)
		}
		for i, e := range got {
			hasWrongSuffix := i > 0 && !strings.HasSuffix(e.String(), c.wantSuffix)
			lostFirstValue := i == 0 && e.ValueOmitted
			if hasWrongSuffix || lostFirstValue {
				t.Errorf("%s: event %d has %d bytes, large=%v", c.name, i, len(e.Value), e.ValueOmitted)
			}
		}
	}
}

// TestNoEventIsPublishedBeforeItIsCommitted checks that the history shows changes only when their
// batch is in the store.
func TestNoEventIsPublishedBeforeItIsCommitted(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("k", "a")))
	h := &r.machine.History
	b := r.replica.NewBatch()
	e := newEntry(epoch, plain(0, put("k", "b")), plain(0, del("k")))
	if err := r.machine.Apply(b, Entry{Index: r.index + 1, Stamp: e.stamp, Commands: e.commands}, make([]any, 2)); err != nil {
		t.Fatal(err)
	}
	r.machine.Finish(b)
	b.SetApplied(r.index+1, 1, raft.Membership{})
	if history, _, _ := h.Shard(0); history.LastVersion != 1 || len(h.allEvents(t, 100)[0]) != 1 {
		t.Fatalf("before the commit, the history ends at version %d and has the events %v, want only the first write", history.LastVersion, h.allEvents(t, 100))
	}
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	update := r.machine.Committed(r.index + 1)
	if history, _, _ := h.Shard(0); history.LastVersion != 3 || len(h.allEvents(t, 100)[0]) != 3 || !update.WakeWatchers {
		t.Fatalf("after the commit, the history ends at version %d and has the events %v, want all three writes", history.LastVersion, h.allEvents(t, 100))
	}
}

// TestAnIdleGroupKeepsNothing checks that a history allocates no memory before the first write.
func TestAnIdleGroupKeepsNothing(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 4)
	if h := &r.machine.History; h.ring.capacity() > 0 || h.staged != nil {
		t.Fatalf("the history has %d bytes before the first write, want 0", h.ring.capacity())
	}
	r.applyOne(t, epoch, plain(0, put("k", "v")))
	if h := &r.machine.History; h.ring.capacity() != historyBytesMin {
		t.Fatalf("the history has %d bytes after one write, want historyBytesMin", h.ring.capacity())
	}
}

// TestALateHistoryUsesTheOverdraft grows two histories after the budget is used up. The first grows to
// historyOverdraftSizeMax. The second gets its free first piece, and the one piece that is left of the overdraft.
func TestALateHistoryUsesTheOverdraft(t *testing.T) {
	var budget atomic.Int64
	for _, want := range []int{historyOverdraftSizeMax, 2 * historyBytesMin} {
		h := &History{Budget: &budget, Overdraft: historyOverdraftSizeMax}
		for h.grow() {
		}
		if h.ring.capacity() != want {
			t.Errorf("the history has %d bytes, want %d", h.ring.capacity(), want)
		}
	}
}
