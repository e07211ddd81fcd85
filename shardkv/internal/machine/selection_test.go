package machine

import (
	"testing"

	"pgregory.net/rapid"
)

// TestSpanOverlap compares Selection.overlaps with checking keys one by one.
func TestSpanOverlap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		keys := []string{"a", "aa", "ab", "ab\x00", "abc", "ac", "b", "\xff", "\xff\xff"}
		s := drawSpan(t, OpClear)
		w := Selection{Prefix: []byte(rapid.SampledFrom([]string{"", "a", "ab", "\xff"}).Draw(t, "prefix"))}
		if rapid.Bool().Draw(t, "one key") {
			w = Selection{Key: drawKey(t)}
			keys = append(keys, string(w.Key))
		}
		for _, key := range keys {
			if w.selects([]byte(key)) && s.containsKey(key) && !w.overlaps(&s) {
				t.Fatalf("%q is watched by %+v and in %+v, but overlaps returns false", key, w, s)
			}
		}
		if len(w.Key) > 0 && w.overlaps(&s) && !s.containsKey(string(w.Key)) {
			t.Fatalf("overlaps returns true for the key %q, which is not in the span %+v", w.Key, s)
		}
	})
}
