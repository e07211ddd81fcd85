package shardctrler

import (
	"math"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestThePaceAndTheCopyRateLimitConcurrentMoves(t *testing.T) {
	for _, c := range []struct {
		limit                   pace.Rate
		copyRate, minRate, want uint64
	}{
		{want: 16},
		{limit: pace.Floor, want: 2},
		{limit: 12 * pace.Floor, want: 6},
		{limit: 12 * pace.Floor, copyRate: math.MaxUint64, want: 6},
		{limit: 12 * pace.Floor, copyRate: 8 << 20, want: 4},
		{copyRate: 256 << 10, want: 2},
		{limit: pace.Floor, minRate: 40 << 20, want: 5},
		{limit: pace.Floor, minRate: 40 << 20, copyRate: 8 << 20, want: 4},
	} {
		if got := movesMaxOf(&flotillav1.NodeReport{BackgroundLimit: int64(c.limit)}, topology.Policy{CopyRate: c.copyRate, CopyMinRate: c.minRate}); got != c.want {
			t.Errorf("%+v: got %d moves", c, got)
		}
	}
}
