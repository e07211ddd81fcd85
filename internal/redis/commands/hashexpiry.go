package commands

import (
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// hashExpiryFamily returns the commands for expiring hash fields, which are newer than Redis 7.0. If Redis 8 and Valkey
// 9 differ, the commands accept what either one accepts, and use the error messages of Redis.
func hashExpiryFamily() family {
	return family{
		"hexpire":      expireFields(syntax.RelativeSeconds),
		"hpexpire":     expireFields(syntax.RelativeMillis),
		"hexpireat":    expireFields(syntax.AbsoluteSeconds),
		"hpexpireat":   expireFields(syntax.AbsoluteMillis),
		"httl":         readFieldExpiry(syntax.RelativeSeconds),
		"hpttl":        readFieldExpiry(syntax.RelativeMillis),
		"hexpiretime":  readFieldExpiry(syntax.AbsoluteSeconds),
		"hpexpiretime": readFieldExpiry(syntax.AbsoluteMillis),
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

// sweepFieldsMax limits how many fields one sweep removes. A sweep is the internal command that removes the expired
// fields of a hash. If more have expired, the next sweep follows at once.
const sweepFieldsMax = 256

func runSweep(c *Call) {
	c.key(1).Sweep(sweepFieldsMax)
	c.answer(reply.OK())
}

// expiringHash returns the hash that argument 1 names, after checking that its fields can be given the expiry. An
// expiry of 0 means never.
func (c *Call) expiringHash(expiry int64) *keyspace.Hash {
	c.checkFieldExpiry(c.keyOfKind(1, keyspace.KindHash), expiry)
	return c.hash(1)
}

// checkFieldExpiry fails the call if the expiry is in the future, and the key's name is too long for fields that expire.
func (c *Call) checkFieldExpiry(k *keyspace.Key, expiry int64) {
	if expiry > c.Space.Now() && !k.FieldsMayExpire() {
		c.fail(reply.UnsupportedPrefix + "the name of the hash is too long for fields that expire")
	}
}

// copyKey copies the value and expiry of one key to another. It fails the call and returns false if the destination
// cannot hold the value, for example because fields would lose their expiry.
func (c *Call) copyKey(src, dst *keyspace.Key) bool {
	// A virtual etcd has the same limit on the length of its name as a hash with expiring fields.
	if src.Kind() == keyspace.KindEtcd && !dst.FieldsMayExpire() {
		c.fail(reply.UnsupportedPrefix + "the name is too long for a virtual etcd")
		return false
	}
	c.checkFieldExpiry(dst, src.LastFieldExpiry())
	if c.failed() {
		return false
	}
	src.CopyTo(dst)
	return true
}

// fieldExpiry parses argument i as the expiry of fields. It may be in the past, but is never 0.
func (c *Call) fieldExpiry(i int, t syntax.Timing) int64 {
	if c.intArg(i) < 0 {
		c.fail("ERR invalid expire time, must be >= 0")
	}
	expiry := c.anyExpiryArg(i, t)
	if expiry > fieldExpiryMax {
		c.failExpiry()
	}
	return expiry
}

// trailingFields parses "FIELDS count name ..." after the key.
func (c *Call) trailingFields() (names [][]byte) {
	switch n, ok := syntax.ParseInt(c.arg(3)); {
	case !c.argIs(2, "fields"):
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

// fieldsAndOptions parses c.args[start:], which consists of "FIELDS count", argsPerField arguments for each field, and
// options before or after them. The function parseOption parses the option at argument i, and returns the number of
// arguments that it consumed, or 0 for an unknown option. errCount is the error for an invalid count.
func (c *Call) fieldsAndOptions(start, argsPerField int, errCount string, parseOption func(i int) int) (fields [][]byte) {
	for i := start; i < len(c.args) && !c.failed(); {
		if !c.argIs(i, "fields") {
			n := parseOption(i)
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
		case n > int64((len(c.args)-i)/argsPerField):
			c.fail("ERR wrong number of arguments")
		default:
			fields = c.args[i : i+int(n)*argsPerField]
			i += len(fields)
		}
	}
	if fields == nil {
		c.fail("ERR missing FIELDS argument")
	}
	return fields
}

// answerFields replies with a number for each field, or fieldAbsent if the field does not exist.
func (c *Call) answerFields(h *keyspace.Hash, names [][]byte, resultOf func(name []byte) int64) {
	c.answerEach(names, func(name []byte) reply.Reply {
		if _, exists := h.Get(name); exists {
			return reply.Int(resultOf(name))
		}
		return reply.Int(fieldAbsent)
	})
}

// answerValues replies with the value of each field. It calls the function change for each existing field after reading
// it.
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

// expiryCondition holds the options of HEXPIRE and its relatives.
type expiryCondition struct{ nx, xx, gt, lt bool }

func (o *expiryCondition) isContradictory() bool {
	if o.nx {
		return o.xx || o.gt || o.lt
	}
	return o.gt && o.lt
}

// allows reports whether a field's expiry may be replaced. An oldExpiry of 0 means never.
func (o *expiryCondition) allows(oldExpiry, expiry int64) bool {
	isPermanent := oldExpiry == 0
	switch {
	case o.nx && !isPermanent:
		return false
	case o.xx && isPermanent:
		return false
	case o.gt && (isPermanent || expiry <= oldExpiry):
		return false
	case o.lt && !isPermanent && expiry >= oldExpiry:
		return false
	}
	return true
}

func expireFields(t syntax.Timing) func(*Call) {
	return func(c *Call) {
		// Redis checks the key's type before the arguments.
		c.keyOfKind(1, keyspace.KindHash)
		expiry := c.fieldExpiry(2, t)
		var condition expiryCondition
		names := c.fieldsAndOptions(3, 1 /* argsPerField */, "ERR Parameter `numFields` should be greater than 0", func(i int) int {
			return c.parseFlag(i, "nx", &condition.nx) + c.parseFlag(i, "xx", &condition.xx) +
				c.parseFlag(i, "gt", &condition.gt) + c.parseFlag(i, "lt", &condition.lt)
		})
		if condition.isContradictory() {
			c.fail("ERR Multiple condition flags specified")
		}
		h := c.expiringHash(expiry)
		c.answerFields(h, names, func(name []byte) int64 {
			if !condition.allows(h.Expires(name), expiry) {
				return fieldUnchanged
			}
			h.Expire(name, expiry)
			if expiry <= c.Space.Now() {
				return fieldDeleted
			}
			return fieldChanged
		})
	}
}

// parseFlag sets *isSet if argument i equals word. It returns the number of arguments that it consumed, 1 or 0.
func (c *Call) parseFlag(i int, word string, isSet *bool) int {
	if !c.argIs(i, word) {
		return 0
	}
	*isSet = true
	return 1
}

func readFieldExpiry(t syntax.Timing) func(*Call) {
	return func(c *Call) {
		h := c.hash(1)
		c.answerFields(h, c.trailingFields(), func(name []byte) int64 {
			expiry := h.Expires(name)
			if expiry == 0 {
				return fieldPermanent
			}
			if !t.IsAbsolute {
				expiry -= c.Space.Now()
			}
			return (expiry + t.Unit - 1) / t.Unit
		})
	}
}

func runHPersist(c *Call) {
	h := c.hash(1)
	c.answerFields(h, c.trailingFields(), func(name []byte) int64 {
		if h.Expires(name) == 0 {
			return fieldPermanent
		}
		h.Expire(name, 0)
		return fieldChanged
	})
}

func runHGetDel(c *Call) {
	h := c.hash(1)
	c.answerValues(h, c.trailingFields(), func(name []byte) { h.Delete(name) })
}

const errFieldCount = "ERR invalid number of fields"

// expiryOption is the expiry option of HGETEX or HSETEX. It is either EX, PX, EXAT or PXAT with a time, or a keyword.
type expiryOption struct {
	// keyword is the keyword that the command accepts instead of a time, in upper case: PERSIST or KEEPTTL.
	keyword string
	// isSet is true if the call has a time or the keyword.
	isSet bool
	// unixMillis is the expiry, or 0 if no time was given.
	unixMillis int64
}

// parse returns the number of arguments that it consumed, or 0 if argument i is not an expiry option.
func (o *expiryOption) parse(c *Call, i int) (n int) {
	t, isTiming := syntax.TimingOfOption(c.arg(i))
	switch {
	case !isTiming && !c.argIs(i, strings.ToLower(o.keyword)):
		return 0
	case o.isSet:
		c.fail("ERR Only one of EX, PX, EXAT, PXAT or " + o.keyword + " arguments can be specified")
	case isTiming && i+1 == len(c.args):
		c.fail("ERR missing expire time")
	case isTiming:
		o.unixMillis = c.fieldExpiry(i+1, t)
		n = 1
	}
	o.isSet = true
	return n + 1
}

func runHGetEx(c *Call) {
	// Redis checks the key's type before the arguments.
	c.keyOfKind(1, keyspace.KindHash)
	expiry := expiryOption{keyword: "PERSIST"}
	names := c.fieldsAndOptions(2, 1 /* argsPerField */, errFieldCount, func(i int) int { return expiry.parse(c, i) })
	h := c.expiringHash(expiry.unixMillis)
	c.answerValues(h, names, func(name []byte) {
		if expiry.isSet {
			h.Expire(name, expiry.unixMillis)
		}
	})
}

func runHSetEx(c *Call) {
	expiry := expiryOption{keyword: "KEEPTTL"}
	var fnx, fxx, nx, xx bool
	pairs := c.fieldsAndOptions(2, 2 /* argsPerField */, errFieldCount, func(i int) int {
		return expiry.parse(c, i) + c.parseFlag(i, "fnx", &fnx) + c.parseFlag(i, "fxx", &fxx) + c.parseFlag(i, "nx", &nx) + c.parseFlag(i, "xx", &xx)
	})
	if fnx && fxx {
		c.fail("ERR Only one of FXX or FNX arguments can be specified")
	}
	if nx && xx {
		c.fail(errSyntax)
	}
	h := c.expiringHash(expiry.unixMillis)
	isAllowed := !(nx && h.Len() > 0) && !(xx && h.Len() == 0)
	for i := 0; i < len(pairs) && isAllowed && (fnx || fxx); i += 2 {
		_, exists := h.Get(pairs[i])
		isAllowed = exists == fxx
	}
	for i := 0; i < len(pairs) && isAllowed && !c.Space.Stopped(); i += 2 {
		h.Update(pairs[i], pairs[i+1])
		if keepTTL := expiry.isSet && expiry.unixMillis == 0; !keepTTL {
			h.Expire(pairs[i], expiry.unixMillis)
		}
	}
	c.answerBool(isAllowed)
}
