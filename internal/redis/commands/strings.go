package commands

import (
	"fmt"
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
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

// text returns the string that argument i names.
func (c *Call) text(i int) *keyspace.Key { return c.typed(i, keyspace.String) }

// answerValue answers with a string, or with null if it is nil.
func (c *Call) answerValue(value []byte) {
	if value == nil {
		c.answer(reply.Null())
		return
	}
	c.answer(reply.Bulk(value))
}

// write makes a key a string. If the value is too long, or the call has failed before, it changes nothing.
func (c *Call) write(k *keyspace.Key, value []byte, expires int64) {
	c.checkSize(k, len(value))
	if !c.failed() {
		k.SetBytes(value, expires)
	}
}

// checkSize fails if a key cannot have a string of that size.
func (c *Call) checkSize(k *keyspace.Key, size int) {
	if size > k.BytesMax() {
		c.fail(fmt.Sprintf("%sthe string would have more than %d MiB", reply.Unsupported, k.BytesMax()>>20))
	}
}

// overwrite writes a part of a string, from a position on. If the string would be too long, or the call has failed before,
// it changes nothing.
func (c *Call) overwrite(k *keyspace.Key, at int, part []byte) {
	c.checkSize(k, at+len(part))
	if !c.failed() {
		k.Overwrite(at, part)
	}
}

func runGet(c *Call) { c.answerValue(c.text(1).Bytes()) }

func runMGet(c *Call) {
	values := make([][]byte, len(c.args)-1)
	for i := range values {
		if k := c.key(1 + i); k.Is(keyspace.String) {
			values[i] = k.Bytes()
			c.Space.Work(len(values[i])) // the same key may come again and again
		}
	}
	c.answer(reply.Bulks(values))
}

func runStrlen(c *Call) { c.answerInt(c.text(1).Size()) }

// runSet does not look at the key unless an option needs it. Then the write has no condition.
func runSet(c *Call) {
	o := c.valueOptions(3, setOptions)
	expires := int64(0)
	if o.time != 0 {
		expires = c.expiry(o.time, o.timing)
	}
	k := c.key(1)
	c.answer(reply.OK())
	if o.get {
		k = c.text(1)
		c.answerValue(k.Bytes())
	}
	if o.compare != 0 {
		k = c.text(1)
	}
	switch {
	case !o.allow(k), o.compare != 0 && hasValue(k, c.arg(o.compare)) == o.differs:
		if !o.get {
			c.answer(reply.Null())
		}
		return
	case o.keepExpiry:
		expires = k.Expires()
	}
	c.write(k, c.arg(2), expires)
}

func hasValue(k *keyspace.Key, value []byte) bool {
	return k.Exists() && k.Size() == len(value) && string(k.Bytes()) == string(value)
}

// valueOptions are the options of SET, MSETEX and GETEX.
type valueOptions struct {
	absent, present bool // NX, XX
	compare         int  // the argument of IFEQ or IFNE; 0 if there is none
	differs         bool // IFNE
	get             bool
	keepExpiry      bool
	persist         bool
	timing          timing
	time            int // the argument with the expiry; 0 if there is none
}

// allow reports whether NX and XX let a key be written.
func (o *valueOptions) allow(k *keyspace.Key) bool {
	return !(o.absent && k.Exists()) && !(o.present && !k.Exists())
}

// optionsOf says which command's options are parsed.
type optionsOf uint8

const (
	getExOptions optionsOf = iota
	setOptions
	mSetExOptions
)

// valueOptions parses the options from argument i on.
func (c *Call) valueOptions(i int, of optionsOf) (o valueOptions) {
	set := of != getExOptions
	for ; i < len(c.args); i++ {
		t, timed := timingOf(c.arg(i))
		switch {
		case timed && i+1 < len(c.args) && !o.keepExpiry && !o.persist && (o.time == 0 || o.timing == t):
			i++
			o.timing, o.time = t, i
		case set && c.is(i, "nx") && !o.present && o.compare == 0:
			o.absent = true
		case set && c.is(i, "xx") && !o.absent && o.compare == 0:
			o.present = true
		case of == setOptions && (c.is(i, "ifeq") || c.is(i, "ifne")) && i+1 < len(c.args) && !o.absent && !o.present &&
			(o.compare == 0 || o.differs == c.is(i, "ifne")):
			o.differs = c.is(i, "ifne")
			i++
			o.compare = i
		case of == setOptions && c.is(i, "get"):
			o.get = true
		case set && c.is(i, "keepttl") && o.time == 0:
			o.keepExpiry = true
		case !set && c.is(i, "persist") && o.time == 0:
			o.persist = true
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

func runSetNX(c *Call) {
	k := c.key(1)
	c.answerBool(!k.Exists())
	if !k.Exists() {
		c.write(k, c.arg(2), 0)
	}
}

func runSetEx(c *Call) {
	t := inSeconds
	if c.command.Name == "psetex" {
		t = inMillis
	}
	expires := c.expiry(2, t)
	c.answer(reply.OK())
	c.write(c.key(1), c.arg(3), expires)
}

func runGetSet(c *Call) {
	k := c.text(1)
	c.answerValue(k.Bytes())
	c.write(k, c.arg(2), 0)
}

func runGetDel(c *Call) {
	k := c.text(1)
	c.answerValue(k.Bytes())
	k.Delete()
}

func runGetEx(c *Call) {
	o := c.valueOptions(2, getExOptions)
	k := c.text(1)
	expires := k.Expires()
	switch {
	case o.persist:
		expires = 0
	case o.time != 0 && k.Exists(): // Redis does not check the time if the key is absent
		expires = c.expiry(o.time, o.timing)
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
	n := c.toInt(c.arg(1), errNumber)
	switch {
	case n < 1 || n > math.MaxInt32:
		c.fail(errNumber)
		return
	case 2*n > int64(len(c.args)-2):
		c.fail("ERR wrong number of key-value pairs")
		return
	}
	end := 2 + 2*int(n)
	o, expires, allowed := c.valueOptions(end, mSetExOptions), int64(0), true
	if o.time != 0 {
		expires = c.expiry(o.time, o.timing)
	}
	for i := 2; i < end; i += 2 {
		c.checkSize(c.key(i), len(c.arg(i+1)))
		allowed = allowed && o.allow(c.key(i))
	}
	c.answerBool(allowed)
	for i := 2; i < end && allowed; i += 2 {
		k := c.key(i)
		if o.keepExpiry {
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
		c.key(i-1).SetBytes(c.arg(i), 0)
	}
}

func runAppend(c *Call) {
	k := c.text(1)
	c.overwrite(k, k.Size(), c.arg(2))
	c.answerInt(k.Size())
}

func runSetRange(c *Call) {
	offset, part := c.int(2), c.arg(3)
	if offset < 0 {
		c.fail("ERR offset is out of range")
		return
	}
	k := c.text(1)
	switch {
	case len(part) == 0:
	case offset > int64(readBytesMax-len(part)):
		c.fail("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
	default:
		c.overwrite(k, int(offset), part)
	}
	c.answerInt(k.Size())
}

func runGetRange(c *Call) {
	s, k := c.span(2), c.text(1)
	from, to := s.ofBytes(k.Size())
	c.answer(reply.Bulk(k.Part(from, to)))
}

// ofBytes is like of, for GETRANGE and BITCOUNT: a last index before the first byte selects the first byte.
func (s span) ofBytes(n int) (from, to int) {
	if s.first < 0 && s.last < 0 && s.first > s.last {
		return 0, 0
	}
	if s.last < 0 {
		s.last = max(s.last+int64(n), 0)
	}
	return s.of(n)
}
