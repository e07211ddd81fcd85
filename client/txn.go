package client

import (
	"context"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Op is an operation of a transaction or a batch. Make it with GetOp, PutOp, DeleteOp,
// AppendOp, IncrOp or CommandOp.
type Op struct {
	// key is the operation's key, or the first key of a command.
	key  string
	wire *flotillav1.Op
	// err is set if the operation is invalid and cannot be sent.
	err error
	// mistakes are those of the operation's options, or nil. The client that runs it logs them. The pointer keeps Op
	// comparable.
	mistakes *mistakes
}

// withMistakes returns the operation with the mistakes of its options. It allocates only if there are any.
func (o Op) withMistakes(ms mistakes) Op {
	if len(ms) > 0 {
		o.mistakes = new(ms)
	}
	return o
}

// GetOp reads a key.
func GetOp(key string) Op { return Op{key: key, wire: getOp([]byte(key))} }

// PutOp writes a key. It fails if a condition in its options is not met.
func PutOp(key string, value []byte, options ...PutOption) Op {
	p := &flotillav1.Put{Key: []byte(key), Value: value}
	ms := applyPut(p, options)
	return Op{key: key, wire: &flotillav1.Op{Op: &flotillav1.Op_Put{Put: p}}}.withMistakes(ms)
}

// DeleteOp deletes a key.
func DeleteOp(key string, options ...DeleteOption) Op {
	d := &flotillav1.Delete{Key: []byte(key)}
	ms := applyDelete(d, options)
	return Op{key: key, wire: &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: d}}}.withMistakes(ms)
}

// AppendOp adds value to the end of the key's value.
func AppendOp(key string, value []byte) Op { return Op{key: key, wire: appendOp(key, value)} }

// IncrOp adds the given amount to the decimal 64-bit integer in a key. It fails if the key holds something else.
func IncrOp(key string, by int64) Op { return Op{key: key, wire: incrOp(key, by)} }

// OpResult is the result of an operation.
type OpResult struct {
	// Item describes the key after the operation. Its Value is set by GetOp. After a PutOp or
	// DeleteOp that asked for the previous value, Value holds that previous value.
	Item Item
	// Existed says whether the key existed before the operation.
	Existed bool
	// Number is the new integer after IncrOp, or the new length after AppendOp.
	Number int64
	// Reply is the reply to a CommandOp. In that case, Key is the only field of Item that is set.
	Reply Reply
	// Err is nil, ErrNotFound (GetOp), a *ConditionError, ErrNotAnInteger, ErrOverflow, ErrTooLarge,
	// ErrWrongType or a *CommandError (CommandOp). In a Batch it can also be the error of the request
	// that held the operation.
	Err error
}

// Compare is a condition of a transaction. Make it with Exists, Absent, VersionIs or ValueIs.
type Compare struct {
	wire *flotillav1.Compare
	// isFence is true if the condition says that something is still held; see Compare.Fence.
	isFence bool
}

// Fence returns the condition as one that says whether the caller still holds something, as Lock.Held does. If it is
// false in Tx.Require, the error of Update also matches ErrNotHeld.
func (c Compare) Fence() Compare { return Compare{wire: c.wire, isFence: true} }

// orEmpty returns the condition for a request. The zero Compare has an empty key, for which the request is refused.
func (c Compare) orEmpty() *flotillav1.Compare {
	if c.wire == nil {
		return new(flotillav1.Compare)
	}
	return c.wire
}

// Exists is true if the key exists.
func Exists(key string) Compare {
	return Compare{wire: &flotillav1.Compare{Target: flotillav1.Compare_EXISTS, Key: []byte(key)}}
}

// Absent is true if the key does not exist.
func Absent(key string) Compare {
	return Compare{wire: &flotillav1.Compare{Target: flotillav1.Compare_ABSENT, Key: []byte(key)}}
}

// VersionIs is true if the key has the given version. 0 means that it does not exist.
func VersionIs(key string, version uint64) Compare {
	return Compare{wire: &flotillav1.Compare{Target: flotillav1.Compare_VERSION, Key: []byte(key), Version: version}}
}

// ValueIs is true if the key has the given value.
func ValueIs(key string, value []byte) Compare {
	return Compare{wire: &flotillav1.Compare{Target: flotillav1.Compare_VALUE, Key: []byte(key), Value: value}}
}

