package cursors

import (
	"math"
	"math/bits"
)

// The fields of a SCAN cursor. It holds the shard at which the scan continues. The next key's name does not fit, so the
// issuing node remembers it under a serial, which is 0 at the beginning of a shard. If the name is lost, the scan repeats
// the shard, and losses counts that. The bits of mark tell a cursor from other numbers.
const (
	cursorBits = 46
	nodeMask   = 1<<5 - 1
	scriptBit  = 1 << 5
	mark       = 0b1111 << 6
	// lowBits is the size of node, script and mark together.
	lowBits   = 10
	lossBits  = 2
	lossesMax = 1<<lossBits - 1
)

// number is a decoded cursor.
type number struct {
	// node holds the result of encodePageShards if serial is 0.
	node         uint64
	isFromScript bool
	shard        int
	losses       int
	serial       uint64
}

// shardBits returns the size of the shard field. The number of shards is a power of two.
func shardBits(shards int) int { return bits.Len(uint(shards - 1)) }

func (n number) encode(shards int) uint64 {
	high := n.serial<<lossBits | uint64(min(n.losses, lossesMax))
	cursor := (high<<shardBits(shards)|uint64(n.shard))<<lowBits | mark | n.node&nodeMask
	if n.isFromScript {
		cursor |= scriptBit
	}
	return cursor & (1<<cursorBits - 1)
}

// decode returns false if the cursor has another format.
func decode(cursor uint64, shards int) (_ number, ok bool) {
	if int64(cursor) < 0 {
		// A program has kept the cursor in a signed integer of 32 bits.
		cursor = uint64(uint32(cursor))
	}
	high := cursor >> lowBits
	n := number{
		node:         cursor & nodeMask,
		isFromScript: cursor&scriptBit != 0,
		shard:        int(high & (1<<shardBits(shards) - 1)),
		losses:       int(high >> shardBits(shards) & lossesMax),
		serial:       high >> shardBits(shards) >> lossBits,
	}
	return n, cursor&mark == mark && cursor < 1<<cursorBits && n.shard < shards
}

// encodePageShards rounds a number of shards to a power of the square root of 2, which fits into the field node.
func encodePageShards(shards int) uint64 {
	return uint64(min(bits.Len(uint(shards*shards*3/2)), nodeMask))
}

func decodePageShards(field uint64) int {
	return int(math.Round(math.Sqrt(float64(uint64(1) << field / 2))))
}

// IsFromScript reports whether a script or a transaction has issued the cursor, so that its scan is known to be large.
func IsFromScript(cursor uint64) bool {
	n, ok := decode(cursor, 1)
	return ok && n.isFromScript
}
