package commands

import (
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

func keyFamily() family {
	return family{
		"del":         runDel,
		"unlink":      runDel,
		"exists":      runExists,
		"touch":       runExists,
		"type":        runType,
		"rename":      runRename,
		"renamenx":    runRename,
		"copy":        runCopy,
		"move":        runMove,
		"expire":      runExpire(syntax.RelativeSeconds),
		"pexpire":     runExpire(syntax.RelativeMillis),
		"expireat":    runExpire(syntax.AbsoluteSeconds),
		"pexpireat":   runExpire(syntax.AbsoluteMillis),
		"persist":     runPersist,
		"ttl":         runTTL(syntax.RelativeSeconds),
		"pttl":        runTTL(syntax.RelativeMillis),
		"expiretime":  runTTL(syntax.AbsoluteSeconds),
		"pexpiretime": runTTL(syntax.AbsoluteMillis),
	}
}

func runDel(c *Call)    { c.countKeys((*keyspace.Key).Delete) }
func runExists(c *Call) { c.countKeys((*keyspace.Key).Exists) }

// countKeys calls the operation for each key, and replies with the number of true results.
func (c *Call) countKeys(operation func(*keyspace.Key) bool) {
	n := 0
	for i := range c.args[1:] {
		if operation(c.key(1 + i)) {
			n++
		}
	}
	c.answerInt(n)
}

func runType(c *Call) {
	c.answer(reply.Status("none"))
	if k := c.key(1); k.Exists() {
		c.answer(reply.Status(k.Kind().String()))
	}
}

func runRename(c *Call) {
	src := c.key(1)
	dst := c.key(2)
	nx := c.entry.Name == "renamenx"
	switch {
	case !src.Exists():
		c.fail(errNoSuchKey)
		return
	case nx && dst.Exists():
		c.answerBool(false)
		return
	case src != dst && c.copyKey(src, dst):
		src.Delete()
	}
	c.answer(reply.OK())
	if nx {
		c.answerBool(true)
	}
}

func runCopy(c *Call) {
	db, replace := c.copyOptions()
	src := c.key(1)
	dst := c.Space.KeyIn(db, c.arg(2))
	if src == dst {
		c.fail(errSameObject)
		return
	}
	c.answerBool(src.Exists() && (replace || !dst.Exists()) && c.copyKey(src, dst))
}

func (c *Call) copyOptions() (db int, replace bool) {
	db = c.Space.Database()
	for i := 3; i < len(c.args); i++ {
		switch {
		case c.argIs(i, "replace"):
			replace = true
		case c.argIs(i, "db") && i+1 < len(c.args):
			i++
			db = c.databaseArg(i)
		default:
			c.fail(errSyntax)
		}
	}
	return db, replace
}

// runExpire implements EXPIRE and its variants, which differ only in how the time is given.
func runExpire(t syntax.Timing) func(*Call) {
	return func(c *Call) {
		o, fault := syntax.ParseExpireOptions(c.args[3:])
		c.failIf(fault)
		expiry := c.anyExpiryArg(2, t)
		k := c.key(1)
		isAllowed := k.Exists() && allowsExpiry(o, k.Expires(), expiry)
		if isAllowed {
			k.Expire(expiry)
		}
		c.answerBool(isAllowed)
	}
}

// allowsExpiry reports whether the expiry of a key may change from the old one to the given one. The old expiry is 0 if
// the key never expires.
func allowsExpiry(o syntax.ExpireOptions, oldExpiry, expiry int64) bool {
	switch {
	case o.NX && oldExpiry != 0, o.XX && oldExpiry == 0:
		return false
	case o.GT:
		return oldExpiry != 0 && expiry > oldExpiry
	case o.LT:
		return oldExpiry == 0 || expiry < oldExpiry
	}
	return true
}

func runPersist(c *Call) {
	k := c.key(1)
	hadExpiry := k.Expires() != 0
	k.Expire(0)
	c.answerBool(hadExpiry)
}

// runTTL implements TTL and its variants.
func runTTL(t syntax.Timing) func(*Call) {
	return func(c *Call) {
		k := c.key(1)
		switch {
		case !k.Exists():
			c.answerInt(-2)
		case k.Expires() == 0:
			c.answerInt(-1)
		default:
			n := ownership.CheckOf(k.Name()).ShownExpiry(k.Expires())
			if !t.IsAbsolute {
				n -= c.Space.Now()
			}
			// Round to the nearest unit.
			c.answer(reply.Int(n/t.Unit + n%t.Unit*2/t.Unit))
		}
	}
}
