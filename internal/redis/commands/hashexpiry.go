package commands

import (
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// hashExpiryFamily returns the commands for expiring hash fields, which are newer than Redis 7.0. If Redis 8 and Valkey
// 9 differ, the commands accept what either one accepts, and use the error messages of Redis.
func hashExpiryFamily() family {
	return family{
		"hexpire":      expireFields(syntax.InSeconds),
		"hpexpire":     expireFields(syntax.InMillis),
		"hexpireat":    expireFields(syntax.AtSecond),
		"hpexpireat":   expireFields(syntax.AtMilli),
		"httl":         readFieldExpiry(syntax.InSeconds),
		"hpttl":        readFieldExpiry(syntax.InMillis),
		"hexpiretime":  readFieldExpiry(syntax.AtSecond),
		"hpexpiretime": readFieldExpiry(syntax.AtMilli),
		"hpersist":     runHPersist,
		"hgetex":       runHGetEx,
		"hsetex":       runHSetEx,
		"hgetdel":      runHGetDel,

		catalog.Sweep: runSweep,
	}
}

// The result codes for each field.
const (
	fieldAbsent    = -2
	fieldPermanent = -1
	fieldUnchanged = 0
	fieldChanged   = 1
	fieldDeleted   = 2
)

// fieldExpiryMax is the latest allowed expiry of a field, in the year 10889. Redis cannot restore a payload with a
// later one.
const fieldExpiryMax = 1<<48 - 1

// sweptMax limits how many fields one sweep removes. If more have expired, the next sweep follows at once.
const sweptMax = 256

func runSweep(c *Call) {
	c.key(1).Sweep(sweptMax)
	c.answer(reply.OK())
}

// expiringHash returns the hash that argument 1 names, after checking that its fields can be given the expiry. An
// expiry of 0 means never.
func (c *Call) expiringHash(at int64) *keyspace.Hash {
	c.checkFieldExpiry(c.typed(1, keyspace.KindHash), at)
	return c.hash(1)
}

// checkFieldExpiry fails the call if the expiry is in the future and k does not support expiring fields.
func (c *Call) checkFieldExpiry(k *keyspace.Key, at int64) {
	switch {
	case at <= c.Space.Now():
	case c.Level < protocol.Level3:
		c.fail(reply.Unsupported + "fields cannot expire until the upgrade of the cluster is finished: run flotilla upgrade finish")
	case !k.FieldsMayExpire():
		c.fail(reply.Unsupported + "the name of the hash is too long for fields that expire")
	}
}

// copyKey copies the value and expiry of one key to another. It fails the call and returns false if the destination
// cannot hold the value, for example because fields would lose their expiry.
func (c *Call) copyKey(from, to *keyspace.Key) bool {
	if from.Kind() == keyspace.KindEtcd && !to.FieldsMayExpire() {
		c.fail(reply.Unsupported + "the name is too long for a virtual etcd")
		return false
	}
	c.checkFieldExpiry(to, from.LastFieldExpiry())
	if c.failed() {
		return false
	}
	from.CopyTo(to)
	return true
}

// fieldExpiry parses argument i as the expiry of fields. It may be in the past, but is never 0.
func (c *Call) fieldExpiry(i int, t syntax.Timing) int64 {
	if c.int(i) < 0 {
		c.fail("ERR invalid expire time, must be >= 0")
	}
	at := c.expireTime(i, t)
	if at > fieldExpiryMax {
		c.failExpiry()
	}
	return at
}

// lastFields parses "FIELDS count name ..." after the key.
func (c *Call) lastFields() (names [][]byte) {
	switch n, ok := syntax.ParseInt(c.arg(3)); {
	case !c.is(2, "fields"):
		c.fail("ERR Mandatory argument FIELDS is missing or not at the right position")
	case !ok || n < 1:
		c.fail("ERR Number of fields must be a positive integer")
	case n != int64(len(c.args)-4):
		c.fail("ERR The `numfields` parameter must match the number of arguments")
	default:
		return c.args[4:]
	}
	return nil
}

// fieldsAndOptions parses c.args[from:], which consists of "FIELDS count", width arguments for each field, and options
// before or after them. The callback parses the option at argument i, and returns the number of arguments that it
// consumed, or 0 for an unknown option. errCount is the error for an invalid count.
func (c *Call) fieldsAndOptions(from, width int, errCount string, option func(i int) int) (fields [][]byte) {
	for i := from; i < len(c.args) && !c.failed(); {
		if !c.is(i, "fields") {
			n := option(i)
			if n == 0 {
				c.fail("ERR unknown argument: " + string(c.arg(i)[:min(len(c.arg(i)), 128)]))
			}
			i += n
			continue
		}
		n, ok := syntax.ParseInt(c.arg(min(i+1, len(c.args)-1)))
		i += 2
		switch {
		case fields != nil:
			c.fail("ERR FIELDS keyword specified multiple times")
		case !ok || n < 1:
			c.fail(errCount)
		case n > int64((len(c.args)-i)/width):
			c.fail("ERR wrong number of arguments")
		default:
			fields = c.args[i : i+int(n)*width]
			i += len(fields)
		}
	}
	if fields == nil {
		c.fail("ERR missing FIELDS argument")
	}
	return fields
}

// answerFields replies with a number for each field, or fieldAbsent if the field does not exist.
func (c *Call) answerFields(h *keyspace.Hash, names [][]byte, number func(name []byte) int64) {
	c.answerEach(names, func(name []byte) reply.Reply {
		if _, exists := h.Get(name); exists {
			return reply.Int(number(name))
		}
		return reply.Int(fieldAbsent)
	})
}

// answerValues replies with the value of each field. It calls change for each existing field after reading it.
func (c *Call) answerValues(h *keyspace.Hash, names [][]byte, change func(name []byte)) {
	values := make([][]byte, len(names))
	for i, name := range names {
		value, exists := h.Get(name)
		values[i] = value
		if exists {
			change(name)
		}
		c.Space.Work(len(value))
	}
	c.answer(reply.Bulks(values))
}

func expireFields(t syntax.Timing) func(*Call) {
	return func(c *Call) {
		// Redis checks the key's type before the arguments.
		c.typed(1, keyspace.KindHash)
		at := c.fieldExpiry(2, t)
		var nx, xx, gt, lt bool
		names := c.fieldsAndOptions(3, 1, "ERR Parameter `numFields` should be greater than 0", func(i int) int {
			return c.flag(i, "nx", &nx) + c.flag(i, "xx", &xx) + c.flag(i, "gt", &gt) + c.flag(i, "lt", &lt)
		})
		if nx && (xx || gt || lt) || gt && lt {
			c.fail("ERR Multiple condition flags specified")
		}
		h := c.expiringHash(at)
		c.answerFields(h, names, func(name []byte) int64 {
			before := h.Expires(name)
			if never := before == 0; nx && !never || xx && never || gt && (never || at <= before) || lt && !never && at >= before {
				return fieldUnchanged
			}
			h.Expire(name, at)
			if at <= c.Space.Now() {
				return fieldDeleted
			}
			return fieldChanged
		})
	}
}

// flag sets *set if argument i equals word. It returns the number of arguments that it consumed, 1 or 0.
func (c *Call) flag(i int, word string, set *bool) int {
	if !c.is(i, word) {
		return 0
	}
	*set = true
	return 1
}

func readFieldExpiry(t syntax.Timing) func(*Call) {
	return func(c *Call) {
		h := c.hash(1)
		c.answerFields(h, c.lastFields(), func(name []byte) int64 {
			at := h.Expires(name)
			if at == 0 {
				return fieldPermanent
			}
			if !t.At {
				at -= c.Space.Now()
			}
			return (at + t.Unit - 1) / t.Unit
		})
	}
}

func runHPersist(c *Call) {
	h := c.hash(1)
	c.answerFields(h, c.lastFields(), func(name []byte) int64 {
		if h.Expires(name) == 0 {
			return fieldPermanent
		}
		h.Expire(name, 0)
		return fieldChanged
	})
}

func runHGetDel(c *Call) {
	h := c.hash(1)
	c.answerValues(h, c.lastFields(), func(name []byte) { h.Delete(name) })
}

const errFieldCount = "ERR invalid number of fields"

// expiryOption parses EX, PX, EXAT or PXAT with a time, or a keyword that excludes them.
type expiryOption struct {
	// other is that keyword in upper case: PERSIST or KEEPTTL.
	other string
	given bool
	// at is the expiry in unix ms, or 0 if no time was given.
	at int64
}

// parse returns the number of arguments that it consumed, or 0 if argument i is not an expiry option.
func (o *expiryOption) parse(c *Call, i int) (n int) {
	t, timed := syntax.TimingOf(c.arg(i))
	switch {
	case !timed && !c.is(i, strings.ToLower(o.other)):
		return 0
	case o.given:
		c.fail("ERR Only one of EX, PX, EXAT, PXAT or " + o.other + " arguments can be specified")
	case timed && i+1 == len(c.args):
		c.fail("ERR missing expire time")
	case timed:
		o.at = c.fieldExpiry(i+1, t)
		n = 1
	}
	o.given = true
	return n + 1
}

func runHGetEx(c *Call) {
	// Redis checks the key's type before the arguments.
	c.typed(1, keyspace.KindHash)
	expiry := expiryOption{other: "PERSIST"}
	names := c.fieldsAndOptions(2, 1, errFieldCount, func(i int) int { return expiry.parse(c, i) })
	h := c.expiringHash(expiry.at)
	c.answerValues(h, names, func(name []byte) {
		if expiry.given {
			h.Expire(name, expiry.at)
		}
	})
}

func runHSetEx(c *Call) {
	expiry := expiryOption{other: "KEEPTTL"}
	var fnx, fxx, nx, xx bool
	pairs := c.fieldsAndOptions(2, 2, errFieldCount, func(i int) int {
		return expiry.parse(c, i) + c.flag(i, "fnx", &fnx) + c.flag(i, "fxx", &fxx) + c.flag(i, "nx", &nx) + c.flag(i, "xx", &xx)
	})
	if fnx && fxx {
		c.fail("ERR Only one of FXX or FNX arguments can be specified")
	}
	if nx && xx {
		c.fail(errSyntax)
	}
	h := c.expiringHash(expiry.at)
	allowed := !(nx && h.Len() > 0) && !(xx && h.Len() == 0)
	for i := 0; i < len(pairs) && allowed && (fnx || fxx); i += 2 {
		_, exists := h.Get(pairs[i])
		allowed = exists == fxx
	}
	for i := 0; i < len(pairs) && allowed && !c.Space.Stopped(); i += 2 {
		h.Update(pairs[i], pairs[i+1])
		if keeps := expiry.given && expiry.at == 0; !keeps {
			h.Expire(pairs[i], expiry.at)
		}
	}
	c.answerBool(allowed)
}
