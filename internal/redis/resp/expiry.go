package resp

import "github.com/flotilla-kv/flotilla/internal/keys/syntax"

// expiry is a time to live or a point in time, in milliseconds. Zero means no expiry.
type expiry struct {
	ttlMS int64
	atMS  int64
}

func expiryOf(ms int64, t syntax.Timing) expiry {
	if t.IsAbsolute {
		return expiry{atMS: ms}
	}
	return expiry{ttlMS: ms}
}

// valueExpiry parses argument i as the expiry of a value that the command writes.
func (j *job) valueExpiry(i int, t syntax.Timing) (expiry, bool) {
	ms, fault := t.ParsePositiveMillis(j.cmd.Name, j.arg(i), j.c.server.now().UnixMilli())
	return expiryOf(ms, t), j.accepts(fault)
}

// runExpire accepts a time in the past, which deletes the key.
func runExpire(j *job) {
	options, fault := syntax.ParseExpireOptions(j.args[3:])
	if !j.accepts(fault) {
		return
	}
	key, timing := j.key(1), syntax.TimingOfCommand(j.cmd.Name)
	ms, fault := timing.ParseMillis(j.cmd.Name, j.arg(2), j.c.server.now().UnixMilli())
	e := expiryOf(ms, timing)
	switch {
	case !j.accepts(fault):
		return
	case ms <= 0 && len(j.args) == 3:
		j.write(key, len(key), shapeCount, newDelete(key, false /* returnsPrevious */))
		return
	case ms <= 0:
		// A time in the past deletes the key if the condition is met.
		e = expiry{atMS: 1}
	}
	op := newExpire(key, e)
	expireOp := op.GetExpire()
	expireOp.IfNone, expireOp.IfAny, expireOp.IfLater, expireOp.IfSooner = options.NX, options.XX, options.GT, options.LT
	j.write(key, len(key), shapeExpire, op)
}

// runPersist reads the expiry before removing it, because the reply says whether there was one.
func runPersist(j *job) {
	key := j.key(1)
	j.write(key, 2*len(key), shapePersist, newGet(key, true /* noValue */), newExpire(key, expiry{}))
}
