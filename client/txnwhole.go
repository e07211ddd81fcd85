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
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// AllOrNothing makes the operations take effect only if none of them fails. Otherwise Commit changes nothing, and
// returns an *OpError. It is no failure if a GetOp or DeleteOp finds no key.
//
// Commit then reads the keys first, finds out whether the operations would succeed, and commits them on condition that
// these keys have not changed. If one has, it begins again, and fails with ErrBusy when its time is up. So the user
// must be allowed to read the keys, and keys that many clients write at once are slow.
//
// Such a transaction takes no CommandOp: use Client.Eval, with a script that checks before it writes. After
// ErrUnknownOutcome, Client.Outcome tells Applied for Then and Else alike, and Refused if nothing has changed.
func (t *Txn) AllOrNothing() *Txn {
	t.whole = true
	return t
}

// OpError says which operation of a transaction has failed. errors.Is and errors.As find the reason.
type OpError struct {
	Index int // among the operations of Then, or of Else if a condition was false
	Key   string
	Err   error // as in OpResult
}

// Error names the operation, its key and the reason.
func (e *OpError) Error() string {
	return fmt.Sprintf("operation %d on %q: %v", e.Index, clip(e.Key), e.Err)
}

// Unwrap returns the reason.
func (e *OpError) Unwrap() error { return e.Err }

// Err returns an *OpError for the first operation that has failed, nil if none has. The others have taken effect all
// the same. It is no failure if a GetOp finds no key.
func (r TxnResult) Err() error {
	for i, result := range r.Results {
		if result.Err != nil && !errors.Is(result.Err, ErrNotFound) {
			return &OpError{Index: i, Key: result.Item.Key, Err: result.Err}
		}
	}
	return nil
}

var (
	errWholeCommands = fmt.Errorf("%w: a transaction with AllOrNothing takes no CommandOp", ErrInvalid)
	errContended     = fmt.Errorf("%w: other clients have changed the keys each time", ErrBusy)
	errUnforeseen    = fmt.Errorf("%w: with AllOrNothing it cannot follow a write of its key with ExpireAt", ErrInvalid)
)

// conflictPauses limit the random pause before a transaction begins again, because a key that it has read has changed.
var conflictPauses = backoff.Backoff{First: time.Millisecond, Most: 50 * time.Millisecond}

func (t *Txn) hasCommands() bool {
	return slices.ContainsFunc(slices.Concat(t.then, t.otherwise), func(op Op) bool { return op.wire.GetRun() != nil })
}

// readsFirst reports whether the client has to decide what the transaction does. Beside Redis commands, nodes compare
// only versions.
func (t *Txn) readsFirst() bool {
	notOfVersion := func(c *flotillav1.Compare) bool {
		return c.GetTarget() != flotillav1.Compare_VERSION && c.GetTarget() != flotillav1.Compare_ABSENT
	}
	return t.whole || slices.ContainsFunc(t.compares, notOfVersion) && t.hasCommands()
}

// commitAfterReading is Commit for a transaction that reads first.
func (t *Txn) commitAfterReading(ctx context.Context) (TxnResult, error) {
	if t.whole && t.hasCommands() {
		return TxnResult{}, errWholeCommands
	}
	if _, err := (&Txn{then: t.then, otherwise: t.otherwise}).request(); err != nil { // whichever branch will run
		return TxnResult{}, err
	}
	retrying, cancel := t.client.bounded(ctx) // Each request has its own default deadline, which allows for its size.
	defer cancel()
	for tries := 0; ; tries++ {
		keys, unchanged, err := t.readFirst(ctx)
		if err != nil {
			return TxnResult{}, err
		}
		holds := firstUnmet(t.compares, keys) == nil
		ops := t.then
		if !holds {
			ops = t.otherwise
		}
		for i, op := range ops {
			if err := t.foresee(op, keys[op.key]); err != nil {
				return TxnResult{}, &OpError{Index: i, Key: op.key, Err: err}
			}
		}
		if len(ops) == 0 && len(t.compares) > 0 {
			return TxnResult{Succeeded: holds, Results: []OpResult{}, Shards: t.shards()}, nil
		}
		result, err := (&Txn{client: t.client, compares: unchanged, then: ops,
			skipsVersions: t.skipsVersions}).commit(ctx)
		if err != nil {
			return TxnResult{}, err
		}
		if result.Succeeded {
			return TxnResult{Succeeded: holds, Results: result.Results, Shards: t.shards()}, nil
		}
		if err := tick.Sleep(retrying, rand.N(conflictPauses.Wait(tries))); err != nil {
			return TxnResult{}, errors.Join(errContended, err)
		}
	}
}

// readFirst reads the keys that decide what the transaction does, as of one time. unchanged holds as long as they
// stay so.
func (t *Txn) readFirst(ctx context.Context) (keys map[string]*foreseen, unchanged []*flotillav1.Compare, err error) {
	var gets []Op
	asked := make(map[string]*flotillav1.Get)
	ask := func(key string, value bool) {
		if asked[key] == nil {
			gets = append(gets, GetOp(key))
			asked[key] = gets[len(gets)-1].wire.GetGet()
			asked[key].NoValue = true
		}
		asked[key].NoValue = asked[key].NoValue && !value
	}
	for _, c := range t.compares {
		ask(string(c.GetKey()), c.GetTarget() == flotillav1.Compare_VALUE)
	}
	for _, op := range slices.Concat(t.then, t.otherwise) {
		if t.whole && mayFail(op.wire) {
			ask(op.key, op.wire.GetIncr() != nil || op.wire.GetPut().GetCondition() == flotillav1.Put_IF_VALUE)
		}
	}
	if len(gets) == 0 {
		return nil, nil, nil
	}
	results, err := t.client.readAll(ctx, wireOps(gets))
	if err != nil {
		return nil, nil, err
	}
	keys = make(map[string]*foreseen, len(gets))
	for i, r := range results {
		keys[gets[i].key] = &foreseen{
			item:  itemOf(gets[i].key, r),
			there: r.GetVersion() != 0,
			other: r.GetType() != 0 && r.GetType() != largestring.Type,
			size:  max(len(r.GetValue()), int(r.GetNumber())),
		}
		unchanged = append(unchanged, VersionIs(gets[i].key, r.GetVersion()).wire)
	}
	return keys, unchanged, nil
}

