package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// OwnerOption sets the TTL of an Owner.
type OwnerOption func(*ownerSpec)

type ownerSpec struct {
	ttl time.Duration
	// hasTTL is true if ttl comes from an option.
	hasTTL bool
}

// OwnerTTL sets how long the keys outlive a program that dies. The default is 10 s, and the minimum 100 ms.
//
// The client renews an owner after a quarter of its TTL. It gives the owner up if four fifths of the TTL pass without a
// successful renewal. So an owner outlasts an outage of half its TTL. With a TTL below 5 s, it may be lost when a node
// fails.
func OwnerTTL(ttl time.Duration) OwnerOption {
	return func(s *ownerSpec) { s.ttl, s.hasTTL = ttl, true }
}

// apply sets the defaults, and then the options.
func (s *ownerSpec) apply(options []OwnerOption) (ms mistakes) {
	s.ttl = leaseTTLDefault
	for _, o := range options {
		if o == nil {
			ms = append(ms, nilOption)
			continue
		}
		old := *s
		o(s)
		ms.addIf(old.hasTTL && s.ttl != old.ttl, "OwnerTTL"+isRepeated)
	}
	return ms
}

// Owner holds keys that the cluster deletes when the owner ends: at Close, or after its TTL if the program has died or
// is cut off. The client renews it with one write, however many keys it has and whichever shards they are in. All
// methods are safe for concurrent use.
//
// Owned keys are ordinary keys in the client's database, and watches report their end as EventDelete. They do not all
// vanish at the same instant. But Context ends, and Held becomes false, before the first of them does.
//
// Ownership takes the place of a key's expiry; see Item.Owned. A write that keeps a TTL, such as Incr or a Put with
// KeepTTL, also keeps the owner. Any other write takes the key from its owner, as do Delete, Expire, Persist and Clear.
// That does not end the owner, which is not told. Watch a key to learn of it.
type Owner struct {
	lease
	id ownership.ID
}

// ownerEndedError says why an owner has ended. It matches ErrNotHeld.
type ownerEndedError struct{ reason error }

func (e *ownerEndedError) Error() string        { return "the owner has ended: " + e.reason.Error() }
func (e *ownerEndedError) Is(target error) bool { return target == ErrNotHeld }
func (e *ownerEndedError) Unwrap() error        { return e.reason }

var (
	errOwnerClosed       error = &ownerEndedError{errors.New("it was closed")}
	errOwnerLapsed       error = &ownerEndedError{errors.New("it was not renewed in time")}
	errOwnerExpired      error = &ownerEndedError{errors.New("it has expired in the cluster")}
	errOwnerClientClosed error = &ownerEndedError{ErrClosed}

	// errOwnerNumberTaken makes NewOwner draw another ID.
	errOwnerNumberTaken = errors.New("another owner has the same number")

	errOwnerPutOptions = fmt.Errorf("%w: Owner.Put takes a condition, but no TTL, ExpireAt, KeepTTL or Previous", ErrInvalid)
)

// NewOwner returns an owner without keys. ctx limits only this call. The owner lasts until Owner.Close, or until it
// cannot be renewed; see Owner.Context. Client.Close does not remove its keys, but lets it expire.
//
// The user needs the right to run SET.
func (c *Client) NewOwner(ctx context.Context, options ...OwnerOption) (*Owner, error) {
	var spec ownerSpec
	c.mistakeLog.warn("NewOwner", spec.apply(options)...)
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	for {
		o := &Owner{lease: lease{client: c, ttl: spec.ttl, errLapsed: errOwnerLapsed, errClosed: errOwnerClientClosed}}
		err := o.open(ctx)
		if errors.Is(err, errOwnerNumberTaken) {
			continue
		}
		if unknown, ok := errors.AsType[*UnknownOutcomeError](err); ok {
			// The caller need not resolve the outcome: if the owner was created, it expires.
			err = unknown.Cause
		}
		if err != nil {
			return nil, fmt.Errorf("new owner: %w", err)
		}
		// If the request has waited through an outage, the owner's time may be up already.
		if o.Err() == nil {
			return o, nil
		}
	}
}

func (o *Owner) open(ctx context.Context) error {
	if err := checkLeaseTTL(o.ttl); err != nil {
		return err
	}
	if _, err := o.client.WaitMap(ctx); err != nil {
		return err
	}
	var random [ownership.RandomBytes]byte
	rand.Read(random[:])
	o.id = ownership.NewID(random)
	o.renewedAt = o.client.options.Clock()
	r, err := o.run(ctx, ownership.Open, [][]byte{strconv.AppendInt(nil, millis(o.ttl), 10)})
	if err != nil {
		return err
	}
	if r.IsNull() {
		return errOwnerNumberTaken
	}
	// The node has added the TTL, and the user's name, which the client may not know.
	o.id = ownership.ID(r.Data)
	o.begin(ctx, o.renew)
	return nil
}

// run runs a command that uses the owner's records, and the keys with the given stored names.
func (o *Owner) run(ctx context.Context, op ownership.Op, operands [][]byte, keys ...[]byte) (reply.Reply, error) {
	run := &flotillav1.Run{
		Args:   ownership.Command{Op: op, ID: o.id, Operands: operands}.Args(),
		Others: append([][]byte{o.id.Lease(), o.id.KeyList()}, keys...),
	}
	result, err := o.client.doOne(ctx, writeRequest(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}))
	if err != nil {
		return reply.Reply{}, err
	}
	r, err := replyOf(result)
	return r.value, err
}

