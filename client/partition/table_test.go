package partition

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/client"
)

// model is a table, and the workers that are running.
type model struct {
	t          *rapid.T
	table      table
	partitions int
	running    map[string]entry
	lastLease  uint64
}

func newModel(t *rapid.T) *model {
	return &model{t: t, partitions: rapid.IntRange(1, 64).Draw(t, "partitions"), running: make(map[string]entry)}
}

func (m *model) names() []string { return slices.Sorted(maps.Keys(m.running)) }

func (m *model) start(name string) {
	m.lastLease++
	m.running[name] = entry{Name: name, Lease: m.lastLease}
}

// step lets a worker write the table, after it has stopped up to the given number of its surplus partitions. It checks
// that no other partition has left a running worker, and reports whether the table has changed.
func (m *model) step(name string, stops int) (changed bool) {
	r := report{self: m.running[name], partitions: m.partitions}
	if r.self.Leaving && m.table.find(r.self.Lease) < 0 {
		delete(m.running, name)
		return true
	}
	kept, surplus := m.table.split(r.self.Lease)
	if r.self.Leaving {
		surplus = slices.Concat(kept, surplus)
	}
	r.stopped = surplus[:min(stops, len(surplus))]
	successor := m.table.successor(r.self.Lease)
	if _, isRunning := m.running[successor.Name]; !isRunning {
		r.deadLease = successor.Lease
	}
	old, before := m.table, m.ownerNames()
	oldWorkers := slices.Clone(old.workers)
	for i := range oldWorkers {
		oldWorkers[i].Partitions = slices.Clone(oldWorkers[i].Partitions)
	}
	m.table = old.step(r)
	if !slices.EqualFunc(old.workers, oldWorkers, entry.equal) {
		m.t.Fatal("the step has changed its receiver")
	}
	after := m.ownerNames()
	for id, owner := range before {
		if _, isRunning := m.running[owner]; isRunning && after[id] != owner && !slices.Contains(r.stopped, id) {
			m.t.Fatalf("partition %d was taken from %s, which still works on it", id, owner)
		}
	}
	return !slices.EqualFunc(old.workers, m.table.workers, entry.equal)
}

func storedItems(t table) []client.Item {
	const set = setName("s")
	items := []client.Item{{Key: set.headKey(), Value: encode(head{Format: tableFormat, Partitions: t.partitions})}}
	for _, e := range t.workers {
		items = append(items, client.Item{Key: set.workerKey(e.Name), Value: encode(e)})
	}
	slices.SortFunc(items, func(a, b client.Item) int { return strings.Compare(a.Key, b.Key) })
	return items
}

func (m *model) ownerNames() []string {
	names := make([]string, m.partitions)
	for id, i := range m.table.owners() {
		if i >= 0 {
			names[id] = m.table.workers[i].Name
		}
	}
	return names
}

// settle runs steps until the table is at rest, which must then be complete and balanced. It returns how many times a
// partition has changed its owner.
func (m *model) settle() (moves int) {
	for rounds, changed := 0, true; changed; rounds++ {
		if rounds > 1000 {
			m.t.Fatalf("the table does not come to rest: %v", m.table)
		}
		changed = false
		for _, name := range rapid.Permutation(m.names()).Draw(m.t, "order") {
			before := m.ownerNames()
			changed = m.step(name, 1+m.partitions/4) || changed
			for id, owner := range m.ownerNames() {
				if owner != before[id] {
					moves++
				}
			}
		}
	}
	if len(m.running) == 0 {
		return moves
	}
	if len(m.table.workers) != len(m.running) || slices.Contains(m.ownerNames(), "") {
		m.t.Fatalf("the table at rest is %v, with the workers %v", m.table, m.running)
	}
	for _, e := range m.table.workers {
		if extra := len(e.Partitions) - m.partitions/len(m.running); extra < 0 || extra > 1 || e.Lease != m.running[e.Name].Lease {
			m.t.Fatalf("the table at rest is unbalanced or outdated: %v", m.table)
		}
	}
	return moves
}

