package topology_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sort"
	"testing"
	"weak"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// memoryRecords is an in-memory RecordWriter and RecordReader.
type memoryRecords struct {
	values   map[string][]byte
	keys     []string
	position int
}

func newMemoryRecords() *memoryRecords { return &memoryRecords{values: make(map[string][]byte)} }

func (m *memoryRecords) Set(key, value []byte) { m.values[string(key)] = bytes.Clone(value) }
func (m *memoryRecords) Delete(key []byte)     { delete(m.values, string(key)) }
func (m *memoryRecords) First() bool {
	m.keys = m.keys[:0]
	for k := range m.values {
		m.keys = append(m.keys, k)
	}
	sort.Strings(m.keys)
	m.position = 0
	return len(m.keys) > 0
}
func (m *memoryRecords) Next() bool    { m.position++; return m.position < len(m.keys) }
func (m *memoryRecords) Key() []byte   { return []byte(m.keys[m.position]) }
func (m *memoryRecords) Value() []byte { return m.values[m.keys[m.position]] }
func (m *memoryRecords) Error() error  { return nil }

// commandsOfAllLevels brings up a cluster, and then creates and changes the records of the higher feature levels.
func commandsOfAllLevels(t testing.TB) []topology.Command {
	commands := append(topologytest.BringUpCommands(t, planner.Plan), topology.RaiseLevel{Level: protocol.Highest, Nodes: []raft.NodeID{1, 2, 3, 4}})
	for i := range uint64(2) {
		commands = append(commands,
			topology.PutUser{Name: fmt.Sprint("user", i), Rules: "on"},
			topology.Once{ID: 1 + i, After: i, Order: topology.SetEnforced{}},
			topology.ReportFailures{Node: 2, Failures: []topology.Failure{{Number: 1 + i, Cause: "a crash"}}},
			topology.ReportPasses{Verified: int64(1 + i)},
			topology.ReportDispute{Group: raft.ConfigGroup, Shards: []uint64{7 - i}},
			topology.ReportFindings{Node: 1, Findings: []topology.Finding{{Number: 1 + i, Kind: topology.FindingDamaged, Group: 2}}})
	}
	return append(commands, topology.DeleteUsers{Names: []string{"user0"}})
}

