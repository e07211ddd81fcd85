package rsm

import (
	"slices"
	"strings"
)

const (
	// changesSearchedMax is the number of keys up to which a linear search is faster than a map.
	changesSearchedMax = 8
	// changesKeptMax is the longest list that the next command reuses.
	changesKeptMax = 64
	// smallValuesBytes is the size of the buffer that a command's values share. Values that do not fit are allocated.
	smallValuesBytes = 512
)

// change is the last write of a key. A nil value deletes.
type change struct {
	key   string
	value []byte
}

// changes buffers the writes of one command. A few small writes need no allocation. Values stay valid until the method
// reset is called.
type changes struct {
	list []change
	// indexes maps each key to its position in list. It is nil while list is short.
	indexes     map[string]int
	smallValues []byte
}

// find returns the change of a key, or nil. The result is valid until the next call to the method put.
func (c *changes) find(key string) *change {
	if c.indexes != nil {
		if index, found := c.indexes[key]; found {
			return &c.list[index]
		}
		return nil
	}
	for i := range c.list {
		if c.list[i].key == key {
			return &c.list[i]
		}
	}
	return nil
}

// copyValue returns a non-nil copy of value.
func (c *changes) copyValue(value []byte) []byte {
	if c.smallValues == nil {
		c.smallValues = make([]byte, 0, smallValuesBytes)
	}
	start := len(c.smallValues)
	if start+len(value) > cap(c.smallValues) {
		return slices.Clone(value)
	}
	c.smallValues = append(c.smallValues, value...)
	return c.smallValues[start:]
}

func (c *changes) put(key string, value []byte) {
	if earlier := c.find(key); earlier != nil {
		earlier.value = value
		return
	}
	c.list = append(c.list, change{key, value})
	if len(c.list) <= changesSearchedMax {
		return
	}
	if c.indexes == nil {
		c.indexes = make(map[string]int)
	}
	for index := len(c.indexes); index < len(c.list); index++ {
		c.indexes[c.list[index].key] = index
	}
}

// sortedInRange returns the changes of the keys in [start, end), sorted by key. If end is empty, the range has no upper
// bound.
func (c *changes) sortedInRange(start, end string) (sorted []change) {
	for _, entry := range c.list {
		if entry.key >= start && (end == "" || entry.key < end) {
			sorted = append(sorted, entry)
		}
	}
	slices.SortFunc(sorted, func(a, b change) int { return strings.Compare(a.key, b.key) })
	return sorted
}

func (c *changes) reset() {
	if len(c.list) > changesKeptMax {
		c.list = nil
	}
	clear(c.list)
	c.list = c.list[:0]
	c.indexes = nil
	c.smallValues = c.smallValues[:0]
}
