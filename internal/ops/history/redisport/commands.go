package redisport

import (
	"fmt"
	"math/rand/v2"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
)

// field is the only field of each hash.
const field = "f"

// command is a Redis command that carries out an operation.
type command struct {
	args []string
	// decode stores a reply in the operation, and reports whether the command can have such a reply.
	decode decoder
}

type decoder func(*history.Op, reply.Reply) bool

func newCommand(decode decoder, args ...string) command { return command{args, decode} }

func (c command) encode() [][]byte {
	encoded := make([][]byte, len(c.args))
	for i, arg := range c.args {
		encoded[i] = []byte(arg)
	}
	return encoded
}

// fillIn stores a reply that is not an error in the operation.
func (c command) fillIn(op *history.Op, r reply.Reply) {
	if !c.decode(op, r) {
		op.Misfit = "unexpected " + describe(r)
	}
}

// commandFor picks one of the commands that carry out an operation.
func commandFor(op history.Op) command {
	if op.InHash {
		return hashCommandFor(op)
	}
	key, value := op.Key, strconv.FormatInt(op.Value, 10)
	switch op.Kind {
	case history.Get:
		return oftenFirst(newCommand(decodeValue, "GET", key), newCommand(decodeOneValue, "MGET", key))
	case history.Length:
		return newCommand(decodeNumber, "STRLEN", key)
	case history.Exists:
		return newCommand(decodeFlag, "EXISTS", key)
	case history.Put:
		return newCommand(decodeOK, "SET", key, value)
	case history.Delete:
		return newCommand(decodeFlag, "DEL", key)
	case history.Incr:
		return newCommand(decodeNumber, "INCRBY", key, value)
	}
	if op.HasOld {
		return newCommand(decodeOKOrNull, "SET", key, value, "IFEQ", strconv.FormatInt(op.Old, 10))
	}
	return newCommand(decodeOKOrNull, "SET", key, value, "NX")
}

func hashCommandFor(op history.Op) command {
	key, value := op.Key, strconv.FormatInt(op.Value, 10)
	switch op.Kind {
	case history.Get:
		return oftenFirst(newCommand(decodeValue, "HGET", key, field), newCommand(decodeOneValue, "HMGET", key, field))
	case history.Length:
		return newCommand(decodeNumber, "HSTRLEN", key, field)
	case history.Exists:
		return oftenFirst(newCommand(decodeFlag, "HEXISTS", key, field), newCommand(decodeFlag, "HLEN", key))
	case history.Put:
		return newCommand(decodeFlag, "HSET", key, field, value)
	case history.Delete:
		return newCommand(decodeFlag, "HDEL", key, field)
	case history.Incr:
		return newCommand(decodeNumber, "HINCRBY", key, field, value)
	}
	return newCommand(decodeFlag, "HSETNX", key, field, value)
}

// oftenFirst returns the usual command three times in four.
func oftenFirst(usual, rare command) command {
	if rand.IntN(4) == 0 {
		return rare
	}
	return usual
}

func decodeValue(op *history.Op, r reply.Reply) bool {
	if r.Kind == reply.KindNull {
		return true
	}
	var err error
	op.Present = true
	op.Result, err = strconv.ParseInt(string(r.Data), 10, 64)
	return r.Kind == reply.KindBulk && err == nil
}

func decodeOneValue(op *history.Op, r reply.Reply) bool {
	return len(r.Elems) == 1 && decodeValue(op, r.Elems[0])
}

func decodeNumber(op *history.Op, r reply.Reply) bool {
	op.Result = r.N
	return r.Kind == reply.KindInt
}

func decodeFlag(op *history.Op, r reply.Reply) bool {
	op.Present = r.N == 1
	return r.Kind == reply.KindInt && (r.N == 0 || r.N == 1)
}

func decodeOK(_ *history.Op, r reply.Reply) bool { return r.Kind == reply.KindStatus && r.Text == "OK" }

func decodeOKOrNull(op *history.Op, r reply.Reply) bool {
	op.Present = decodeOK(op, r)
	return op.Present || r.Kind == reply.KindNull
}

// describe formats a reply briefly.
func describe(r reply.Reply) string {
	switch r.Kind {
	case reply.KindStatus:
		return fmt.Sprintf("status %.40q", r.Text)
	case reply.KindInt:
		return fmt.Sprint("integer ", r.N)
	case reply.KindBulk:
		return fmt.Sprintf("string %.40q", r.Data)
	case reply.KindNull:
		return "null"
	}
	return fmt.Sprintf("array of %d", len(r.Elems))
}
