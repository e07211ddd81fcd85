package span

import (
	"math/rand/v2"
	"testing"
)

// TestASetAgreesWithABitmap applies random operations to a set of one-byte keys, and to a bitmap of the same keys.
func TestASetAgreesWithABitmap(t *testing.T) {
	const keyCount = 24
	random := rand.New(rand.NewPCG(1, 2))
	var set Set
	var want [keyCount]bool
	for range 2000 {
		lo, hi, operation := random.IntN(keyCount+1), random.IntN(keyCount+1), random.IntN(4)
		s, before, wantOverlap := Of([]byte{byte(lo)}, []byte{byte(hi)}), set, false
		for key := range want {
			isInside := lo <= key && key < hi
			wantOverlap = wantOverlap || (isInside && want[key])
			want[key] = [...]bool{want[key] && !isInside, want[key] && isInside, want[key] || isInside}[min(operation, 2)]
		}
		set = [...]Set{set.Without(s), set.Within(s), set.With(s)}[min(operation, 2)]
		if before.Overlaps(s) != wantOverlap {
			t.Fatalf("%v overlaps %v: %t, want the opposite", before, s, !wantOverlap)
		}
		for key := range want {
			if set.Contains([]byte{byte(key)}) != want[key] {
				t.Fatalf("operation %d with %v turns %v into %v, which is wrong at key %d", operation, s, before, set, key)
			}
		}
		for i := 1; i < len(set); i++ {
			if !Less(set[i-1].Hi, set[i].Lo) {
				t.Fatalf("the spans of %v touch, or are out of order", set)
			}
		}
	}
}
