package keyspace

import (
	"fmt"
	"strconv"
	"sync"
	"testing"
)

// storeWithCollection returns a store with one collection with n elements.
func storeWithCollection(n int, add func(k *Key, i int)) *fakeStore {
	c := &fakeStore{stored: make(map[string]Stored)}
	space := New(c, 1)
	for i := range n {
		add(space.Key([]byte("k")), i)
	}
	changes, _ := space.Take()
	for _, change := range changes {
		c.writes++
		c.stored[string(change.Key)] = Stored{Version: c.writes, Kind: change.Kind, Body: change.Body}
	}
	return c
}

// elementCommand is a command that works on element i of a collection.
type elementCommand func(k *Key, i int)

// BenchmarkCollections measures commands on collections of different sizes, from loading the stored records to
// producing the changes that a leader proposes. stored-bytes/op is the size of all changed records, including
// pages.
func BenchmarkCollections(b *testing.B) {
	member := func(i int) []byte { return []byte("member-" + strconv.Itoa(i)) }
	addToHash := func(k *Key, i int) { k.Hash().Put(member(i), []byte("value")) }
	addToZSet := func(k *Key, i int) { k.ZSet().Put(member(i), float64(i*7919%1_000_003)) }
	addToList := func(k *Key, i int) { k.List().Insert(k.List().Len(), member(i)) }
	for _, kind := range []struct {
		add      elementCommand
		commands map[string]elementCommand
	}{
		{addToHash, map[string]elementCommand{
			"HSET": addToHash,
			"HGET": func(k *Key, i int) { k.Hash().Get(member(i)) }}},
		{addToZSet, map[string]elementCommand{
			"ZADD":  func(k *Key, i int) { k.ZSet().Put(member(i), float64(i)) },
			"ZRANK": func(k *Key, i int) { k.ZSet().Rank(member(i)) }}},
		{addToList, map[string]elementCommand{
			"LPUSH":  func(k *Key, i int) { k.List().Insert(0, member(i)) },
			"LINDEX": func(k *Key, i int) { k.List().At(i % k.List().Len()) }}},
	} {
		for _, n := range []int{10, 1000, 100_000, 1_000_000} {
			getStore := sync.OnceValue(func() *fakeStore { return storeWithCollection(n, kind.add) })
			for name, command := range kind.commands {
				b.Run(fmt.Sprintf("%s/%d", name, n), func(b *testing.B) { measure(b, getStore(), n, command) })
			}
		}
	}
}

func measure(b *testing.B, c *fakeStore, n int, command elementCommand) {
	writtenBytes := 0
	for i := 0; b.Loop(); i++ {
		space := New(c, 1)
		command(space.Key([]byte("k")), i*104_729%n)
		changes, _ := space.Take()
		for _, change := range changes {
			writtenBytes += len(change.Body)
		}
	}
	b.ReportMetric(float64(writtenBytes)/float64(b.N), "stored-bytes/op")
}