// The tests that compare states are blind to any record that EncodedState leaves out, or that no command creates.
func TestEncodedStateHasAllRecords(t *testing.T) {
	s, records := new(topology.State), newMemoryRecords()
	for i, c := range commandsOfAllLevels(t) {
		s = applyStored(t, s, records, raft.Index(i+1), int64(i), [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
	}
	encoded := topology.EncodedState(s)
	kinds := make(map[topology.RecordKind]bool)
	for key, value := range records.values {
		kinds[topology.RecordKind(key[0])] = true
		if !bytes.Contains(encoded, append([]byte(key), value...)) {
			t.Errorf("the encoded state lacks the stored record %q", key)
		}
	}
	for _, kind := range []topology.RecordKind{topology.RecordUser, topology.RecordAccess, topology.RecordReceipt,
		topology.RecordFailures, topology.RecordChecks, topology.RecordComparison, topology.RecordJournal} {
		if !kinds[kind] {
			t.Errorf("no command has created a record of kind %q", kind)
		}
	}
}

// An entry with an unreadable command returns an error and stores nothing.
func TestUnreadableCommandStops(t *testing.T) {
	for _, bad := range [][]byte{nil, {9}, {1, 99}, {1, topology.TagFinish}, append(topology.EncodeCommand(topology.Finish{Operation: 1}), 0)} {
		records := newMemoryRecords()
		if s, err := new(topology.State).ApplyEntry(records, 1, 1, [][]byte{bad}, make([]any, 1)); err == nil || s != nil || len(records.values) > 0 {
			t.Errorf("the unreadable command %x was applied, want an error", bad)
		}
	}
}

func TestAStateIsNeverModified(t *testing.T) {
	s := new(topology.State)
	var states []*topology.State
	var encoded [][]byte
	for i, c := range commandsOfAllLevels(t) {
		s = applyStored(t, s, newMemoryRecords(), raft.Index(i+1), int64(i), [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
		states = append(states, s)
		encoded = append(encoded, topology.EncodedState(s))
	}
	for i, s := range states {
		if !slices.Equal(topology.EncodedState(s), encoded[i]) {
			t.Errorf("the state after command %d was modified later", i)
		}
	}
}

// Earlier states must not stay in memory, or the config group's memory would grow for as long as it runs.
func TestStatesAreForgotten(t *testing.T) {
	s := new(topology.State)
	var earlierStates []weak.Pointer[topology.State]
	for i, c := range topologytest.BringUpCommands(t, planner.Plan) {
		s = applyStored(t, s, newMemoryRecords(), raft.Index(i+1), int64(i), [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
		earlierStates = append(earlierStates, weak.Make(s))
	}
	runtime.GC()
	kept := 0
	for _, w := range earlierStates[:len(earlierStates)-1] {
		if w.Value() != nil {
			kept++
		}
	}
	if kept > 0 {
		t.Errorf("%d of %d earlier states are still in memory", kept, len(earlierStates)-1)
	}
	runtime.KeepAlive(s)
}

// entry is a log entry.
type entry struct {
	index    raft.Index
	stamp    int64
	commands [][]byte
}

// applyTo applies an entry as a host does.
func (e entry) applyTo(t *rapid.T, s *topology.State, r *statestore.Replica) *topology.State {
	b := r.NewBatch()
	defer b.Close()
	next := applyStored(t, s, b, e.index, e.stamp, e.commands, make([]any, len(e.commands)))
	b.SetApplied(e.index, 1, raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}}})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	return next
}

func restoreFrom(t *rapid.T, r *statestore.Replica) *topology.State {
	records := r.NewIter(nil, nil)
	defer records.Close()
	s, err := topology.Restore(records)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// A replica that crashes and replays its unflushed entries, and one that installs a snapshot, reach the same state
// as a replica that did neither.
func TestCrashReplayAndSnapshot(t *testing.T) {
	scripted := commandsOfAllLevels(t)
	rapid.Check(t, func(t *rapid.T) {
		model := statestore.NewModel()
		store := statestore.OpenModel(model, func() {})
		replica := store.Replica(raft.ReplicaKey{Group: 1, Replica: 1})
		s := new(topology.State)
		var log []entry
		scriptedCount := rapid.SampledFrom([]int{0, len(scripted)}).Draw(t, "scripted entries")
		for i := range scriptedCount + rapid.IntRange(1, 30).Draw(t, "entries") {
			var c topology.Command
			if i < scriptedCount {
				c = scripted[i]
			} else {
				c = drawCommand(t, s)
			}
			e := entry{raft.Index(i + 1), int64(i), [][]byte{topology.EncodeCommand(c)}}
			log = append(log, e)
			s = e.applyTo(t, s, replica)
			if rapid.IntRange(0, 5).Draw(t, "flush") == 0 {
				model.FlushSome(rapid.IntRange(0, model.Unflushed()).Draw(t, "batches"))
			}
		}
		want := topology.EncodedState(s)

		follower := statestore.OpenModel(statestore.NewModel(), func() {}).Replica(raft.ReplicaKey{Group: 1, Replica: 2})
		copySnapshot(t, replica, follower)
		if !slices.Equal(topology.EncodedState(restoreFrom(t, follower)), want) {
			t.Fatal("the state that came by snapshot differs")
		}

		model.Crash()
		replica = statestore.OpenModel(model, func() {}).Replica(raft.ReplicaKey{Group: 1, Replica: 1})
		applied, _, _, err := replica.Applied()
		if err != nil {
			t.Fatal(err)
		}
		replayed := restoreFrom(t, replica)
		for _, e := range log[applied:] {
			replayed = e.applyTo(t, replayed, replica)
		}
		if !slices.Equal(topology.EncodedState(replayed), want) {
			t.Fatalf("the state after a crash at %d of %d differs", applied, len(log))
		}
	})
}

func copySnapshot(t *rapid.T, from, to *statestore.Replica) {
	snapshot, err := from.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	install := to.NewInstall(snapshot.Mark)
	for {
		chunk, err := snapshot.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := install.Add(chunk); err != nil {
			t.Fatal(err)
		}
	}
	if err := install.Finish(); err != nil {
		t.Fatal(err)
	}
}

// Restore fails if a record cannot be read.
func TestRestoreRefusesDamage(t *testing.T) {
	valid := newMemoryRecords()
	s := new(topology.State)
	for i, c := range topologytest.BringUpCommands(t, planner.Plan) {
		s = applyStored(t, s, valid, raft.Index(i+1), 1, [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
	}
	if _, err := topology.Restore(valid); err != nil {
		t.Fatal(err)
	}
	for key, value := range valid.values {
		for _, bad := range [][]byte{nil, value[:len(value)-1], append([]byte{topology.RecordVersion + 1}, value[1:]...)} {
			valid.values[key] = bad
			if _, err := topology.Restore(valid); err == nil {
				t.Errorf("record %q was read from the damaged bytes %x, want an error", key, bad)
			}
		}
		valid.values[key] = value
	}
	valid.values["?12345678"] = []byte{topology.RecordVersion}
	if _, err := topology.Restore(valid); err == nil {
		t.Error("a record of an unknown kind was skipped")
	}
}
