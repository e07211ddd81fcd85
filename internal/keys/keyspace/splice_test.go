package keyspace

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// TestSplice changes random values at one position, and rebuilds the new value from the result of
// Splice.
func TestSplice(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	randomBytes := func(n int) []byte {
		b := make([]byte, n)
		for i := range b {
			// A small alphabet produces many equal bytes.
			b[i] = byte('a' + rng.IntN(2))
		}
		return b
	}
	spliceCount := 0
	for range 5000 {
		oldBody := randomBytes(1 + rng.IntN(8000))
		changeOffset := rng.IntN(len(oldBody) + 1)
		cutBytes := min(rng.IntN(40), len(oldBody)-changeOffset)
		body := slices.Concat(oldBody[:changeOffset], randomBytes(rng.IntN(40)), oldBody[changeOffset+cutBytes:])
		c := Change{Body: body, oldBody: oldBody}
		offset, removedBytes, newBytes, ok := c.Splice()
		if !ok {
			continue
		}
		spliceCount++
		if got := slices.Concat(oldBody[:offset], newBytes, oldBody[offset+removedBytes:]); string(got) != string(body) {
			t.Fatalf("a value of %d bytes was changed at offset %d; cutting %d bytes at offset %d and inserting %d does not give the new value", len(oldBody), changeOffset, removedBytes, offset, len(newBytes))
		}
		if len(newBytes) > 40 {
			t.Fatalf("the splice inserts %d bytes, but at most 40 have changed", len(newBytes))
		}
	}
	if spliceCount < 4000 {
		t.Errorf("only %d of 5000 changes became splices", spliceCount)
	}
}

func TestSmallRemainders(t *testing.T) {
	for _, c := range []struct {
		change Change
		want   bool
	}{
		{Change{Existed: true, Deleted: true}, true},
		// The key was deleted without being read.
		{Change{Deleted: true}, false},
		{Change{Existed: true, oldBody: []byte("ab"), Body: []byte("a")}, true},
		{Change{Existed: true, oldBody: []byte("ab"), Body: []byte("cd")}, false},
		{Change{Existed: true, oldBody: make([]byte, 2*spliceBytesMin), Body: make([]byte, spliceBytesMin)}, false},
	} {
		if got := c.change.IsSmallRemainder(); got != c.want {
			t.Errorf("IsSmallRemainder of %+v is %t, want %t", c.change, got, c.want)
		}
	}
}
