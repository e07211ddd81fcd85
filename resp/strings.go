package resp

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func runGet(j *job) { j.read(j.key(1), shapeValue) }

func runGetSet(j *job) {
	op, put := newPut(j.key(1), j.arg(2))
	put.Previous = true
	j.write(j.key(1), len(j.arg(1))+len(j.arg(2)), shapePrevious, op)
}

func runGetDel(j *job) {
	j.write(j.key(1), len(j.arg(1)), shapePrevious, newDelete(j.key(1), true))
}

func runSetNX(j *job) {
	op, put := newPut(j.key(1), j.arg(2))
	put.Condition = flotillav1.Put_IF_ABSENT
	j.write(j.key(1), len(j.arg(1))+len(j.arg(2)), shapeApplied, op)
}

func runSetEx(j *job) {
	unit := int64(1)
	if j.is("setex") {
		unit = 1000
	}
	e, ok := j.ttl(j.arg(2), unit)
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
	if by, ok := j.integer(j.arg(2)); ok {
		j.incr(by)
	}
}

func runDecrBy(j *job) {
	by, ok := j.integer(j.arg(2))
	if !ok {
		return
	}
	if by == -1<<63 {
		j.fail("ERR decrement would overflow")
		return
	}
	j.incr(-by)
}

func (j *job) incr(by int64) {
	j.write(j.key(1), len(j.arg(1)), shapeNumber, newIncr(j.key(1), by))
}

func runMGet(j *job) {
	keys := j.args[1:]
	j.each(keys, shapeElement, false, reply.Bulks(make([][]byte, len(keys))), func(key []byte) *flotillav1.Op { return newGet(key, false) })
}

func runMSet(j *job) {
	if p, ok := j.puts(); ok {
		p.item.shape = shapeOK
		j.add(p)
	}
}

// runMSetNX writes all keys on condition that none of them exists. A request has no other commands then,
// because the condition would stop them too.
func runMSetNX(j *job) {
	p, ok := j.puts()
	if !ok {
		return
	}
	p.item.shape = shapeAllNew
	for i := 1; i < len(j.args); i += 2 {
		p.compares = append(p.compares, &flotillav1.Compare{Target: flotillav1.Compare_ABSENT, Key: j.key(i)})
	}
	j.add(p)
}

// puts returns a part that writes the pairs of MSET. If it returns false, the reply is an error.
func (j *job) puts() (part, bool) {
	pairs := j.args[1:]
	if len(pairs)%2 != 0 {
		return part{}, j.failed(wrongArity(j.cmd.Name))
	}
	keys, ops := make([][]byte, len(pairs)/2), make([]*flotillav1.Op, len(pairs)/2)
	for i := range keys {
		keys[i] = j.key(1 + 2*i)
		ops[i], _ = newPut(keys[i], pairs[2*i+1])
	}
	shards, ok := j.shardsOf(keys)
	size := argsBytes(pairs)
	if !ok || !j.mayCross(shards) || !j.fitsRequest(len(ops), size) {
		return part{}, false
	}
	p := j.on(shards)
	p.write, p.bytes, p.op, p.more = true, size, ops[0], ops[1:]
	return p, true
}

// setOptions are the options of SET.
type setOptions struct {
	condition flotillav1.Put_Condition
	get       bool
	keepTTL   bool
	timed     bool
	unit      int64 // of time, in milliseconds
	absolute  bool
	time      []byte
}

// parse parses the options. If it returns false, the reply is a syntax error.
func (o *setOptions) parse(j *job, args [][]byte) bool {
	for i := 0; i < len(args); i++ {
		a := args[i]
		unit, absolute, isTime := timeWord(a)
		switch {
		case isWord(a, "nx") && o.condition != flotillav1.Put_IF_PRESENT:
			o.condition = flotillav1.Put_IF_ABSENT
		case isWord(a, "xx") && o.condition != flotillav1.Put_IF_ABSENT:
			o.condition = flotillav1.Put_IF_PRESENT
		case isWord(a, "get"):
			o.get = true
		case isWord(a, "keepttl") && !o.timed:
			o.keepTTL = true
		case isTime && !o.timed && !o.keepTTL && i+1 < len(args):
			i++
			o.timed, o.unit, o.absolute, o.time = true, unit, absolute, args[i]
		default:
			return j.failed(errSyntax)
		}
	}
	return true
}

// timeWord parses EX, PX, EXAT and PXAT.
func timeWord(a []byte) (unit int64, absolute, ok bool) {
	switch {
	case isWord(a, "ex"):
		return 1000, false, true
	case isWord(a, "px"):
		return 1, false, true
	case isWord(a, "exat"):
		return 1000, true, true
	case isWord(a, "pxat"):
		return 1, true, true
	}
	return 0, false, false
}

// expiry checks and returns the expiry.
func (o *setOptions) expiry(j *job) (expiry, bool) {
	switch {
	case !o.timed:
		return expiry{}, true
	case o.absolute:
		return j.expireAt(o.time, o.unit)
	}
	return j.ttl(o.time, o.unit)
}

func runSet(j *job) {
	if catalog.SetCompares(j.args) {
		runAtLeader(j)
		return
	}
	key, value := j.key(1), j.arg(2)
	var o setOptions
	if len(j.args) > 3 && !o.parse(j, j.args[3:]) {
		return
	}
	e, ok := o.expiry(j)
	if !ok {
		return
	}
	op, put := newPut(key, value)
	put.Condition = o.condition
	put.KeepTtl, put.Previous = o.keepTTL, o.get
	put.TtlMs, put.ExpireAtMs = e.ttlMS, e.atMS
	s := shapeOK
	if o.get {
		s = shapePrevious
	}
	j.write(key, len(key)+len(value), s, op)
}

// runGetEx reads the key here if there are no options.
func runGetEx(j *job) {
	if len(j.args) > 2 {
		runAtLeader(j)
		return
	}
	runGet(j)
}

func runDel(j *job) {
	j.each(j.args[1:], shapeCount, true, reply.Int(0), func(key []byte) *flotillav1.Op { return newDelete(key, false) })
}

func runExists(j *job) {
	j.each(j.args[1:], shapeCount, false, reply.Int(0), func(key []byte) *flotillav1.Op { return newGet(key, true) })
}
