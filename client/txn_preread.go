package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// prereadTxn is a transaction that the client evaluates itself, because the nodes cannot. It reads the keys, chooses Then
// or Else, and commits on condition that the keys have not changed. It is used if Redis commands come with conditions other
// than versions, and if the client must predict whether an operation would fail.
type prereadTxn struct {
	*Txn
	// predictsFailures is true for AllOrNothing below feature level 9, where groups cannot undo a transaction.
	predictsFailures bool
}

var (
	errAllOrNothingCommands = fmt.Errorf("%w: below feature level 9, a transaction with AllOrNothing takes no CommandOp", ErrInvalid)
	errContended            = fmt.Errorf("%w: other clients have changed the keys each time", ErrBusy)
	errUnpredictable        = fmt.Errorf("%w: with AllOrNothing it cannot follow a write of its key with ExpireAt", ErrInvalid)
)

// conflictPauses bounds the random pause before a transaction is retried after a conflict.
var conflictPauses = backoff.Backoff{First: time.Millisecond, Max: 50 * time.Millisecond}

func (t *Txn) hasCommands() bool {
	return slices.ContainsFunc(slices.Concat(t.thenOps, t.elseOps), func(op Op) bool { return op.wire.GetRun() != nil })
}

// needsValuesFirst reports whether a transaction has Exists or ValueIs together with Redis commands. Nodes can compare
// only versions in a request that has Redis commands.
func (t *Txn) needsValuesFirst() bool {
	needsMoreThanVersion := func(c *flotillav1.Compare) bool {
		return c.GetTarget() != flotillav1.Compare_VERSION && c.GetTarget() != flotillav1.Compare_ABSENT
	}
	return slices.ContainsFunc(t.compares, needsMoreThanVersion) && t.hasCommands()
}

func (t *prereadTxn) commit(ctx context.Context) (TxnResult, error) {
	if t.predictsFailures && t.hasCommands() {
		return TxnResult{}, errAllOrNothingCommands
	}
	// Validate both branches, although only one will be sent.
	if _, err := (&Txn{thenOps: t.thenOps, elseOps: t.elseOps}).request(); err != nil {
		return TxnResult{}, err
	}
	// This timeout limits only the retries. Each request has its own default deadline, which depends on its size.
	retryCtx, cancel := t.client.withDefaultTimeout(ctx)
	defer cancel()
	for tries := 0; ; tries++ {
		p, err := t.readAndPlan(ctx)
		switch {
		case err != nil:
			return TxnResult{}, err
		case p.failure != nil:
			return TxnResult{}, p.failure
		case len(p.ops) == 0 && len(t.compares) > 0:
			return TxnResult{Succeeded: p.conditionsHold, Results: []OpResult{}, Shards: t.shards()}, nil
		}
		result, err := (&Txn{client: t.client, compares: p.versionChecks, thenOps: p.ops,
			skipsVersions: t.skipsVersions, independently: t.independently}).commit(ctx)
		if err != nil {
			return TxnResult{}, err
		}
		if result.Succeeded {
			return TxnResult{Succeeded: p.conditionsHold, Results: result.Results, Shards: t.shards()}, nil
		}
		if err := tick.Sleep(retryCtx, rand.N(conflictPauses.Delay(tries))); err != nil {
			return TxnResult{}, errors.Join(errContended, err)
		}
	}
}

// txnPlan is what a transaction does if its keys are still as they were read.
type txnPlan struct {
	conditionsHold bool
	ops            []Op
	// failure is set if one of the operations would fail.
	failure       *OpError
	versionChecks []*flotillav1.Compare
}

// readAndPlan reads the keys and evaluates the transaction. Its first read may be no snapshot if the keys are in several
// groups. That is safe if a commit follows, because the commit checks their versions. If the result rests on the read
// alone, readAndPlan reads again, from a snapshot.
func (t *prereadTxn) readAndPlan(ctx context.Context) (txnPlan, error) {
	gets := t.decidingGets()
	if len(gets) == 0 {
		return t.plan(nil, nil), nil
	}
	request := readRequest(nil, wireOps(gets)...)
	request.SkipSnapshot = len(t.thenOps)+len(t.elseOps) > 0
	response, err := t.client.doGets(ctx, request)
	if err != nil {
		return txnPlan{}, err
	}
	p := t.plan(predictedKeys(gets, response.GetResults()))
	isSnapshot := !request.SkipSnapshot || response.GetGroup() != 0
	// Without operations, one false condition is the whole result, whatever the other keys hold.
	if isSnapshot || (p.failure == nil && (len(p.ops) > 0 || !p.conditionsHold)) {
		return p, nil
	}
	keys, versionChecks, err := t.readKeys(ctx)
	if err != nil {
		return txnPlan{}, err
	}
	return t.plan(keys, versionChecks), nil
}

