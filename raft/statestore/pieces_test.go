package statestore

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestATableGrowsByLittle checks that a table grows by one piece at a time, so that no
// write waits for a copy of the whole table.
func TestATableGrowsByLittle(t *testing.T) {
	const most = 2 * (arenaPiece + pieceLen*(tableEntryBytes+4))
	var table table
	value := make([]byte, 100)
	for i := range 100_000 {
		before := table.capacity()
		key := fmt.Append(nil, i)
		table.set(hashKey(key), key, nil, value, batchCommit, batchSeen)
		if grown := table.capacity() - before; grown > most {
			t.Fatalf("key %d makes a table of %d bytes grow by %d", i, before, grown)
		}
	}
}

// TestArenaKeepsApart allocates pieces of all sizes, repeatedly from the same
// memory, and checks that they do not overlap.
func TestArenaKeepsApart(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	sizes := []int{0, 1, 100, arenaLarge - 1, arenaLarge, arenaLarge + 1, arenaPiece - 1, arenaPiece, arenaPiece + 1, 3 * arenaPiece}
	type taken struct {
		at      uint32
		content []byte
	}
	var arena arena
	for range 20 {
		var all []taken
		for i := range random.IntN(500) {
			n := random.IntN(300)
			if random.IntN(4) == 0 {
				n = sizes[random.IntN(len(sizes))]
			}
			one := taken{at: arena.take(n), content: bytes.Repeat([]byte{byte(i)}, n)}
			copy(arena.bytes(one.at, uint32(n)), one.content)
			all = append(all, one)
		}
		for i, one := range all {
			if !bytes.Equal(arena.bytes(one.at, uint32(len(one.content))), one.content) {
				t.Fatalf("the %d bytes of allocation %d were overwritten", len(one.content), i)
			}
		}
		if arena.capacity() < arena.used {
			t.Fatalf("%d bytes hold %d", arena.capacity(), arena.used)
		}
		arena.reset()
	}
}
