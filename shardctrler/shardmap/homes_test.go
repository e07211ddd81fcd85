package shardmap

import (
	"fmt"
	"testing"
	"time"
)

func TestHomes(t *testing.T) {
	var h Homes
	now := time.Unix(0, 0)
	if _, known := h.Find([]byte("k"), now); known {
		t.Error("Find returned a shard for an unknown key")
	}
	h.Note([]byte("k"), 3, now)
	h.Note([]byte("k"), 4, now)
	if shard, known := h.Find([]byte("k"), now.Add(homeTTL-1)); !known || shard != 4 {
		t.Errorf("shard %d, %v; want 4", shard, known)
	}
	if _, known := h.Find([]byte("k"), now.Add(homeTTL)); known {
		t.Error("the hint is still used after a long time")
	}
	for i := range 3 * homesMax {
		h.Note(fmt.Append(nil, i), 1, now)
	}
	if len(h.shards) > homesMax {
		t.Errorf("%d keys are remembered, want at most homesMax", len(h.shards))
	}
}