// Txn is a transaction. If all conditions given to If are true, the operations given to Then run in
// order, otherwise those given to Else. They run in one step, so no client sees only some of them. Make
// it with Client.Txn. It must not be used concurrently.
//
// If an operation fails, such as an IncrOp on a key that holds "20.50", nothing changes, and Commit returns an
// [*OpError]. A GetOp or DeleteOp of a missing key is no failure. [Txn.Independently] lets the other operations take
// effect. That is also what they do below feature level 9, unless you call [Txn.AllOrNothing].
//
// Any keys can be used together. If one replica group serves them all, a transaction costs one log
// write, as a Put does. Otherwise it takes three steps, each with a log write: lock the keys (prepare),
// decide, and apply the changes (resolve). Requests for locked keys wait meanwhile. To avoid this, give
// keys that are often used together a common tag in braces, such as "cart{7}" and "order{7}". They are
// then in the same shard.
//
// If several goroutines write the same key, their transactions may share these steps. Each must have no conditions, and
// only puts, deletes, increments and appends that return no value.
//
// A read-only transaction returns a consistent snapshot. Without conditions it normally needs no log write.
//
// If one of the operations is a CommandOp, all must be. Such a transaction has no Else. If it has one of the
// conditions Exists, ValueIs or Lock.Held, it takes one more request, which reads the keys of the conditions first. To
// get the version for VersionIs, use Client.MultiGet: a result has the version even if its key holds no string. For other
// decisions, use Client.Eval.
//
// To compute the writes from what you read, use [Client.Update].
type Txn struct {
	client        *Client
	compares      []*flotillav1.Compare
	thenOps       []Op
	elseOps       []Op
	skipsVersions bool
	// skipsAllVersions extends skipsVersions from puts to all operations.
	skipsAllVersions bool
	// allOrNothing and independently are true if the method of that name was called.
	allOrNothing, independently bool
}

// Txn returns an empty transaction. Nothing happens before Txn.Commit.
func (c *Client) Txn() *Txn { return &Txn{client: c} }

// If adds conditions.
func (t *Txn) If(compares ...Compare) *Txn {
	for _, cmp := range compares {
		t.compares = append(t.compares, cmp.orEmpty())
	}
	return t
}

// Then adds operations to run if all conditions are true.
func (t *Txn) Then(ops ...Op) *Txn {
	t.thenOps = append(t.thenOps, ops...)
	return t
}

// Else adds operations to run if a condition is false.
func (t *Txn) Else(ops ...Op) *Txn {
	t.elseOps = append(t.elseOps, ops...)
	return t
}

// SkipVersions says that the caller does not need Version and Existed in the results of PutOp. They may then be zero.
// This speeds up a transaction on several shards if all its writes are PutOps that have neither a condition nor the
// option Previous, and its GetOps come before them. Commit then returns when the transaction is decided, and does not
// wait for the last step. Later reads still see its changes.
func (t *Txn) SkipVersions() *Txn {
	t.skipsVersions = true
	return t
}

// AllOrNothing says that the operations take effect only if none of them fails. From feature level 9 on, that is the
// default.
//
// Below that level, Commit reads the keys first, and begins again if they change. So the user must be allowed to read
// them, the transaction cannot have a CommandOp, and it can fail with ErrBusy if many clients write the keys at once.
func (t *Txn) AllOrNothing() *Txn {
	t.allOrNothing = true
	return t
}

// Independently lets the operations take effect even if some of them fail, as in Redis's MULTI. Commit then returns no
// error for them, so check [TxnResult.Err] or each result.
func (t *Txn) Independently() *Txn {
	t.independently = true
	return t
}

// TxnResult is the result of a transaction.
type TxnResult struct {
	// Succeeded says whether all conditions were true. With Txn.Independently, operations may have failed
	// nevertheless; see Err.
	Succeeded bool
	// Results are those of the operations of Then, or of Else if Succeeded is false.
	Results []OpResult
	// Shards is the number of shards that the transaction's keys are in. If it is often more
	// than 1, consider common tags; see Txn.
	Shards int
}

// Commit runs the transaction. An error means that it did not run, unless the error matches
// ErrUnknownOutcome. A false condition is not an error.
func (t *Txn) Commit(ctx context.Context) (TxnResult, error) {
	log := &t.client.mistakeLog
	log.warnOfOps("Txn.Commit", t.thenOps)
	log.warnOfOps("Txn.Commit", t.elseOps)
	result, err := t.checkAndCommit(ctx)
	if err != nil {
		return TxnResult{}, fmt.Errorf("txn: %w", err)
	}
	return result, nil
}

var (
	errElseWithoutIf = fmt.Errorf("%w: the operations of Else would never run, because there is no If", ErrInvalid)
	errBothModes     = fmt.Errorf("%w: AllOrNothing and Independently exclude each other", ErrInvalid)
)

func (t *Txn) checkAndCommit(ctx context.Context) (TxnResult, error) {
	switch {
	case len(t.elseOps) > 0 && len(t.compares) == 0:
		return TxnResult{}, errElseWithoutIf
	case t.allOrNothing && t.independently:
		return TxnResult{}, errBothModes
	}
	if err := opsError(slices.Concat(t.thenOps, t.elseOps)); err != nil {
		return TxnResult{}, err
	}
	m, err := t.client.WaitMap(ctx)
	if err != nil {
		return TxnResult{}, err
	}
	if predictsFailures := t.allOrNothing && m.Level < protocol.Level9; predictsFailures || t.needsValuesFirst() {
		return (&prereadTxn{Txn: t, predictsFailures: predictsFailures}).commit(ctx)
	}
	return t.commit(ctx)
}