// change starts, restarts, kills or stops a worker. It returns the fewest moves after which a table at rest can be
// balanced again.
func (m *model) change() (movesMin int) {
	name := rapid.SampledFrom([]string{"a", "b", "c", "d", "e", "f", "g", "h"}).Draw(m.t, "worker")
	self, isRunning := m.running[name]
	if !isRunning {
		m.start(name)
		return m.partitions / len(m.running)
	}
	switch rapid.SampledFrom([]string{"restart", "die", "leave"}).Draw(m.t, "event") {
	case "restart":
		m.start(name)
		return 0
	case "die":
		delete(m.running, name)
	case "leave":
		self.Leaving = true
		m.running[name] = self
	}
	kept, _ := m.table.split(self.Lease)
	return len(kept)
}

func TestAChangeMovesAsFewPartitionsAsPossible(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t)
		for range 12 {
			wasEmpty := len(m.running) == 0
			movesMin := m.change()
			// Without a running worker, nobody removes a dead one.
			if moves := m.settle(); moves != movesMin && !wasEmpty && len(m.running) > 0 {
				t.Fatalf("%d partitions have moved, want %d: %v", moves, movesMin, m.table)
			}
		}
	})
}

func TestOverlappingChangesEndInABalancedTable(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t)
		for range 40 {
			if len(m.running) == 0 || rapid.IntRange(0, 2).Draw(t, "kind") == 0 {
				m.change()
			} else {
				m.step(rapid.SampledFrom(m.names()).Draw(t, "writer"), rapid.IntRange(0, m.partitions).Draw(t, "stops"))
			}
		}
		m.settle()
		// Decoding also checks that no partition has two owners.
		if decoded, _, err := (&tableDecoder{set: "s"}).decode(storedItems(m.table)); err != nil || tableWrites("s", decoded, m.table) != nil {
			t.Fatalf("the table %v is decoded as %v (error %v)", m.table, decoded, err)
		}
	})
}

// TestTheFormatStays pins what programs of different releases share.
func TestTheFormatStays(t *testing.T) {
	const set = setName("s")
	got := fmt.Sprintln(set.headKey(), set.workerKey("w"), set.leaseName("w"), set.fenceKey(5), set.dataPrefix(5),
		string(encode(head{Format: tableFormat, Partitions: 256})),
		string(encode(entry{Name: "w", Address: "host:80", Lease: 17, Rank: 3, Leaving: true, Partitions: []int{0, 5}})),
		partitionOf("", 1000), partitionOf("a", 1000))
	want := fmt.Sprintln("s/{s}/table/head s/{s}/table/worker/w s/{s}/lease/w s/{s/5}/fence s/{s/5}/data/",
		`{"format":1,"partitions":256}`, `{"address":"host:80","lease":17,"rank":3,"leaving":true,"partitions":[0,5]}`,
		0xef46db3751d8e999%1000, 0xd24ec4f1a98c6e5b%1000)
	if got != want {
		t.Errorf("got  %swant %s", got, want)
	}
}

func TestForeignKeysAreRefused(t *testing.T) {
	const set, goodHead = setName("s"), `{"format":1,"partitions":4}`
	for _, values := range [][2]string{
		{`junk`, `{"lease":1}`},
		{`{"format":2,"partitions":4}`, `{"lease":1}`},
		{`{"format":1,"partitions":-1}`, `{"lease":1}`},
		{`{"format":1,"partitions":1000000000}`, `{"lease":1}`},
		{goodHead, `junk`},
		{goodHead, `{}`},
		{goodHead, `{"lease":1,"partitions":[4]}`},
		{goodHead, `{"lease":1,"partitions":[-1]}`},
		{goodHead, `{"lease":1,"partitions":[2,2]}`},
	} {
		items := []client.Item{{Key: set.headKey(), Value: []byte(values[0])}, {Key: set.workerKey("w"), Value: []byte(values[1])}}
		if _, _, err := (&tableDecoder{set: set}).decode(items); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("%v: got %v, want ErrInvalid", values, err)
		}
	}
}
