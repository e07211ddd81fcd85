package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func objectRow() *Command {
	sub := func(name string, arity int, flags string, keys [3]int, summary string, run func(*Call)) *Command {
		return row("generic", "object|"+name, arity, flags, keys, "2.2.3", summary, run)
	}
	secondArg := [3]int{2, 2, 1}
	c := row("generic", "object", -2, "", noKeys, "2.2.3", "Read how a key is stored", nil)
	c.Categories = "@slow"
	c.Subs = []*Command{
		sub("encoding", 3, "readonly", secondArg, "Read how Redis would store a key's value", runObjectEncoding),
		sub("freq", 3, "readonly", secondArg, "Fails, because it is not counted how often keys are used", runObjectFreq),
		sub("idletime", 3, "readonly", secondArg, "Is 0, because it is not stored when keys are used", runObjectIdleTime),
		sub("refcount", 3, "readonly", secondArg, "Read how many references Redis would have to a key's value", runObjectRefCount),
		sub("help", 2, "loading stale", noKeys, "List the subcommands", runObjectHelp),
	}
	return c
}

func runObjectHelp(c *Call) {
	c.answerHelp(`ENCODING <key>
    Return the kind of internal representation used in order to store the value
    associated with a <key>.
FREQ <key>
    Return the access frequency index of the <key>. The returned integer is
    proportional to the logarithm of the recent access frequency of the key.
IDLETIME <key>
    Return the idle time of the <key>, that is the approximated number of
    seconds elapsed since the last access to the key.
REFCOUNT <key>
    Return the number of references of the value associated with the specified
    <key>.`)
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

// runObjectRefCount answers what Redis does: small integers are shared.
func runObjectRefCount(c *Call) {
	k := c.key(2)
	c.answer(reply.Null())
	if !k.Exists() {
		return
	}
	c.answerInt(1)
	if n, isInt := ParseInt(k.Bytes()); k.Kind() == keyspace.String && isInt && n >= 0 && n < 10000 {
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

// Up to these limits, Redis stores a collection compactly.
const (
	embeddedBytesMax = 44 // of a string
	compactBytesMax  = 64 // of a name or a value in a collection
	hashCompactMax   = 512
	setCompactMax    = 512
	zsetCompactMax   = 128
)

// encoding is how Redis would store a key's value that was written at once.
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
	if _, isInt := ParseInt(k.Bytes()); isInt {
		return "int"
	}
	return encodingIf(len(k.Bytes()) <= embeddedBytesMax, "embstr", "raw")
}

func encodingIf(compact bool, yes, no string) string {
	if compact {
		return yes
	}
	return no
}

func hashIsCompact(h *keyspace.Hash) bool {
	compact := h.Len() <= hashCompactMax
	h.Each(func(name, value []byte) bool {
		compact = compact && len(name) <= compactBytesMax && len(value) <= compactBytesMax
		return compact
	})
	return compact
}

func setIsCompact(s *keyspace.Set) bool {
	compact := s.Len() <= setCompactMax
	s.Each(func(member []byte) bool {
		_, isInt := ParseInt(member)
		compact = compact && isInt
		return compact
	})
	return compact
}

func zsetIsCompact(z *keyspace.ZSet) bool {
	compact := z.Len() <= zsetCompactMax
	z.Each(0, false, func(member []byte, _ float64) bool {
		compact = compact && len(member) <= compactBytesMax
		return compact
	})
	return compact
}
