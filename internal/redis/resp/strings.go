package resp

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// These handlers translate common string commands into key-value operations, which cost less than running the command at the
// Raft leader. Each also names a shape, which says how the operation's result becomes the Redis reply.

func runGet(j *job) { j.read(j.key(1), shapeValue) }

func runGetSet(j *job) {
	op, put := newPut(j.key(1), j.arg(2))
	put.Previous = true
	j.write(j.key(1), len(j.arg(1))+len(j.arg(2)), shapePrevious, op)
}

func runGetDel(j *job) {
	j.write(j.key(1), len(j.arg(1)), shapePrevious, newDelete(j.key(1), true /* returnsPrevious */))
}

func runSetNX(j *job) {
	op, put := newPut(j.key(1), j.arg(2))
	put.Condition = flotillav1.Put_IF_ABSENT
	j.write(j.key(1), len(j.arg(1))+len(j.arg(2)), shapeApplied, op)
}

func runSetEx(j *job) {
	e, ok := j.valueExpiry(2, syntax.TimingOfCommand(j.cmd.Name))
	if !ok {
		return
	}
	op, put := newPut(j.key(1), j.arg(3))
	put.TtlMs = e.ttlMS
	j.write(j.key(1), len(j.arg(1))+len(j.arg(3)), shapeOK, op)
}

func runAppend(j *job) {
	j.write(j.key(1), len(j.arg(1))+len(j.arg(2)), shapeNumber, newAppend(j.key(1), j.arg(2)))
}

func runIncr(j *job) { j.incr(1) }
func runDecr(j *job) { j.incr(-1) }

func runIncrBy(j *job) {
	if delta, ok := j.integer(j.arg(2)); ok {
		j.incr(delta)
	}
}

func runDecrBy(j *job) {
	delta, ok := j.integer(j.arg(2))
	if !ok {
		return
	}
	if delta == -1<<63 {
		j.fail("ERR decrement would overflow")
		return
	}
	j.incr(-delta)
}

func (j *job) incr(delta int64) {
	j.write(j.key(1), len(j.arg(1)), shapeNumber, newIncr(j.key(1), delta))
}

func runMGet(j *job) {
	keys := j.args[1:]
	j.addPerKey(keys, shapeElement, false /* isWrite */, reply.Bulks(make([][]byte, len(keys))),
		func(key []byte) *flotillav1.Op { return newGet(key, false /* noValue */) })
}

func runMSet(j *job) {
	if p, ok := j.putsPart(); ok {
		p.Target.Shape = shapeOK
		j.add(p)
	}
}

// runMSetNX writes all keys if none of them exists.
func runMSetNX(j *job) {
	p, ok := j.putsPart()
	if !ok {
		return
	}
	p.Target.Shape = shapeAllNew
	for i := 1; i < len(j.args); i += 2 {
		p.Compares = append(p.Compares, &flotillav1.Compare{Target: flotillav1.Compare_ABSENT, Key: j.key(i)})
	}
	j.add(p)
}

// putsPart returns a part that writes the pairs of MSET. If it returns false, the reply is an error.
func (j *job) putsPart() (pipeline.Part, bool) {
	pairs := j.args[1:]
	if len(pairs)%2 != 0 {
		return pipeline.Part{}, j.failed(wrongArity(j.cmd.Name))
	}
	keys, ops := make([][]byte, len(pairs)/2), make([]*flotillav1.Op, len(pairs)/2)
	for i := range keys {
		keys[i] = j.key(1 + 2*i)
		ops[i], _ = newPut(keys[i], pairs[2*i+1])
	}
	shards, ok := j.shardsOf(keys)
	size := argsBytes(pairs)
	if !ok || !j.fitsRequest(len(ops), size) {
		return pipeline.Part{}, false
	}
	p := partOn(shards)
	p.IsWrite = true
	p.Bytes = size
	p.Op = ops[0]
	p.MoreOps = ops[1:]
	return p, true
}

func runSet(j *job) {
	o, fault := syntax.ParseValueOptions(j.args, 3, syntax.CommandSet)
	if !j.accepts(fault) {
		return
	}
	if o.CompareIndex != 0 {
		runAtLeader(j)
		return
	}
	key, value := j.key(1), j.arg(2)
	op, put := newPut(key, value)
	if o.ExpiryIndex != 0 {
		e, ok := j.valueExpiry(o.ExpiryIndex, o.Timing)
		if !ok {
			return
		}
		put.TtlMs, put.ExpireAtMs = e.ttlMS, e.atMS
	}
	switch {
	case o.IfAbsent:
		put.Condition = flotillav1.Put_IF_ABSENT
	case o.IfPresent:
		put.Condition = flotillav1.Put_IF_PRESENT
	}
	put.KeepTtl = o.KeepExpiry
	put.Previous = o.Get
	s := shapeOK
	if o.Get {
		s = shapePrevious
	}
	j.write(key, len(key)+len(value), s, op)
}

// runGetEx treats GETEX without options as GET.
func runGetEx(j *job) {
	if len(j.args) > 2 {
		runAtLeader(j)
		return
	}
	runGet(j)
}

func runDel(j *job) {
	j.addPerKey(j.args[1:], shapeCount, true /* isWrite */, reply.Int(0),
		func(key []byte) *flotillav1.Op { return newDelete(key, false /* returnsPrevious */) })
}

func runExists(j *job) {
	j.addPerKey(j.args[1:], shapeCount, false /* isWrite */, reply.Int(0),
		func(key []byte) *flotillav1.Op { return newGet(key, true /* noValue */) })
}