func (t *prereadTxn) plan(keys map[string]*predictedKey, versionChecks []*flotillav1.Compare) txnPlan {
	p := txnPlan{conditionsHold: firstUnmet(t.compares, keys) == nil, ops: t.thenOps, versionChecks: versionChecks}
	if !p.conditionsHold {
		p.ops = t.elseOps
	}
	for i, op := range p.ops {
		if err := t.predict(op, keys[op.key]); err != nil {
			p.failure = &OpError{Index: i, Key: op.key, Err: err}
			break
		}
	}
	return p
}

// readCompared is readKeys for a transaction that has only these conditions.
func (c *Client) readCompared(ctx context.Context, compares []*flotillav1.Compare) (map[string]*predictedKey, []*flotillav1.Compare, error) {
	return (&prereadTxn{Txn: &Txn{client: c, compares: compares}}).readKeys(ctx)
}

// readKeys reads a snapshot of the keys that determine the transaction's result. The conditions in versionChecks are
// true as long as none of these keys is modified.
func (t *prereadTxn) readKeys(ctx context.Context) (keys map[string]*predictedKey, versionChecks []*flotillav1.Compare, err error) {
	gets := t.decidingGets()
	if len(gets) == 0 {
		return nil, nil, nil
	}
	results, err := t.client.readAll(ctx, wireOps(gets))
	if err != nil {
		return nil, nil, err
	}
	keys, versionChecks = predictedKeys(gets, results)
	return keys, versionChecks, nil
}

// decidingGets returns a get for each key that determines the transaction's result.
func (t *prereadTxn) decidingGets() (gets []Op) {
	getByKey := make(map[string]*flotillav1.Get)
	addGet := func(key string, needsValue bool) {
		if getByKey[key] == nil {
			gets = append(gets, GetOp(key))
			getByKey[key] = gets[len(gets)-1].wire.GetGet()
			getByKey[key].NoValue = true
		}
		getByKey[key].NoValue = getByKey[key].NoValue && !needsValue
	}
	for _, c := range t.compares {
		addGet(string(c.GetKey()), c.GetTarget() == flotillav1.Compare_VALUE)
	}
	for _, op := range slices.Concat(t.thenOps, t.elseOps) {
		if t.predictsFailures && wire.MayFail(op.wire) {
			addGet(op.key, op.wire.GetIncr() != nil || op.wire.GetPut().GetCondition() == flotillav1.Put_IF_VALUE)
		}
	}
	return gets
}

// predictedKeys converts the results of gets to those of readKeys.
func predictedKeys(gets []Op, results []*flotillav1.Result) (keys map[string]*predictedKey, versionChecks []*flotillav1.Compare) {
	keys = make(map[string]*predictedKey, len(gets))
	for i, r := range results {
		keys[gets[i].key] = &predictedKey{
			item:      itemOf(gets[i].key, r),
			exists:    r.GetVersion() != 0,
			nonString: r.GetType() != 0 && r.GetType() != largestring.Type,
			size:      max(len(r.GetValue()), int(r.GetNumber())),
		}
		versionChecks = append(versionChecks, VersionIs(gets[i].key, r.GetVersion()).wire)
	}
	return keys, versionChecks
}

// readAll reads a consistent snapshot of keys.
func (c *Client) readAll(ctx context.Context, gets []*flotillav1.Op) ([]*flotillav1.Result, error) {
	response, err := c.doGets(ctx, readRequest(nil, gets...))
	return response.GetResults(), err
}

// doGets is like do, but checks that the response has a result for each operation.
func (c *Client) doGets(ctx context.Context, request *flotillav1.Request) (*flotillav1.Response, error) {
	if c.snapshot != nil {
		return getInSnapshot(ctx, c, request)
	}
	response, err := c.do(ctx, request)
	if err == nil && len(response.GetResults()) != len(request.Ops) {
		return nil, fmt.Errorf("%w: got %d results for %d operations", ErrInternal, len(response.GetResults()), len(request.Ops))
	}
	return response, err
}

