package memtable

import (
	"bytes"
	"slices"
)

// Item is a version with its key and value, which point into the table.
type Item struct {
	Key, Value []byte
	Deleted    bool
}

// MergeItems merges two sorted lists. If both have a key, the item of the newer list is used.
func MergeItems(older, newer []Item) []Item {
	if len(older) == 0 {
		return newer
	}
	if len(newer) == 0 {
		return older
	}
	all := make([]Item, 0, len(older)+len(newer))
	for len(older) > 0 && len(newer) > 0 {
		switch c := bytes.Compare(older[0].Key, newer[0].Key); {
		case c < 0:
			all = append(all, older[0])
			older = older[1:]
		case c == 0:
			older = older[1:]
		default:
			all = append(all, newer[0])
			newer = newer[1:]
		}
	}
	return append(append(all, older...), newer...)
}

// ItemsBefore returns the items whose keys are less than end.
func ItemsBefore(items []Item, end []byte) []Item {
	i, _ := slices.BinarySearchFunc(items, end, func(item Item, end []byte) int {
		if string(item.Key) < string(end) {
			return -1
		}
		return 1
	})
	return items[:i]
}

// ItemsFrom returns the items whose keys are not less than start.
func ItemsFrom(items []Item, start []byte) []Item { return items[len(ItemsBefore(items, start)):] }
