package pubsub

import (
	"math/bits"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
)

// The layout of an interest. It is a part of the protocol between nodes, and so are the hashes below.
const (
	// The first 2^channelBitsLog bits are for channels and shard channels, and the other 2^patternBitsLog for patterns.
	channelBitsLog = 16
	patternBitsLog = 14
	interestBits   = 1<<channelBitsLog + 1<<patternBitsLog
	// prefixBytesMax is how many bytes of a pattern's literal prefix determine its bit.
	prefixBytesMax = 32
)

// interest is a bitmap of the messages that a node may have subscribers for. A channel is hashed by its name, and a
// pattern by its literal prefix. Hashes can collide, so a node may receive a message that has no subscriber.
type interest struct {
	words [interestBits / 64]uint64
	// patternBits counts the pattern bits that are set.
	patternBits int
}

// hash is FNV-1a, which yields the hashes of all prefixes of a name in one pass.
type hash uint64

func newHash(space Space) hash { return hash(14695981039346656037).add(byte(space)) }

func (h hash) add(b byte) hash { return (h ^ hash(b)) * 1099511628211 }

// topBits mixes the hash, and returns its highest n bits.
func (h hash) topBits(n int) uint32 { return uint32((h ^ h>>32) * 0x9e3779b97f4a7c15 >> (64 - n)) }

func (h hash) patternBit() uint32 { return 1<<channelBitsLog + h.topBits(patternBitsLog) }

// bitOf returns the bit of a channel or pattern.
func bitOf(space Space, name []byte) uint32 {
	if space == Patterns {
		name = glob.Prefix(name)
		name = name[:min(len(name), prefixBytesMax)]
	}
	h := newHash(space)
	for _, b := range name {
		h = h.add(b)
	}
	if space == Patterns {
		return h.patternBit()
	}
	return h.topBits(channelBitsLog)
}

func (i *interest) has(bit uint32) bool { return i.words[bit/64]>>(bit%64)&1 != 0 }

func (i *interest) flip(bit uint32) {
	i.words[bit/64] ^= 1 << (bit % 64)
	switch {
	case bit < 1<<channelBitsLog:
	case i.has(bit):
		i.patternBits++
	default:
		i.patternBits--
	}
}

// copyFrom makes i equal to another interest, and returns the bits that it has flipped.
func (i *interest) copyFrom(other *interest) (flipped []uint32) {
	for w := range i.words {
		for difference := i.words[w] ^ other.words[w]; difference != 0; difference &= difference - 1 {
			flipped = append(flipped, uint32(w*64+bits.TrailingZeros64(difference)))
		}
	}
	*i = *other
	return flipped
}

// outgoing is a message with the bit of its channel, which is computed once for all nodes.
type outgoing struct {
	*flotillav1.Publication
	bit uint32
}

func newOutgoing(m *flotillav1.Publication) outgoing {
	return outgoing{m, bitOf(Space(m.Space), m.Channel)}
}

// wants reports whether a message must go to the node that has this interest.
func (i *interest) wants(m outgoing) bool {
	if m.Space == flotillav1.SubscriptionSpace_CONTROL || i.has(m.bit) {
		return true
	}
	if m.Space != flotillav1.SubscriptionSpace_CHANNELS || i.patternBits == 0 {
		return false
	}
	h := newHash(Patterns)
	for _, b := range m.Channel[:min(len(m.Channel), prefixBytesMax)] {
		if i.has(h.patternBit()) {
			return true
		}
		h = h.add(b)
	}
	return i.has(h.patternBit())
}