// readAll reads keys as of one time.
func (c *Client) readAll(ctx context.Context, gets []*flotillav1.Op) ([]*flotillav1.Result, error) {
	p, err := c.do(ctx, readRequest(nil, gets...))
	if err == nil && len(p.GetResults()) != len(gets) {
		return nil, fmt.Errorf("%w: got %d results for %d operations", ErrInternal, len(p.GetResults()), len(gets))
	}
	return p.GetResults(), err
}

// firstUnmet returns the key of the first condition that is false, nil if all are true.
func firstUnmet(compares []*flotillav1.Compare, keys map[string]*foreseen) *foreseen {
	for _, c := range compares {
		if k := keys[string(c.GetKey())]; !k.meets(c) {
			return k
		}
	}
	return nil
}

// mayFail reports whether the success of an operation depends on what its key has.
func mayFail(op *flotillav1.Op) bool {
	if p := op.GetPut(); p != nil {
		return p.GetCondition() != flotillav1.Put_ALWAYS || p.GetPrevious()
	}
	if d := op.GetDelete(); d != nil {
		return d.GetVersion() != 0 || d.GetPrevious()
	}
	return true
}

// foreseen is what a key will have when an operation of the transaction gets to it.
type foreseen struct {
	item    Item // with the value only if an operation looks at it, and without a version after a write
	there   bool
	other   bool // it is no string
	size    int
	unknown bool // it was written with a time at which it expires, which may have come
}

func (k *foreseen) hasValue(value []byte) bool {
	return k.there && !k.other && string(k.item.Value) == string(value)
}

func (k *foreseen) hasVersion(version uint64) bool {
	return k.there == (version != 0) && k.item.Version == version
}

func (k *foreseen) meets(c *flotillav1.Compare) bool {
	switch c.GetTarget() {
	case flotillav1.Compare_EXISTS:
		return k.there
	case flotillav1.Compare_ABSENT:
		return !k.there
	case flotillav1.Compare_VERSION:
		return k.hasVersion(c.GetVersion())
	}
	return k.hasValue(c.GetValue())
}

func (k *foreseen) allows(p *flotillav1.Put) bool {
	switch p.GetCondition() {
	case flotillav1.Put_IF_ABSENT:
		return !k.there
	case flotillav1.Put_IF_PRESENT:
		return k.there
	case flotillav1.Put_IF_VERSION:
		return k.hasVersion(p.GetVersion())
	case flotillav1.Put_IF_VALUE:
		return k.hasValue(p.GetExpected())
	}
	return true
}

func (k *foreseen) write(value []byte, size int) {
	*k = foreseen{item: Item{Key: k.item.Key, Value: value}, there: true, size: size}
}

// foresee returns the error that an operation would have, or else notes what it leaves. k is nil if no operation on
// the key can fail. The rules are those of the state machine; a test compares them.
func (t *Txn) foresee(op Op, k *foreseen) error {
	put, del := op.wire.GetPut(), op.wire.GetDelete()
	previous := put.GetPrevious() || del.GetPrevious()
	switch {
	case k == nil || !t.whole:
		return nil
	case k.unknown && mayFail(op.wire):
		return errUnforeseen
	case !k.allows(put), k.there && del.GetVersion() != 0 && !k.hasVersion(del.GetVersion()):
		return &ConditionError{Found: k.item, Present: k.there}
	case k.other && (previous || put == nil && del == nil):
		return ErrWrongType
	case previous && k.size > limits.EntryResultBytesMax:
		return ErrTooLarge
	}
	switch o := op.wire.GetOp().(type) {
	case *flotillav1.Op_Put:
		unknown := put.GetExpireAtMs() != 0 || k.unknown && put.GetKeepTtl()
		k.write(put.GetValue(), len(put.GetValue()))
		k.unknown = unknown
	case *flotillav1.Op_Delete:
		*k = foreseen{item: Item{Key: op.key}}
	case *flotillav1.Op_Append:
		most := limits.ValueBytesMax
		if keyname.HasPages(keyname.In(t.client.database, []byte(op.key))) {
			most = limits.OfString(t.client.Map().Level)
		}
		if k.size+len(o.Append.GetValue()) > most {
			return ErrTooLarge
		}
		k.write(slices.Concat(k.item.Value, o.Append.GetValue()), k.size+len(o.Append.GetValue()))
	case *flotillav1.Op_Incr:
		return k.add(o.Incr.GetBy())
	}
	return nil
}

// add is foresee for an IncrOp.
func (k *foreseen) add(by int64) error {
	n, _ := strconv.ParseInt(string(k.item.Value[:min(len(k.item.Value), 21)]), 10, 64)
	switch {
	case k.there && strconv.FormatInt(n, 10) != string(k.item.Value):
		return ErrNotAnInteger
	case by > 0 && n > math.MaxInt64-by, by < 0 && n < math.MinInt64-by:
		return ErrOverflow
	}
	sum := strconv.AppendInt(nil, n+by, 10)
	k.write(sum, len(sum))
	return nil
}
