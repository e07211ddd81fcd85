package sim

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// kind is the kind of an operation.
type kind uint8

const (
	opGet kind = iota
	opPut
	opDelete
	opCAS
	opIncr
	opAppend
	// opStale is a stale read. See checkStale.
	opStale
	// opTTL writes a key that expires. See checkExpiry.
	opTTL
	// opTxn runs several other operations atomically. See txn.go.
	opTxn
)

// outcome says how an operation ended.
type outcome uint8

const (
	// outcomeOpen means that the operation is in progress.
	outcomeOpen outcome = iota
	// outcomeOK means that the client received the result.
	outcomeOK
	// outcomeUnknown means that the operation may still take effect at any time.
	outcomeUnknown
	// outcomeApplied means that the operation took effect, but its result is
	// unknown.
	outcomeApplied
	// outcomeFailed means that the operation did not and will not take effect.
	outcomeFailed
)

// op is one operation of a client.
type op struct {
	id     int
	client int
	// process is the number of the client process that started the operation.
	process int
	kind    kind
	key     string
	// value is the new value of a put or CAS, or the token of an append.
	value string
	// old is the value that a CAS expects, if hasOld is true.
	old    string
	hasOld bool
	// delta is the amount of an increment. In an append that logs a transfer, it is
	// the change to the account.
	delta         int64
	consistency   flotillav1.Consistency
	allowFollower bool
	// inLane is true if the operation must take effect after the client's earlier operations that have this flag.
	inLane bool
	// inTxn is true if the operation is part of a transaction.
	inTxn bool
	// backup is true if the operation represents the contents of a backup.
	backup bool
	// longDeadline makes the client wait until the operation completes.
	longDeadline bool
	// mayFail is true if the operation may fail without any fault: its deadline is very short, or it waits for no lock.
	mayFail bool
	// txn is set if kind is opTxn.
	*txn

	begin, end time.Duration
	outcome    outcome

	// The remaining fields hold the response.
	//
	// present is true if a get or delete found the key, or if a CAS changed the
	// value.
	present bool
	// modelValue is the result of a get as the model stores it. Lists are hashed.
	modelValue string
	// result is the value that a get read, or the new value after an increment.
	result  string
	version uint64
}

// outcomeQuery asks for the outcome of another operation. Its ID is the negated
// ID of that operation.
type outcomeQuery = op

func newOutcomeQuery(original *op) *outcomeQuery {
	return &op{id: -original.id, key: original.key, client: original.client}
}

// String describes the operation and its outcome.
func (o *op) String() string {
	if o.kind == opTxn {
		return o.describe()
	}
	description := [...]string{"get", "put " + o.value, "delete", "cas " + o.old + " " + o.value, fmt.Sprint("incr ", o.delta), "append " + o.value, "stale get", "put ttl"}[o.kind]
	s := fmt.Sprintf("%s %s", o.key, description)
	switch o.outcome {
	case outcomeOK:
		s += fmt.Sprintf(" -> %q version %d present %t", o.result, o.version, o.present)
	case outcomeUnknown:
		s += " -> unknown"
	case outcomeApplied:
		s += " -> applied, as asked later"
	case outcomeFailed:
		s += " -> failed"
	}
	return s
}

// request builds the request for the operation.
func (o *op) request() *flotillav1.Request {
	q := &flotillav1.Request{Consistency: o.consistency, Follower: o.allowFollower}
	switch o.kind {
	case opTxn:
		o.fill(q)
	case opStale:
		q.Consistency = flotillav1.Consistency_STALE
		q.StalenessMs = uint32(staleBound.Milliseconds())
		fallthrough
	default:
		q.Ops = []*flotillav1.Op{o.toProto()}
	}
	return q
}

// toProto converts a single-key operation to its protobuf form.
func (o *op) toProto() *flotillav1.Op {
	key, value := []byte(o.key), []byte(o.value)
	put := &flotillav1.Put{Key: key, Value: value}
	switch o.kind {
	case opTTL:
		put.TtlMs = o.ttl().Milliseconds()
	case opCAS:
		put.Condition = flotillav1.Put_IF_ABSENT
		if o.hasOld {
			put.Condition = flotillav1.Put_IF_VALUE
			put.Expected = []byte(o.old)
		}
	case opDelete:
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key}}}
	case opIncr:
		return &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: key, By: o.delta}}}
	case opAppend:
		return &flotillav1.Op{Op: &flotillav1.Op_Append{Append: &flotillav1.Append{Key: key, Value: value}}}
	case opGet, opStale:
		return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}}
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: put}}
}

// record records the result of an operation on one key.
func (o *op) record(r *flotillav1.Result) {
	o.version = r.GetVersion()
	switch o.kind {
	case opGet, opStale:
		o.present = r.GetStatus() == flotillav1.Result_DONE
		o.result = string(r.GetValue())
		o.modelValue = o.result
		if isList(o.key) || isCollection(o.key) {
			o.modelValue = hashList(o.result)
		}
	case opDelete:
		o.present = r.GetExisted()
	case opCAS:
		o.present = r.GetStatus() == flotillav1.Result_DONE
	case opIncr:
		o.result = strconv.FormatInt(r.GetNumber(), 10)
	}
}

// writes reports whether the operation may change its key.
func (o *op) writes() bool {
	if o.kind == opTxn {
		return slices.ContainsFunc(o.then, (*op).writes)
	}
	return o.kind != opGet && o.kind != opStale
}

// isList reports whether a key holds a string to which clients append tokens.
func isList(key string) bool { return key[0] == 'l' || key[0] == 'j' }

// isCollection reports whether a key holds tokens in a Redis list.
func isCollection(key string) bool { return key[0] == 'p' }

// createdVersion reports whether a completed operation gave its key a new version.
func (o *op) createdVersion() bool {
	switch o.kind {
	case opPut, opIncr, opAppend, opTTL:
		return true
	case opCAS:
		return o.present
	}
	return false
}

// withParts returns the operation itself and, for a transaction, the operations inside.
func (o *op) withParts() []*op {
	ops := []*op{o}
	if o.kind == opTxn {
		ops = append(append(ops, o.then...), o.otherwise...)
	}
	return ops
}

// finish records how an operation has ended.
func (o *op) finish(now time.Duration, result outcome) {
	for _, part := range o.withParts() {
		part.end = now
		part.outcome = result
		if result != outcomeOK && !part.writes() {
			// A read without a result says nothing, so it counts as failed.
			part.outcome = outcomeFailed
		}
	}
}
