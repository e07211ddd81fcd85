package resp

import (
	"strconv"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// asRun turns key-value operations back into a Redis command with the same effect and reply, and returns it as a Run: an
// operation that a Raft leader executes. Common commands such as GET normally travel as the cheaper key-value operations,
// but those cannot share a request with Runs. The shape s says which reply the client expects. Keeping the original
// arguments instead would cost every GET and SET some time.
//
// Like the operations, the Run names no user. The reader has checked the rights for the original command, which may have
// another name.
func asRun(s shape, ops []*flotillav1.Op) *flotillav1.Op {
	name := commandName(s, ops)
	if s == shapePersist {
		ops = ops[:1]
	}
	args := append(make([][]byte, 0, 8), []byte(name))
	keyPositions := make([]int, 0, 2)
	db := 0
	for _, op := range ops {
		key, _ := wire.OpKey(op)
		db, key = keyname.Split(key)
		keyPositions = append(keyPositions, len(args))
		args = appendOperands(append(args, key), op)
	}
	if name == "set" {
		args = appendSetOptions(args, ops[0].GetPut())
	}
	entry := catalog.FindAtLeader(args)
	run := newRun(db, args, keyPositions, entry.Reads())
	run.GetRun().Quick = entry.IsQuick() || name == "set"
	return run
}

// commandsByShape has the shapes that only one command needs.
var commandsByShape = map[shape]string{
	shapeValue: "get", shapeElement: "mget", shapeApplied: "setnx", shapeAllNew: "msetnx", shapePersist: "persist",
	shapeTTL: "ttl", shapePTTL: "pttl", shapeExpireAt: "expiretime", shapePExpireAt: "pexpiretime",
}

func commandName(s shape, ops []*flotillav1.Op) string {
	switch op := ops[0]; {
	case commandsByShape[s] != "":
		return commandsByShape[s]
	case op.GetGet() != nil:
		return "exists"
	case op.GetDelete().GetPrevious():
		return "getdel"
	case op.GetDelete() != nil:
		return "unlink"
	case op.GetAppend() != nil:
		return "append"
	case op.GetIncr() != nil:
		return "incrby"
	case op.GetExpire().GetTtlMs() != 0:
		return "pexpire"
	case op.GetExpire() != nil:
		return "pexpireat"
	case len(ops) > 1:
		return "mset"
	}
	return "set"
}

// appendOperands appends the arguments that follow the key of an operation.
func appendOperands(args [][]byte, op *flotillav1.Op) [][]byte {
	switch op := op.Op.(type) {
	case *flotillav1.Op_Put:
		return append(args, op.Put.Value)
	case *flotillav1.Op_Append:
		return append(args, op.Append.Value)
	case *flotillav1.Op_Incr:
		return append(args, strconv.AppendInt(nil, op.Incr.By, 10))
	case *flotillav1.Op_Expire:
		e := op.Expire
		args = append(args, strconv.AppendInt(nil, max(e.TtlMs, e.ExpireAtMs), 10))
		args = appendWordIf(args, "nx", e.IfNone)
		args = appendWordIf(args, "xx", e.IfAny)
		args = appendWordIf(args, "gt", e.IfLater)
		return appendWordIf(args, "lt", e.IfSooner)
	}
	return args
}

func appendSetOptions(args [][]byte, put *flotillav1.Put) [][]byte {
	args = appendWordIf(args, "nx", put.Condition == flotillav1.Put_IF_ABSENT)
	args = appendWordIf(args, "xx", put.Condition == flotillav1.Put_IF_PRESENT)
	args = appendWordIf(args, "get", put.Previous)
	switch {
	case put.TtlMs != 0:
		return append(args, []byte("px"), strconv.AppendInt(nil, put.TtlMs, 10))
	case put.ExpireAtMs != 0:
		return append(args, []byte("pxat"), strconv.AppendInt(nil, put.ExpireAtMs, 10))
	}
	return appendWordIf(args, "keepttl", put.KeepTtl)
}

func appendWordIf(args [][]byte, word string, isWanted bool) [][]byte {
	if isWanted {
		return append(args, []byte(word))
	}
	return args
}

// missesInReply returns how many of its keys a read from asRun has not found.
func missesInReply(s shape, keys int64, encoded []byte) (misses int64) {
	r, err := reply.Decode(encoded)
	switch {
	case err != nil:
		return 0
	case s == shapeCount:
		return keys - r.N
	case r.IsNull(), r.Kind == reply.KindInt && r.N == -2:
		return 1
	}
	for _, value := range r.List {
		if value == nil {
			misses++
		}
	}
	return misses
}