// firstUnmet returns the key of the first condition that is false, nil if all are true.
func firstUnmet(compares []*flotillav1.Compare, keys map[string]*predictedKey) *predictedKey {
	for _, c := range compares {
		if k := keys[string(c.GetKey())]; !k.meets(c) {
			return k
		}
	}
	return nil
}

// predictedKey is the state that a key will have when the transaction's next operation runs.
type predictedKey struct {
	// item has a value only if an operation needs it. After a write it has no version.
	item      Item
	exists    bool
	nonString bool
	size      int
	// mayHaveExpired is true if the key was written with an expiry time, which may already have passed.
	mayHaveExpired bool
}

func (k *predictedKey) hasValue(value []byte) bool {
	return k.exists && !k.nonString && string(k.item.Value) == string(value)
}

func (k *predictedKey) hasVersion(version uint64) bool {
	return k.exists == (version != 0) && k.item.Version == version
}

func (k *predictedKey) meets(c *flotillav1.Compare) bool {
	switch c.GetTarget() {
	case flotillav1.Compare_EXISTS:
		return k.exists
	case flotillav1.Compare_ABSENT:
		return !k.exists
	case flotillav1.Compare_VERSION:
		return k.hasVersion(c.GetVersion())
	}
	return k.hasValue(c.GetValue())
}

func (k *predictedKey) allows(p *flotillav1.Put) bool {
	switch p.GetCondition() {
	case flotillav1.Put_IF_ABSENT:
		return !k.exists
	case flotillav1.Put_IF_PRESENT:
		return k.exists
	case flotillav1.Put_IF_VERSION:
		return k.hasVersion(p.GetVersion())
	case flotillav1.Put_IF_VALUE:
		return k.hasValue(p.GetExpected())
	}
	return true
}

func (k *predictedKey) write(value []byte, size int) {
	*k = predictedKey{item: Item{Key: k.item.Key, Value: value}, exists: true, size: size}
}

// predict returns the error with which an operation would fail, or else applies its effect to k. k is nil if no
// operation on the key can fail. The rules must match those of the state machine, which a test verifies.
func (t *prereadTxn) predict(op Op, k *predictedKey) error {
	put, del := op.wire.GetPut(), op.wire.GetDelete()
	wantsPrevious := put.GetPrevious() || del.GetPrevious()
	isPutOrDelete := put != nil || del != nil
	switch {
	case k == nil || !t.predictsFailures:
		return nil
	case k.mayHaveExpired && wire.MayFail(op.wire):
		return errUnpredictable
	case !k.allows(put), k.exists && del.GetVersion() != 0 && !k.hasVersion(del.GetVersion()):
		return &ConditionError{Found: k.item, Present: k.exists}
	case k.nonString && (wantsPrevious || !isPutOrDelete):
		return ErrWrongType
	case wantsPrevious && k.size > limits.EntryResultBytesMax:
		return ErrTooLarge
	}
	switch o := op.wire.GetOp().(type) {
	case *flotillav1.Op_Put:
		keepsExpiry := k.mayHaveExpired && put.GetKeepTtl()
		mayHaveExpired := put.GetExpireAtMs() != 0 || keepsExpiry
		k.write(put.GetValue(), len(put.GetValue()))
		k.mayHaveExpired = mayHaveExpired
	case *flotillav1.Op_Delete:
		*k = predictedKey{item: Item{Key: op.key}}
	case *flotillav1.Op_Append:
		bytesMax := limits.ValueBytesMax
		if keyname.CanHavePages(keyname.InDatabase(t.client.database, []byte(op.key))) {
			bytesMax = limits.StringBytesMax
		}
		if k.size+len(o.Append.GetValue()) > bytesMax {
			return ErrTooLarge
		}
		k.write(slices.Concat(k.item.Value, o.Append.GetValue()), k.size+len(o.Append.GetValue()))
	case *flotillav1.Op_Incr:
		return k.add(o.Incr.GetBy())
	}
	return nil
}

// add predicts the result of an IncrOp. It parses only 21 bytes of the value, because no int64 has more than 20.
func (k *predictedKey) add(amount int64) error {
	n, _ := strconv.ParseInt(string(k.item.Value[:min(len(k.item.Value), 21)]), 10, 64)
	switch {
	case k.exists && strconv.FormatInt(n, 10) != string(k.item.Value):
		return ErrNotAnInteger
	case amount > 0 && n > math.MaxInt64-amount, amount < 0 && n < math.MinInt64-amount:
		return ErrOverflow
	}
	sum := strconv.AppendInt(nil, n+amount, 10)
	k.write(sum, len(sum))
	return nil
}
