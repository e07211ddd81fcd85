package node

import "slices"

// warnings lists problems that do no harm yet but need an operator. flotilla status shows them.
// Each source is a method in a file of its own. It returns lines without a final full stop.
func (n *Node) warnings() []string {
	return slices.Concat(n.roomWarnings(), n.clockWarnings(), n.tlsWarnings(), n.damageWarnings(), n.fileWarnings(),
		n.damage.differences.warnings(), n.diskErrorWarnings(), n.kv.HeldMoves(),
		compactionWarnings(n.stores.states.Stats(), n.stores.states.WriteRate()))
}
