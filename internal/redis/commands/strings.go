package commands

import (
	"fmt"
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

func stringFamily() family {
	return family{
		"get":         runGet,
		"set":         runSet,
		"getset":      runGetSet,
		"getdel":      runGetDel,
		"getex":       runGetEx,
		"mget":        runMGet,
		"mset":        runMSet,
		"msetnx":      runMSetNX,
		"msetex":      runMSetEx,
		"setnx":       runSetNX,
		"setex":       runSetEx,
		"psetex":      runSetEx,
		"append":      runAppend,
		"strlen":      runStrlen,
		"setrange":    runSetRange,
		"getrange":    runGetRange,
		"substr":      runGetRange,
		"lcs":         runLCS,
		"incr":        runIncr,
		"decr":        runDecr,
		"incrby":      runIncrBy,
		"decrby":      runDecrBy,
		"incrbyfloat": runIncrByFloat,
	}
}

// stringKey returns the key that argument i names, which must be a string or absent.
func (c *Call) stringKey(i int) *keyspace.Key { return c.keyOfKind(i, keyspace.KindString) }

// answerValue replies with value, or with null if it is nil.
func (c *Call) answerValue(value []byte) {
	if value == nil {
		c.answer(reply.Null())
		return
	}
	c.answer(reply.Bulk(value))
}

// write sets a key to a string. It changes nothing if the value is too long or the call has already failed.
func (c *Call) write(k *keyspace.Key, value []byte, expires int64) {
	c.checkSize(k, len(value))
	if !c.failed() {
		k.SetBytes(value, expires)
	}
}

// checkSize fails the call if k cannot hold a string of the given size.
func (c *Call) checkSize(k *keyspace.Key, size int) {
	if size > k.BytesMax() {
		c.fail(fmt.Sprintf("%sthe string would have more than %d MiB", reply.UnsupportedPrefix, k.BytesMax()>>20))
	}
}

// overwrite writes part at an offset of a string. It changes nothing if the string would become too long or the call
// has already failed.
func (c *Call) overwrite(k *keyspace.Key, offset int, part []byte) {
	c.checkSize(k, offset+len(part))
	if !c.failed() {
		k.Overwrite(offset, part)
	}
}

func runGet(c *Call) { c.answerValue(c.stringKey(1).Bytes()) }

func runMGet(c *Call) {
	values := make([][]byte, len(c.args)-1)
	for i := range values {
		if k := c.key(1 + i); k.Is(keyspace.KindString) {
			values[i] = k.Bytes()
			// Charge for each argument, because the same key may be named many times.
			c.Space.Work(len(values[i]))
		}
	}
	c.answer(reply.Bulks(values))
}

func runStrlen(c *Call) { c.answerInt(c.stringKey(1).Size()) }

// runSet reads the key only if an option requires it. A write without a read cannot conflict with other writes.
func runSet(c *Call) {
	o := c.valueOptions(3, syntax.CommandSet)
	expires := int64(0)
	if o.ExpiryIndex != 0 {
		expires = c.positiveExpiryArg(o.ExpiryIndex, o.Timing)
	}
	k := c.key(1)
	c.answer(reply.OK())
	if o.Get {
		k = c.stringKey(1)
		c.answerValue(k.Bytes())
	}
	if o.CompareIndex != 0 {
		k = c.stringKey(1)
	}
	switch {
	case !conditionAllows(&o, k), o.CompareIndex != 0 && hasValue(k, c.arg(o.CompareIndex)) == o.IsIfNE:
		if !o.Get {
			c.answer(reply.Null())
		}
		return
	case o.KeepExpiry:
		expires = k.Expires()
	}
	c.write(k, c.arg(2), expires)
}

func hasValue(k *keyspace.Key, value []byte) bool {
	return k.Exists() && k.Size() == len(value) && string(k.Bytes()) == string(value)
}

// conditionAllows reports whether NX and XX let a key be written.
func conditionAllows(o *syntax.ValueOptions, k *keyspace.Key) bool {
	return !(o.IfAbsent && k.Exists()) && !(o.IfPresent && !k.Exists())
}

// valueOptions parses the options that start at argument i.
func (c *Call) valueOptions(i int, command syntax.ValueCommand) syntax.ValueOptions {
	o, fault := syntax.ParseValueOptions(c.args, i, command)
	c.failIf(fault)
	return o
}

func runSetNX(c *Call) {
	k := c.key(1)
	c.answerBool(!k.Exists())
	if !k.Exists() {
		c.write(k, c.arg(2), 0 /* expires */)
	}
}

func runSetEx(c *Call) {
	expires := c.positiveExpiryArg(2, syntax.TimingOfCommand(c.entry.Name))
	c.answer(reply.OK())
	c.write(c.key(1), c.arg(3), expires)
}

func runGetSet(c *Call) {
	k := c.stringKey(1)
	c.answerValue(k.Bytes())
	c.write(k, c.arg(2), 0 /* expires */)
}

func runGetDel(c *Call) {
	k := c.stringKey(1)
	c.answerValue(k.Bytes())
	k.Delete()
}

func runGetEx(c *Call) {
	o := c.valueOptions(2, syntax.CommandGetEx)
	k := c.stringKey(1)
	expires := k.Expires()
	switch {
	case o.Persist:
		expires = 0
	case o.ExpiryIndex != 0 && k.Exists():
		// Redis validates the time only if the key exists.
		expires = c.positiveExpiryArg(o.ExpiryIndex, o.Timing)
	}
	if !c.failed() {
		c.answerValue(k.Bytes())
		k.Expire(expires)
	}
}

func runMSet(c *Call) {
	c.checkPairs()
	c.setPairs()
	c.answer(reply.OK())
}

func runMSetNX(c *Call) {
	c.checkPairs()
	for i := 1; i < len(c.args); i += 2 {
		if c.key(i).Exists() {
			c.answerInt(0)
			return
		}
	}
	c.setPairs()
	c.answerInt(1)
}

func runMSetEx(c *Call) {
	const errNumber = "ERR invalid numkeys value"
	n := c.parseInt(c.arg(1), errNumber)
	switch {
	case n < 1 || n > math.MaxInt32:
		c.fail(errNumber)
		return
	case 2*n > int64(len(c.args)-2):
		c.fail("ERR wrong number of key-value pairs")
		return
	}
	end := 2 + 2*int(n)
	o := c.valueOptions(end, syntax.CommandMSetEx)
	expires := int64(0)
	isAllowed := true
	if o.ExpiryIndex != 0 {
		expires = c.positiveExpiryArg(o.ExpiryIndex, o.Timing)
	}
	for i := 2; i < end; i += 2 {
		c.checkSize(c.key(i), len(c.arg(i+1)))
		isAllowed = isAllowed && conditionAllows(&o, c.key(i))
	}
	c.answerBool(isAllowed)
	for i := 2; i < end && isAllowed; i += 2 {
		k := c.key(i)
		if o.KeepExpiry {
			expires = k.Expires()
		}
		c.write(k, c.arg(i+1), expires)
	}
}

// checkPairs checks the keys and values of MSET.
func (c *Call) checkPairs() {
	if len(c.args)%2 == 0 {
		c.failArity()
	}
	for i := 2; i < len(c.args) && !c.Space.Stopped(); i += 2 {
		c.checkSize(c.key(i-1), len(c.arg(i)))
	}
}

func (c *Call) setPairs() {
	for i := 2; i < len(c.args) && !c.Space.Stopped(); i += 2 {
		c.key(i-1).SetBytes(c.arg(i), 0 /* expires */)
	}
}

func runAppend(c *Call) {
	k := c.stringKey(1)
	c.overwrite(k, k.Size(), c.arg(2))
	c.answerInt(k.Size())
}

func runSetRange(c *Call) {
	offset := c.intArg(2)
	part := c.arg(3)
	if offset < 0 {
		c.fail("ERR offset is out of range")
		return
	}
	k := c.stringKey(1)
	switch {
	case len(part) == 0:
	case offset > int64(redisStringBytesMax-len(part)):
		c.fail("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
	default:
		c.overwrite(k, int(offset), part)
	}
	c.answerInt(k.Size())
}

func runGetRange(c *Call) {
	indexes := c.indexRangeArg(2)
	k := c.stringKey(1)
	from, to := indexes.resolveClamped(k.Size())
	c.answer(reply.Bulk(k.Part(from, to)))
}

// resolveClamped is like resolve, but follows GETRANGE and BITCOUNT: if the last index lies before the start of the
// string, it counts as 0.
func (r indexRange) resolveClamped(n int) (from, to int) {
	if r.first < 0 && r.last < 0 && r.first > r.last {
		return 0, 0
	}
	if r.last < 0 {
		r.last = max(r.last+int64(n), 0)
	}
	return r.resolve(n)
}
