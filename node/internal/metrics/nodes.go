package metrics

import "github.com/flotilla-kv/flotilla/shardctrler/shardmap"

// ExportNodes exports the states of the nodes in the shard map. currentMap returns nil before there is a map.
func (m *Metrics) ExportNodes(currentMap func() *shardmap.Map) {
	m.gaugeFunc("nodes_down", "Nodes that are down, as far as this node knows.", func() float64 {
		return countNodes(currentMap(), func(n shardmap.Node) bool { return n.State == shardmap.NodeDown })
	})
	m.gaugeFunc("nodes_on_probation", "Nodes of the cluster that are on probation, as far as this node knows.", func() float64 {
		return countNodes(currentMap(), func(n shardmap.Node) bool { return n.OnProbation })
	})
}

func countNodes(m *shardmap.Map, matches func(shardmap.Node) bool) (count float64) {
	if m == nil {
		return 0
	}
	for _, node := range m.Nodes {
		if matches(node) {
			count++
		}
	}
	return count
}
