package keyspace

import (
	"fmt"
	"testing"
)

func memberOf16Bytes(i int) []byte { return fmt.Appendf(nil, "member-%09d", i) }

// bytesPerCommand runs a command on each of the elements in [from, to), and returns the mean size of the records that
// one command stores.
func bytesPerCommand(t *testing.T, c *fakeStore, from, to int, command elementCommand) int {
	total := 0
	for i := from; i < to; i++ {
		s := c.space()
		command(s.Key([]byte("k")), i)
		changes, _ := s.Take()
		for _, change := range changes {
			total += len(change.Body)
		}
		c.apply(t, changes)
	}
	return total / (to - from)
}

// With nodes of 2 KiB, the three collections store 2,730, 2,280 and 4,870 bytes.
func TestANewMemberOfALargeCollectionStoresSmallPages(t *testing.T) {
	const n = 50_000
	for name, x := range map[string]struct {
		add      elementCommand
		bytesMax int
	}{
		"set":        {func(k *Key, i int) { k.Set().Add(memberOf16Bytes(i)) }, 1300},
		"hash":       {func(k *Key, i int) { k.Hash().Put(memberOf16Bytes(i), []byte("value")) }, 1450},
		"sorted set": {func(k *Key, i int) { k.ZSet().Put(memberOf16Bytes(i), float64(i*7919%1_000_003)) }, 3000},
	} {
		c := storeWithCollection(n, x.add)
		if got := bytesPerCommand(t, c, n, n+200, x.add); got > x.bytesMax {
			t.Errorf("a new member of a %s stores %d bytes, want at most %d", name, got, x.bytesMax)
		}
	}
}

// leafSizes returns the mean and the largest number of elements in the leaves of a collection's first tree.
func leafSizes(c *fakeStore) (mean, largest int) {
	tree := treesOf(c.space().Key([]byte("k")))[0]
	leafCount := 0
	for rank := 0; rank < tree.count; leafCount++ {
		size := tree.at(rank).leaf().node.len()
		largest = max(largest, size)
		rank += size
	}
	return tree.count / leafCount, largest
}

func TestOnlyScatteredWritesGetSmallLeaves(t *testing.T) {
	for name, x := range map[string]struct {
		n   int
		add elementCommand
	}{
		"small set":        {smallNodesAbove, func(k *Key, i int) { k.Set().Add(memberOf16Bytes(i)) }},
		"list":             {2 * smallNodesAbove, func(k *Key, i int) { k.List().Insert(i/2, memberOf16Bytes(i)) }},
		"ascending scores": {2 * smallNodesAbove, func(k *Key, i int) { k.ZSet().Put(memberOf16Bytes(i), float64(i)) }},
	} {
		if mean, _ := leafSizes(storeWithCollection(x.n, x.add)); mean < 55 {
			t.Errorf("%s: a leaf has %d elements on average, want at least 55", name, mean)
		}
	}
}

func TestRemovalsKeepSmallLeavesSmall(t *testing.T) {
	const n = 60_000
	c := storeWithCollection(n, func(k *Key, i int) { k.Set().Add(memberOf16Bytes(i)) })
	s := c.space()
	for i := range n / 2 {
		s.Key([]byte("k")).Set().Remove(memberOf16Bytes(i))
	}
	changes, _ := s.Take()
	c.apply(t, changes)
	c.checkPages(t)
	if mean, largest := leafSizes(c); mean < smallNodeItems/4 || largest > smallNodeItems {
		t.Errorf("a leaf has %d elements on average and up to %d, want %d to %d", mean, largest, smallNodeItems/4, smallNodeItems)
	}
	set := c.space().Key([]byte("k")).Set()
	for i := 0; i < n; i += 7 {
		if set.Has(memberOf16Bytes(i)) != (i >= n/2) {
			t.Fatalf("member %d is wrong after the removal of the first %d", i, n/2)
		}
	}
}
