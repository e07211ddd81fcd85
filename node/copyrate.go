package node

import "math"

// setCopyRate limits the bytes a second of the snapshots that this node sends, and separately those of
// the shards that it takes in. It also applies to copies under way. 0 returns to the defaults.
func (n *Node) setCopyRate(bytesPerSecond int64) {
	n.transport.SetSnapshotRate(int(min(bytesPerSecond, math.MaxInt)))
	n.kv.SetCopyRate(bytesPerSecond)
}
