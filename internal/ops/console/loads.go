package console

import (
	"math"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func loadsOf(s *flotillav1.ClusterStatus, before map[uint64]Load) map[uint64]Load {
	loads := make(map[uint64]Load)
	for _, g := range s.Loads {
		for _, l := range g.Shards {
			previous := before[l.Shard]
			loads[l.Shard] = Load{Reads: smooth(previous.Reads, l.ReadsPerS), Writes: smooth(previous.Writes, l.WritesPerS), Bytes: smooth(previous.Bytes, l.BytesPerS),
				TimedUs: smooth(previous.TimedUs, l.TimedUsPerS), Keys: hotKeys(l.HotKeys)}
		}
	}
	return loads
}

// ratesOf returns the requests per second of the groups, in steps of a tenth.
func ratesOf(s *flotillav1.ClusterStatus, before map[uint64]float64) map[uint64]float64 {
	tenths := func(rate float64) uint64 { return uint64(math.Round(10 * rate)) }
	rates := make(map[uint64]float64)
	for _, g := range s.Loads {
		if rate := smooth(tenths(before[g.Group]), tenths(g.RequestsPerS)); rate > 0 {
			rates[g.Group] = float64(rate) / 10
		}
	}
	return rates
}

func hotKeys(hot []*flotillav1.HotKey) (keys []HotKey) {
	for _, k := range hot {
		db, name := keyname.Split(k.Key)
		keys = append(keys, HotKey{Name: report.PrintableKey(string(name)), Database: db, Share: int(math.Round(100 * k.Share)), Type: k.Type, Size: k.Size})
	}
	return keys
}

// smooth returns previous if current is within 10 % of it, so that the page does not flicker and patches stay small.
func smooth(previous, current uint64) uint64 {
	if max(previous, current)-min(previous, current) < previous/10 {
		return previous
	}
	return current
}
