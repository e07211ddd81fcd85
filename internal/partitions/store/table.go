package store

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// This file reads and writes the table that says which worker owns which partitions of a set (see client/partition). It is
// stored as JSON in ordinary keys: a head, one entry for each worker, and the wishes, which are operators' drains and pins.

const (
	// tableFormat must change if programs with this release could not safely rewrite a table.
	tableFormat = 1
	// PartitionsMax keeps the entry of a lone worker below 100 KB.
	PartitionsMax = 16_384
)

type head struct {
	Format int `json:"format"`
	plan.Head
}

// TableKeys is the content of the keys with Set.TablePrefix.
type TableKeys struct {
	Table  plan.Table
	Wishes plan.Wishes
	// Version is that of the head, and WishesVersion that of the wishes. They are 0 if the key is missing.
	Version, WishesVersion uint64
	// WishesErr is set if the wishes cannot be decoded.
	WishesErr error
}

// Decoder reads the successive states of a set. It parses only the workers' keys that have changed, because every worker
// and caller decodes every table. The results share memory, so they must not be changed.
type Decoder struct {
	Set     Set
	entries memo[plan.Entry]
	reports memo[plan.Report]
}

// Table decodes the keys with Set.TablePrefix, which must be in ascending order.
func (d *Decoder) Table(items []client.Item) (keys TableKeys, err error) {
	headKey, wishesKey, entryPrefix := d.Set.HeadKey(), d.Set.WishesKey(), d.Set.entryKey("")
	t := &keys.Table
	t.Workers = make([]plan.Entry, 0, len(items))
	entries := make(memo[plan.Entry], len(items))
	var isOwned [PartitionsMax]bool
	conflictingKey := ""
	for _, item := range items {
		switch name, isEntry := strings.CutPrefix(item.Key, entryPrefix); {
		case item.Key == headKey:
			var h head
			if json.Unmarshal(item.Value, &h) != nil || h.Format != tableFormat || h.Partitions < 1 || h.Partitions > PartitionsMax {
				return TableKeys{}, unreadableError(item)
			}
			t.Head, keys.Version = h.Head, item.Version
		case item.Key == wishesKey:
			keys.WishesVersion = item.Version
			if json.Unmarshal(item.Value, &keys.Wishes) != nil {
				keys.Wishes, keys.WishesErr = plan.Wishes{}, unreadableError(item)
			}
		case isEntry:
			e := entries.decode(d.entries, item)
			if e.Lease == 0 {
				return TableKeys{}, unreadableError(item)
			}
			for _, id := range e.Partitions {
				if id < 0 || id >= cmp.Or(t.Partitions, PartitionsMax) || isOwned[id] {
					conflictingKey = cmp.Or(conflictingKey, item.Key)
					continue
				}
				isOwned[id] = true
			}
			e.Name = name
			t.Workers = append(t.Workers, e)
		}
	}
	if conflictingKey != "" {
		return TableKeys{}, d.Set.conflict(conflictingKey, items, entries)
	}
	d.entries = entries
	slices.SortFunc(t.Workers, func(a, b plan.Entry) int { return cmp.Compare(a.Rank, b.Rank) })
	return keys, nil
}

func unreadableError(item client.Item) error {
	return fmt.Errorf("%w: key %q was written by another program or a later release", client.ErrInvalid, item.Key)
}

// memo has decoded values by their keys.
type memo[T any] map[string]memoItem[T]

type memoItem[T any] struct {
	encoded []byte
	decoded T
}

// decode adds an item's value, and returns it. It takes it from an earlier memo if it can. A malformed value is zero.
func (m memo[T]) decode(earlier memo[T], item client.Item) T {
	known := earlier[item.Key]
	if !bytes.Equal(known.encoded, item.Value) {
		known = memoItem[T]{encoded: item.Value}
		if json.Unmarshal(item.Value, &known.decoded) != nil {
			known.decoded = *new(T)
		}
	}
	m[item.Key] = known
	return known.decoded
}

// Write is a transaction that changes a set if the set is still as it was read. It is needless if Ops is empty.
type Write struct {
	Conditions []client.Compare
	Ops        []client.Op
}

// TableWrite returns the write that replaces a table. It leaves unchanged entries out, because each write goes to all
// workers and callers.
func (s Set) TableWrite(old TableKeys, next plan.Table) Write {
	w := Write{Conditions: []client.Compare{client.VersionIs(s.HeadKey(), old.Version)}}
	if old.Table.Equal(next) {
		return w
	}
	remaining := make(map[string]plan.Entry, len(old.Table.Workers))
	for _, e := range old.Table.Workers {
		remaining[e.Name] = e
	}
	for _, e := range next.Workers {
		if !e.Equal(remaining[e.Name]) {
			w.Ops = append(w.Ops, client.PutOp(s.entryKey(e.Name), Encode(e)))
		}
		delete(remaining, e.Name)
	}
	for name := range remaining {
		w.Ops = append(w.Ops, client.DeleteOp(s.entryKey(name)), client.DeleteOp(s.ReportKey(name)))
	}
	w.Ops = append(w.Ops, client.PutOp(s.HeadKey(), Encode(head{Format: tableFormat, Head: next.Head})))
	return w
}

// Encode returns the stored form of a value. It cannot fail, because these types hold only strings, numbers and booleans.
func Encode[T head | plan.Entry | plan.Wishes | plan.Report | plan.History](value T) []byte {
	encoded, _ := json.Marshal(value)
	return encoded
}
