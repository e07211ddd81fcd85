package node

import "math"

// setCopyRate limits the rate of the snapshots that this node sends, and separately the
// rate of the shards that it imports. It also applies to running copies. 0 restores the
// defaults.
func (n *Node) setCopyRate(bytesPerSecond int64) {
	n.transport.SetSnapshotRate(int(min(bytesPerSecond, math.MaxInt)))
	n.kv.SetCopyRate(bytesPerSecond)
}
