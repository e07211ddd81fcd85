package moves

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// The source sends short pages if it skips many new keys. Another import uses up the rate meanwhile.
func TestShortPagesShareATurn(t *testing.T) {
	for valueBytes, want := range map[int]int{0: 100, 100: 100, PageBytesDefault / 8: 4, PageBytesDefault: 1} {
		c := newFarCopy()
		c.node.SetRate(64 << 10)
		var packed []byte
		if valueBytes > 0 {
			packed = slices.Concat([]byte{'k', 1, 'a', 1}, binary.AppendUvarint(nil, uint64(valueBytes)), make([]byte, valueBytes))
		}
		r := &flotillav1.PullResponse{ByDigests: true}
		wireform.SetItems(r, &machine.CopyPage{Packed: packed})
		pages := 0
		for ; pages < 100; pages++ {
			q := c.askForCopy(c.now, c.target, nil).Request
			if q == nil {
				break
			}
			c.pace().CountData(c.now, PageBytesDefault)
			c.OnResponse(c.now, q, r)
		}
		if pages != want {
			t.Errorf("%d pages of %d bytes are fetched without a wait, want %d", pages, valueBytes, want)
		}
	}
}

func TestACopyBelowItsMinimumRateDoesNotYieldToClients(t *testing.T) {
	for isBelow, want := range map[bool]int{false: 1, true: windowChunksMax} {
		c := newFarCopy()
		c.roundTrip, c.syncTime, c.bytesPerSecond = time.Millisecond, 60*time.Millisecond, 1e9
		c.target.IsBelowMinRate = isBelow
		if got := c.run(time.Second).chunks; got != want {
			t.Errorf("below the minimum: %t: the log has up to %d chunks, want %d", isBelow, got, want)
		}
	}
}

func TestACopyBelowItsMinimumRateKeepsItsOtherLimits(t *testing.T) {
	for name, test := range map[string]struct {
		limit     func(*farCopy)
		chunksMax int
	}{
		"a pause":     {func(c *farCopy) { c.target.IsHeld = true }, 0},
		"a full disk": {func(c *farCopy) { c.target.FullDisks = "n1" }, 0},
		"memory":      {func(c *farCopy) { *c.inflight.nodeBytes += nodeWindowBytesMax }, 1},
	} {
		c := newFarCopy()
		c.target.IsBelowMinRate, c.target.PacedRate = true, 1<<40
		c.run(2 * time.Second)
		test.limit(c)
		c.run(time.Second)
		if got := c.run(time.Second).chunks; got > test.chunksMax {
			t.Errorf("%s: the log has up to %d chunks, want %d at most", name, got, test.chunksMax)
		}
	}
}

// A turn may end with a whole page, so a copy can be ahead of the rate by one and a half pages.
func TestShortPagesKeepTheCopyRate(t *testing.T) {
	const rate, seconds = 64 << 10, 60
	for _, valueBytes := range []int{1000, PageBytesDefault/2 - 100, PageBytesDefault} {
		c := newFarCopy()
		c.roundTrip = time.Millisecond
		item := slices.Concat([]byte{'k', 1, 'a', 1}, binary.AppendUvarint(nil, uint64(valueBytes)), make([]byte, valueBytes))
		wireform.SetItems(&c.page, &machine.CopyPage{Packed: item})
		c.node.SetRate(rate)
		if got := c.run(seconds * time.Second).bytes; got < rate*seconds*9/10 || got > rate*seconds+PageBytesDefault*3/2 {
			t.Errorf("pages of %d bytes: %d bytes are copied, want about %d", valueBytes, got, rate*seconds)
		}
	}
}