// commit sends the transaction as it is.
func (t *Txn) commit(ctx context.Context) (TxnResult, error) {
	request, err := t.request()
	if err != nil {
		return TxnResult{}, err
	}
	m, err := t.client.WaitMap(ctx)
	if err != nil {
		return TxnResult{}, err
	}
	isUndoable := !t.independently && m.Level >= protocol.Level9
	if isUndoable {
		request.Ops, request.Otherwise = wire.RequireSuccess(request.Ops), wire.RequireSuccess(request.Otherwise)
	}
	response, err := t.client.await(ctx, &pendingCall{call: routing.Call{Request: request, Blind: t.skipsVersions}})
	if err != nil {
		return TxnResult{}, err
	}
	response = wire.WithCommandFailure(request, response)
	ops, sentOps := t.thenOps, request.Ops
	if !response.GetCompared() {
		ops, sentOps = t.elseOps, request.Otherwise
	}
	if response.GetUndone() {
		return TxnResult{}, firstFailure(ops, response.GetFailures())
	}
	results, err := opResults(ops, response.GetResults())
	if err != nil {
		return TxnResult{}, err
	}
	result := TxnResult{Succeeded: response.GetCompared(), Results: results, Shards: t.shards()}
	// Reads and single operations are not undone, because they have changed nothing if they fail.
	if err := result.Err(); err != nil && isUndoable && !wire.MayApplyInPart(sentOps) {
		return TxnResult{}, err
	}
	return result, nil
}

func (t *Txn) request() (*flotillav1.Request, error) {
	if err := opsError(slices.Concat(t.thenOps, t.elseOps)); err != nil {
		return nil, err
	}
	q := &flotillav1.Request{
		Compares:     t.compares,
		Ops:          wireOps(t.thenOps),
		Otherwise:    wireOps(t.elseOps),
		SkipVersions: t.skipsAllVersions,
	}
	return q, adaptCommandRequest(q)
}

// opsError says which operation cannot be sent, and why.
func opsError(ops []Op) error {
	for i, op := range ops {
		if op.err != nil {
			return fmt.Errorf("operation %d: %w", i, op.err)
		}
	}
	return nil
}

// shards counts the shards of the transaction's keys. Call it after a success, when there is a map.
func (t *Txn) shards() int {
	sharding := t.client.Map().Sharding()
	seen := make(map[shardmap.ShardID]struct{})
	for _, cmp := range t.compares {
		seen[sharding.Shard(keyname.InDatabase(t.client.database, cmp.GetKey()))] = struct{}{}
	}
	for _, ops := range [2][]Op{t.thenOps, t.elseOps} {
		for _, op := range ops {
			for _, key := range op.keys(t.client.database) {
				seen[sharding.Shard(key)] = struct{}{}
			}
		}
	}
	return len(seen)
}

func wireOps(ops []Op) []*flotillav1.Op {
	encoded := make([]*flotillav1.Op, len(ops))
	for i, op := range ops {
		encoded[i] = op.wire
	}
	return encoded
}

func opResults(ops []Op, wireResults []*flotillav1.Result) ([]OpResult, error) {
	if len(wireResults) != len(ops) {
		return nil, fmt.Errorf("%w: got %d results for %d operations", ErrInternal, len(wireResults), len(ops))
	}
	results := make([]OpResult, len(ops))
	for i, r := range wireResults {
		results[i] = opResult(ops[i], r)
	}
	return results, nil
}

func opResult(op Op, r *flotillav1.Result) OpResult {
	result := OpResult{Item: itemOf(op.key, r), Existed: r.GetExisted(), Number: r.GetNumber()}
	switch o := op.wire.GetOp().(type) {
	case *flotillav1.Op_Run:
		result = OpResult{Item: Item{Key: op.key}}
		result.Reply, result.Err = replyOf(r)
	case *flotillav1.Op_Get:
		result.Err = statusError(op.key, r)
		if result.Err == nil {
			result.Item.Value = nonNil(r.GetValue())
		}
	case *flotillav1.Op_Delete:
		if r.GetStatus() != flotillav1.Result_ABSENT {
			result.Err = statusError(op.key, r)
		}
		result.Item.Value = previousValue(o.Delete.GetPrevious(), r)
	case *flotillav1.Op_Put:
		result.Err = statusError(op.key, r)
		result.Item.Value = previousValue(o.Put.GetPrevious(), r)
	default:
		result.Err = statusError(op.key, r)
	}
	return result
}
