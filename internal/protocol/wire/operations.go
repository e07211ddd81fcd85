package wire

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Kind is a kind of operation.
type Kind struct {
	// Name is the operation's name in kv.proto.
	Name   string
	Writes bool
	// HasKey is true if the operation names one key. Other operations work on a range or are Redis commands.
	HasKey bool
}

var (
	opGet     = Kind{Name: "get", HasKey: true}
	opPut     = Kind{Name: "put", Writes: true, HasKey: true}
	opDelete  = Kind{Name: "delete", Writes: true, HasKey: true}
	opAppend  = Kind{Name: "append", Writes: true, HasKey: true}
	opIncr    = Kind{Name: "incr", Writes: true, HasKey: true}
	opExpire  = Kind{Name: "expire", Writes: true, HasKey: true}
	opSplice  = Kind{Name: "splice", Writes: true, HasKey: true}
	opScan    = Kind{Name: "scan"}
	opClear   = Kind{Name: "clear", Writes: true}
	opRun     = Kind{Name: "run", Writes: true}
	opRunRead = Kind{Name: "run"}
	// An unknown operation is assumed to write.
	opUnknown = Kind{Writes: true}
)

// OpFields returns what both ends of a connection must know about an operation: its kind; its key, or
// where its range begins; the value that it stores; and the size of its other names and values.
func OpFields(op *flotillav1.Op) (kind *Kind, key, value []byte, otherBytes int) {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get:
		return &opGet, o.Get.GetKey(), nil, 0
	case *flotillav1.Op_Put:
		return &opPut, o.Put.GetKey(), o.Put.GetValue(), len(o.Put.GetExpected())
	case *flotillav1.Op_Delete:
		return &opDelete, o.Delete.GetKey(), nil, 0
	case *flotillav1.Op_Append:
		return &opAppend, o.Append.GetKey(), o.Append.GetValue(), 0
	case *flotillav1.Op_Incr:
		return &opIncr, o.Incr.GetKey(), nil, 0
	case *flotillav1.Op_Expire:
		return &opExpire, o.Expire.GetKey(), nil, 0
	case *flotillav1.Op_Splice:
		return &opSplice, o.Splice.GetKey(), o.Splice.GetInsert(), 0
	case *flotillav1.Op_Scan:
		return &opScan, o.Scan.GetStart(), nil, len(o.Scan.GetEnd()) + len(o.Scan.GetPrefix())
	case *flotillav1.Op_Clear:
		return &opClear, o.Clear.GetStart(), nil, len(o.Clear.GetEnd()) + len(o.Clear.GetPrefix())
	case *flotillav1.Op_Run:
		otherBytes = len(o.Run.GetReplyDigest())
		for _, arg := range o.Run.GetArgs() {
			otherBytes += len(arg)
		}
		if o.Run.GetReads() || o.Run.GetDryRun() {
			return &opRunRead, nil, nil, otherBytes
		}
		return &opRun, nil, nil, otherBytes
	}
	return &opUnknown, nil, nil, 0
}

// OpKey returns the key of an operation. ok is false if the operation does not name exactly one key.
func OpKey(op *flotillav1.Op) (key []byte, ok bool) {
	kind, key, _, _ := OpFields(op)
	if !kind.HasKey {
		return nil, false
	}
	return key, true
}

// OpBytes is the size of all names, values and arguments of an operation.
func OpBytes(op *flotillav1.Op) int {
	_, key, value, otherBytes := OpFields(op)
	return len(key) + len(value) + otherBytes
}

// IsWrite reports whether an operation may change something.
func IsWrite(op *flotillav1.Op) bool {
	kind, _, _, _ := OpFields(op)
	return kind.Writes
}

// IsCheckedCommand reports whether an operation is a Redis command that may undo its request: one with must_succeed,
// reply_digest or dry_run.
func IsCheckedCommand(op *flotillav1.Op) bool {
	run := op.GetRun()
	return run.GetMustSucceed() || run.GetDryRun() || len(run.GetReplyDigest()) > 0
}

// CompareShard returns the shard of a compare's key or range. A group refuses a range whose shard does not exist.
func CompareShard(c *flotillav1.Compare, sharding shardmap.Sharding) shardmap.ShardID {
	if r := c.GetRange(); r != nil {
		return shardmap.ShardID(r.Shard % uint64(sharding.Shards))
	}
	return sharding.Shard(c.GetKey())
}

// MayShare reports whether an operation can be part of a shared transaction: it is a write that returns no value, and either
// need not succeed or does so whatever other writes precede it.
func MayShare(op *flotillav1.Op) bool {
	switch op.GetOp().(type) {
	case *flotillav1.Op_Put, *flotillav1.Op_Delete, *flotillav1.Op_Incr, *flotillav1.Op_Append, *flotillav1.Op_Expire:
		// If a condition on a version or a value fails, the result has the stored value.
		put, del := op.GetPut(), op.GetDelete()
		returnsValue := put.GetPrevious() || put.GetCondition() > flotillav1.Put_IF_PRESENT || del.GetPrevious() || del.GetVersion() != 0
		return !returnsValue && (!op.GetMustSucceed() || !MayFail(op))
	}
	return false
}
