package memtable

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestATableGrowsByLittle checks that a table grows by one piece at a time, so that no
// write waits for a copy of the whole table.
func TestATableGrowsByLittle(t *testing.T) {
	const growthMax = 2 * (arenaPieceBytes + pieceLen*(entryBytes+4))
	var table Table
	value := make([]byte, 100)
	for i := range 100_000 {
		bytesBefore := table.Capacity()
		key := fmt.Append(nil, i)
		table.Set(Hash(key), key, nil, value, onlyCommit, noViews)
		if growth := table.Capacity() - bytesBefore; growth > growthMax {
			t.Fatalf("key %d makes a table of %d bytes grow by %d", i, bytesBefore, growth)
		}
	}
}

// TestArenaAllocationsDoNotOverlap makes allocations of all sizes, and checks that they do not overlap. It resets the
// arena between rounds, so that memory is reused.
func TestArenaAllocationsDoNotOverlap(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	sizes := []int{0, 1, 100, arenaLargeBytes - 1, arenaLargeBytes, arenaLargeBytes + 1, arenaPieceBytes - 1, arenaPieceBytes, arenaPieceBytes + 1, 3 * arenaPieceBytes}
	type allocation struct {
		address uint32
		content []byte
	}
	var arena arena
	for range 20 {
		var all []allocation
		for i := range random.IntN(500) {
			n := random.IntN(300)
			if random.IntN(4) == 0 {
				n = sizes[random.IntN(len(sizes))]
			}
			a := allocation{address: arena.allocate(n), content: bytes.Repeat([]byte{byte(i)}, n)}
			copy(arena.bytes(a.address, uint32(n)), a.content)
			all = append(all, a)
		}
		for i, a := range all {
			if !bytes.Equal(arena.bytes(a.address, uint32(len(a.content))), a.content) {
				t.Fatalf("the %d bytes of allocation %d were overwritten", len(a.content), i)
			}
		}
		if arena.capacity() < arena.used {
			t.Fatalf("the arena has a capacity of %d bytes, but %d are in use", arena.capacity(), arena.used)
		}
		arena.reset()
	}
}