// renew extends the owner's lease, with priority over the client's other calls. A delayed renewal cannot bring a lease
// back.
func (o *Owner) renew() error {
	q := writeRequest(&flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: o.id.Lease(), TtlMs: millis(o.ttl)}}})
	response, err := o.client.await(o.ctx, &pendingCall{call: routing.Call{Request: q, Urgent: true}})
	_, err = checkedResult("renew", "owner", answer{response, err})
	if errors.Is(err, ErrNotFound) {
		o.end(errOwnerExpired)
	}
	return err
}

// Put writes a key, and makes it the owner's, whoever had it before. To leave another owner's key alone, pass IfAbsent.
// The options are the conditions of Client.Put, and so are the rights that the user needs. If a condition is not met,
// nothing changes, and the error is a *ConditionError. Its version is 0 if the key is being written at that instant.
//
// The write takes effect only while Held is true. Otherwise the error matches ErrNotHeld. It costs as much as a Txn on
// two shards, and concurrent calls share that cost.
func (o *Owner) Put(ctx context.Context, key string, value []byte, options ...PutOption) error {
	put := &flotillav1.Put{Key: []byte(key), Value: value}
	o.client.mistakeLog.warn("Owner.Put", applyPut(put, options)...)
	if err := o.put(ctx, key, put); err != nil {
		return fmt.Errorf("put %q: %w", clip(key), err)
	}
	return nil
}

func (o *Owner) put(ctx context.Context, key string, put *flotillav1.Put) error {
	if put.TtlMs != 0 || put.ExpireAtMs != 0 || put.KeepTtl || put.Previous {
		return errOwnerPutOptions
	}
	mapper := keyMapper{database: o.client.database}
	mapper.mapKey(&put.Key)
	if err := errors.Join(mapper.err(), checkOp(&flotillav1.Op{Op: &flotillav1.Op_Put{Put: put}})); err != nil {
		return err
	}
	if err := o.Err(); err != nil {
		return err
	}
	operand, err := put.MarshalVT()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	r, err := o.run(ctx, ownership.Put, [][]byte{operand}, put.Key)
	if err != nil {
		return err
	}
	if r.IsNull() {
		o.end(errOwnerExpired)
		return o.Err()
	}
	result := new(flotillav1.Result)
	if err := result.UnmarshalVT(r.Data); err != nil {
		return fmt.Errorf("%w: %w", ErrInternal, err)
	}
	return statusError(key, result)
}

// Held returns a condition for Txn.If and Tx.Require, in any database, for clients of the owner's user. It is true if
// the owner has not ended in the cluster at the time when the transaction takes effect, whatever any clock says. Until
// then, the cluster has removed none of its keys.
func (o *Owner) Held() Compare { return Exists(string(o.id.Lease())).Fence() }

// Context returns a context for the work that needs the keys. It ends at Close, at Client.Close, or a fifth of the TTL
// before the owner can expire. context.Cause then returns the same error as Err. The context has the values of the one
// given to Client.NewOwner, but is not cancelled with it.
//
// The context's methods Err and Done check the clock. So a process that was paused learns at once that it has lost its
// keys. A context that is derived from this one ends slightly later. Only Held protects a write.
func (o *Owner) Context() context.Context { return leaseContext{o.ctx, &o.lease} }

// Err returns nil while the owner lasts, which it checks against the clock. Afterwards the error matches ErrNotHeld and
// gives the reason. An owner that has ended stays so: make a new one, and write the keys again.
func (o *Owner) Err() error { return o.cause() }

// closePauses is the backoff with which Close asks whether the keys are gone.
var closePauses = backoff.Backoff{First: 2 * time.Millisecond, Max: 250 * time.Millisecond}

// Close cancels Context, ends the owner, and returns when all its keys are gone. It keeps trying for a second after ctx
// has ended, so that a deferred call also works while the program shuts down. It may be called more than once.
//
// The error matches ErrNotHeld if Context had already ended. After any error, the cluster removes the remaining keys by
// itself.
func (o *Owner) Close(ctx context.Context) error {
	o.checkExpiry()
	o.end(errOwnerClosed)
	err := o.removeKeys(ctx)
	if cause := context.Cause(o.ctx); cause != errOwnerClosed {
		err = errors.Join(cause, err)
	}
	if err != nil {
		return fmt.Errorf("close owner: %w", err)
	}
	return nil
}

// removeKeys asks the cluster to end the owner, until it reports that no key is left.
func (o *Owner) removeKeys(ctx context.Context) error {
	ctx, stop := o.client.withDefaultTimeout(ctx)
	defer stop()
	ctx, cancel := withGrace(ctx, unlockGrace)
	defer cancel()
	for tries := 0; ; tries++ {
		hasKeys, err := o.run(ctx, ownership.End, nil)
		switch {
		case err == nil && hasKeys.N == 0:
			return nil
		case err != nil && !isTransient(err):
			return err
		}
		if tick.Sleep(ctx, closePauses.Delay(tries)) == nil {
			continue
		}
		if unknown, ok := errors.AsType[*UnknownOutcomeError](err); ok {
			return unknown.Cause
		}
		if err == nil {
			err = fmt.Errorf("some keys are still being removed: %w", ctx.Err())
		}
		return err
	}
}

// Owned reports whether the key ends with an Owner. Expires is then thousands of years ahead, and is computed from the
// owner and the key's name. Giving that time to a key of another name does not make it owned.
func (i Item) Owned() bool { return ownership.IsMark([]byte(i.Key), i.Expires.UnixMilli()) }
