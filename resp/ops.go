package resp

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// opBytes is the approximate size of an operation without its key and value.
const opBytes = 24

// Operations are allocated together with their oneof, because a pipeline needs very many.

func newGet(key []byte, noValue bool) *flotillav1.Op {
	o := &struct {
		op  flotillav1.Op
		as  flotillav1.Op_Get
		get flotillav1.Get
	}{}
	o.get.Key, o.get.NoValue = key, noValue
	o.as.Get = &o.get
	o.op.Op = &o.as
	return &o.op
}

// newPut also returns the Put, to which the caller may add options.
func newPut(key, value []byte) (*flotillav1.Op, *flotillav1.Put) {
	o := &struct {
		op  flotillav1.Op
		as  flotillav1.Op_Put
		put flotillav1.Put
	}{}
	o.put.Key, o.put.Value = key, value
	o.as.Put = &o.put
	o.op.Op = &o.as
	return &o.op, &o.put
}

func newDelete(key []byte, previous bool) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key, Previous: previous}}}
}

func newAppend(key, value []byte) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Append{Append: &flotillav1.Append{Key: key, Value: value}}}
}

func newIncr(key []byte, by int64) *flotillav1.Op {
	o := &struct {
		op   flotillav1.Op
		as   flotillav1.Op_Incr
		incr flotillav1.Incr
	}{}
	o.incr.Key, o.incr.By = key, by
	o.as.Incr = &o.incr
	o.op.Op = &o.as
	return &o.op
}

// newExpire sets an expiry, or removes it if e is zero.
func newExpire(key []byte, e expiry) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: key, TtlMs: e.ttlMS, ExpireAtMs: e.atMS}}}
}

func newRun(db int, args [][]byte, keys []int, reads bool) *flotillav1.Op {
	o := &struct {
		op   flotillav1.Op
		as   flotillav1.Op_Run
		run  flotillav1.Run
		keys [2]uint32
	}{}
	o.run.Args, o.run.Keys, o.run.Reads, o.run.Database = args, o.keys[:0], reads, uint32(db)
	for _, at := range keys {
		o.run.Keys = append(o.run.Keys, uint32(at))
	}
	o.as.Run = &o.run
	o.op.Op = &o.as
	return &o.op
}

// opKeys are the keys of an operation, as they are stored.
func opKeys(op *flotillav1.Op) [][]byte {
	run := op.GetRun()
	if run == nil {
		key, _ := wire.Key(op)
		return [][]byte{key}
	}
	return slices.AppendSeq(make([][]byte, 0, len(run.Keys)), keyname.Of(run))
}

// once is what ONCE adds to a command.
type once struct {
	id, digest []byte
	keepMs     int64
}

// bytes is its approximate size. o may be nil.
func (o *once) bytes() int {
	if o == nil {
		return 0
	}
	return opBytes + len(o.id) + len(o.digest)
}
