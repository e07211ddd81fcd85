package resp

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// opBytes is the approximate size of an operation without its key and value.
const opBytes = pipeline.OpBytes

// This file builds the operations into which Redis commands are translated. Each of these types holds an Op, the wrapper for
// its protobuf oneof field, and the message in that field. So an operation takes one allocation instead of three.
type (
	getOp struct {
		op    flotillav1.Op
		oneof flotillav1.Op_Get
		get   flotillav1.Get
	}
	putOp struct {
		op    flotillav1.Op
		oneof flotillav1.Op_Put
		put   flotillav1.Put
	}
	incrOp struct {
		op    flotillav1.Op
		oneof flotillav1.Op_Incr
		incr  flotillav1.Incr
	}
	runOp struct {
		op    flotillav1.Op
		oneof flotillav1.Op_Run
		run   flotillav1.Run
		keys  [2]uint32
		args  [8][]byte
	}
)

func newGet(key []byte, noValue bool) *flotillav1.Op {
	o := new(getOp)
	o.get.Key = key
	o.get.NoValue = noValue
	o.oneof.Get = &o.get
	o.op.Op = &o.oneof
	return &o.op
}

// newPut also returns the Put, to which the caller may add options.
func newPut(key, value []byte) (*flotillav1.Op, *flotillav1.Put) {
	o := new(putOp)
	o.put.Key, o.put.Value = key, value
	o.oneof.Put = &o.put
	o.op.Op = &o.oneof
	return &o.op, &o.put
}

func newDelete(key []byte, returnsPrevious bool) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key, Previous: returnsPrevious}}}
}

func newAppend(key, value []byte) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Append{Append: &flotillav1.Append{Key: key, Value: value}}}
}

func newIncr(key []byte, delta int64) *flotillav1.Op {
	o := new(incrOp)
	o.incr.Key = key
	o.incr.By = delta
	o.oneof.Incr = &o.incr
	o.op.Op = &o.oneof
	return &o.op
}

// newExpire sets an expiry, or removes it if e is zero.
func newExpire(key []byte, e expiry) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: key, TtlMs: e.ttlMS, ExpireAtMs: e.atMS}}}
}

// newRun returns a Run, an operation that holds a Redis command for a leader to execute. It copies the slice args, but not
// the arguments in it. It does not declare names that cannot be keys, such as the empty one.
func newRun(db int, args [][]byte, keys []int, isRead bool) *flotillav1.Op {
	o := new(runOp)
	o.run.Args = append(o.args[:0], args...)
	o.run.Keys = o.keys[:0]
	o.run.Reads = isRead
	o.run.Database = uint32(db)
	for _, position := range possibleKeys(db, args, keys) {
		o.run.Keys = append(o.run.Keys, uint32(position))
	}
	o.oneof.Run = &o.run
	o.op.Op = &o.oneof
	return &o.op
}

// once holds the parameters of a ONCE prefix.
type once struct {
	id, digest []byte
	keepMs     int64
}

// bytes returns the approximate size of o, which may be nil.
func (o *once) bytes() int {
	if o == nil {
		return 0
	}
	return opBytes + len(o.id) + len(o.digest)
}

// newGetVersion reads the stored version of a key, even that of a hash whose fields have all expired. Below feature level 9,
// EXEC compares that version, and would abort if WATCH had seen no key.
func newGetVersion(key []byte) *flotillav1.Op {
	get := newGet(key, true /* noValue */)
	get.GetGet().AnyType = true
	return get
}
