package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

func objectFamily() family {
	return family{
		"object|encoding": runObjectEncoding,
		"object|freq":     runObjectFreq,
		"object|idletime": runObjectIdleTime,
		"object|refcount": runObjectRefCount,
		"object|help":     runObjectHelp,
	}
}

func runObjectHelp(c *Call) {
	c.answerHelp(`ENCODING <key>
    Return the encoding that Redis would use for the value.
FREQ <key>
    Fails, because accesses to keys are not counted.
IDLETIME <key>
    Return 0, because access times are not recorded.
REFCOUNT <key>
    Return the reference count that Redis would report for the value.`)
}

func runObjectFreq(c *Call) {
	c.answer(reply.Null())
	if c.key(2).Exists() {
		c.fail("ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.")
	}
}

func runObjectIdleTime(c *Call) {
	c.answer(reply.Null())
	if c.key(2).Exists() {
		c.answerInt(0)
	}
}

// runObjectRefCount imitates Redis, which shares small integers and reports the maximum count for them.
func runObjectRefCount(c *Call) {
	k := c.key(2)
	c.answer(reply.Null())
	if !k.Exists() {
		return
	}
	c.answerInt(1)
	if n, isInt := syntax.ParseInt(k.Bytes()); k.Kind() == keyspace.KindString && isInt && n >= 0 && n < 10000 {
		c.answerInt(math.MaxInt32)
	}
}

func runObjectEncoding(c *Call) {
	k := c.key(2)
	c.answer(reply.Null())
	if k.Exists() {
		c.answer(reply.Text(encoding(k)))
	}
}

// Up to these limits, Redis stores a value compactly. The last three are numbers of elements.
const (
	// embeddedBytesMax applies to a string.
	embeddedBytesMax = 44
	// compactBytesMax applies to each name and value in a collection.
	compactBytesMax = 64
	hashCompactMax  = 512
	setCompactMax   = 512
	zsetCompactMax  = 128
)

// encoding returns the encoding that Redis would use if the key's value had been written by a single command.
func encoding(k *keyspace.Key) string {
	switch k.Kind() {
	case keyspace.KindHash:
		return encodingIf(hashIsCompact(k.Hash()), "listpack", "hashtable")
	case keyspace.KindList:
		return "quicklist"
	case keyspace.KindSet:
		return encodingIf(setIsCompact(k.Set()), "intset", "hashtable")
	case keyspace.KindZSet:
		return encodingIf(zsetIsCompact(k.ZSet()), "listpack", "skiplist")
	case keyspace.KindStream:
		return "stream"
	case keyspace.KindEtcd:
		return "etcd"
	}
	if _, isInt := syntax.ParseInt(k.Bytes()); isInt {
		return "int"
	}
	return encodingIf(len(k.Bytes()) <= embeddedBytesMax, "embstr", "raw")
}

func encodingIf(isCompact bool, compactName, otherName string) string {
	if isCompact {
		return compactName
	}
	return otherName
}

func hashIsCompact(h *keyspace.Hash) bool {
	isCompact := h.Len() <= hashCompactMax
	h.Each(func(name, value []byte) bool {
		isCompact = isCompact && len(name) <= compactBytesMax && len(value) <= compactBytesMax
		return isCompact
	})
	return isCompact
}

func setIsCompact(s *keyspace.Set) bool {
	isCompact := s.Len() <= setCompactMax
	s.Each(func(member []byte) bool {
		_, isInt := syntax.ParseInt(member)
		isCompact = isCompact && isInt
		return isCompact
	})
	return isCompact
}

func zsetIsCompact(z *keyspace.ZSet) bool {
	isCompact := z.Len() <= zsetCompactMax
	z.Each(0, false /* backwards */, func(member []byte, _ float64) bool {
		isCompact = isCompact && len(member) <= compactBytesMax
		return isCompact
	})
	return isCompact
}
