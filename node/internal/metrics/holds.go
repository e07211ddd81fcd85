package metrics

import "github.com/flotilla-kv/flotilla/shardctrler/shardmap"

// ExportHolds exports which copies the shard map holds. currentMap returns nil before there is a map.
func (m *Metrics) ExportHolds(currentMap func() *shardmap.Map) {
	holds := func() shardmap.Holds {
		if current := currentMap(); current != nil {
			return current.Holds
		}
		return shardmap.Holds{}
	}
	oneIfOn := func(p shardmap.Period) float64 {
		if p.IsOn() {
			return 1
		}
		return 0
	}
	m.gaugeFunc("copies_paused", "1 while an operator has paused all copies except repairs, as far as this node knows.", func() float64 {
		return oneIfOn(holds().Pause)
	})
	m.gaugeFunc("copies_cancelled", "1 while an operator's cancellation of all copies is in force, as far as this node knows.", func() float64 {
		return oneIfOn(holds().Cancellation)
	})
	m.gaugeFunc("copies_held", "Begun copies of shards and replicas that wait for a pause or for more urgent copies, as far as this node knows.", func() float64 {
		h := holds()
		return float64(len(h.Moves) + len(h.Replicas))
	})
}
