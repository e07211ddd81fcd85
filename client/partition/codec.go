package partition

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/client"
)

// tableFormat must change if programs with this release could not safely rewrite a table.
const tableFormat = 1

// head is the value of a table's first key.
type head struct {
	Format     int `json:"format"`
	Partitions int `json:"partitions"`
}

// tableDecoder reads the successive states of a table. It parses only the entries that have changed, because every worker
// and caller decodes every state.
type tableDecoder struct {
	set setName
	// parsed has the entries of the previous state, by their key.
	parsed map[string]parsedEntry
}

type parsedEntry struct {
	entry
	value []byte
}

// decode reads a table from its keys, in ascending order. version is that of the head, or 0 if there is none.
func (d *tableDecoder) decode(items []client.Item) (t table, version uint64, err error) {
	headKey, workerPrefix := d.set.headKey(), d.set.workerKey("")
	parsed := make(map[string]parsedEntry, len(items))
	var isOwned [partitionsMax]bool
	t.workers = make([]entry, 0, len(items))
	for _, item := range items {
		if item.Key == headKey {
			var h head
			if json.Unmarshal(item.Value, &h) != nil || h.Format != tableFormat || h.Partitions < 1 || h.Partitions > partitionsMax {
				return table{}, 0, unreadableError(item)
			}
			t.partitions, version = h.Partitions, item.Version
		} else if name, isWorker := strings.CutPrefix(item.Key, workerPrefix); isWorker {
			e := d.entryOf(name, item)
			if e.Lease == 0 {
				return table{}, 0, unreadableError(item)
			}
			for _, id := range e.Partitions {
				if id < 0 || id >= cmp.Or(t.partitions, partitionsMax) || isOwned[id] {
					return table{}, 0, unreadableError(item)
				}
				isOwned[id] = true
			}
			parsed[item.Key] = parsedEntry{e, item.Value}
			t.workers = append(t.workers, e)
		}
	}
	d.parsed = parsed
	slices.SortFunc(t.workers, func(a, b entry) int { return cmp.Compare(a.Rank, b.Rank) })
	return t, version, nil
}

// entryOf returns the zero entry if the value is malformed.
func (d *tableDecoder) entryOf(name string, item client.Item) entry {
	if previous := d.parsed[item.Key]; bytes.Equal(previous.value, item.Value) {
		return previous.entry
	}
	e := entry{Name: name}
	if json.Unmarshal(item.Value, &e) != nil {
		return entry{}
	}
	return e
}

func unreadableError(item client.Item) error {
	return fmt.Errorf("%w: key %q was written by another program or a later release", client.ErrInvalid, item.Key)
}

// tableWrites returns the operations that turn the table old into next, or nil if they are equal. It leaves unchanged
// entries out, because each write goes to all workers and callers.
func tableWrites(set setName, old, next table) (ops []client.Op) {
	if old.partitions == next.partitions && slices.EqualFunc(old.workers, next.workers, entry.equal) {
		return nil
	}
	remaining := make(map[string]entry, len(old.workers))
	for _, e := range old.workers {
		remaining[e.Name] = e
	}
	for _, e := range next.workers {
		if !e.equal(remaining[e.Name]) {
			ops = append(ops, client.PutOp(set.workerKey(e.Name), encode(e)))
		}
		delete(remaining, e.Name)
	}
	for name := range remaining {
		ops = append(ops, client.DeleteOp(set.workerKey(name)))
	}
	return append(ops, client.PutOp(set.headKey(), encode(head{Format: tableFormat, Partitions: next.partitions})))
}

// encode cannot fail, because these types hold only strings, numbers and booleans.
func encode[T head | entry](value T) []byte {
	encoded, _ := json.Marshal(value)
	return encoded
}
