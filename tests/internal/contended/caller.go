package contended

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// caller makes one call at a time.
type caller struct {
	*Load
	role        role
	name        string
	index, site int
	// burst is the same for the callers of one role and site.
	burst  uint64
	random *rand.Rand
	kv     *client.Client
	server remote.Server
	// conn is nil until a command needs it.
	conn *remote.Conn
	// tally counts the caller's Go writes that have taken effect.
	tally        int64
	successCount atomic.Int64
}

const namePrefix, tallyPrefix = "name/", "tally/"

func (c *caller) nameKey() string { return namePrefix + c.name + c.tags[0] }

// tallyKey is in the middle group for some callers. So the increments have two different sets of groups.
func (c *caller) tallyKey() string { return tallyPrefix + c.name + c.tags[c.index%4%3] }

const (
	usualTimeout = 5 * time.Second
	// earlinessMax is how long before its deadline a call may give up.
	earlinessMax = 100 * time.Millisecond
)

// newContext returns the context of a call, and the time at which it ends. Some end at any step of the call. Others leave
// just enough time for a bundle.
func (c *caller) newContext() (_ context.Context, endsAt time.Time, _ context.CancelFunc) {
	soon := time.Duration(1 + c.random.Int64N(int64(2*time.Millisecond<<c.random.IntN(7))))
	timeout := usualTimeout
	switch c.random.IntN(20) {
	case 0, 1:
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		time.AfterFunc(soon, cancel)
		return ctx, time.Now().Add(soon), cancel
	case 2:
		timeout = soon
	case 3, 4:
		timeout = 500*time.Millisecond + soon
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	return ctx, time.Now().Add(timeout), cancel
}

// withContext makes a Go call, which must not fail because the context of another has ended. It returns how long the call
// has outlasted its own.
func (c *caller) withContext(call func(context.Context) error) (lateness time.Duration, _ error) {
	ctx, endsAt, cancel := c.newContext()
	defer cancel()
	err := call(ctx)
	lateness = time.Since(endsAt)
	isCancelledByOther := errors.Is(err, context.Canceled) && !errors.Is(ctx.Err(), context.Canceled)
	if isCancelledByOther || (err != nil && lateness < -earlinessMax) {
		c.violation("%s has failed %v before the end of its context: %v", c.name, -lateness, err)
	}
	return lateness, err
}

// withDeadline is like withContext, for a call that must end with its context.
func (c *caller) withDeadline(call func(context.Context) error) error {
	lateness, err := c.withContext(call)
	if limit := c.options.LatenessMax; limit > 0 && lateness > limit {
		c.violation("%s has returned %v after the end of its context (error %v)", c.name, lateness, err)
	}
	return err
}

// write commits some operations together with an increment of the tally. It returns their results if err is nil.
func (c *caller) write(ops ...client.Op) (_ []client.OpResult, isApplied bool, err error) {
	ops = append(ops, client.IncrOp(c.tallyKey(), 1))
	hasFailingOp := c.random.IntN(8) == 0
	if hasFailingOp {
		ops = append(ops, client.IncrOp(c.nameKey(), 1))
	}
	mustBeUndone := hasFailingOp && c.kv.Map().Level >= protocol.Level9 && c.random.IntN(2) == 0
	txn := c.kv.Txn().Then(ops...)
	if hasFailingOp && !mustBeUndone {
		txn.Independently()
	}
	var r client.TxnResult
	var failure *client.OpError
	err = c.withDeadline(func(ctx context.Context) (err error) {
		if r, err = txn.Commit(ctx); errors.As(err, &failure) {
			return nil
		}
		return err
	})
	if failure != nil {
		if !mustBeUndone || failure.Index != len(ops)-1 || !errors.Is(failure, client.ErrNotAnInteger) {
			c.violation("a write of %s has failed with %v", c.name, failure)
		}
		c.count(func(n *Counts) { n.Undone++ })
		return nil, false, failure
	}
	isApplied = c.settle(err)
	if isApplied && mustBeUndone {
		c.violation("a write of %s has taken effect although one of its operations fails", c.name)
	}
	for i, result := range r.Results {
		var wanted error
		if hasFailingOp && i == len(ops)-1 {
			wanted = client.ErrNotAnInteger
		}
		if !errors.Is(result.Err, wanted) {
			c.violation("operation %d of %s has the error %v, want %v", i, c.name, result.Err, wanted)
		}
		if result.Item.Key == c.tallyKey() {
			c.checkTally(result.Number)
		}
	}
	return r.Results, isApplied, err
}

// settle finds out whether a write that has ended with err has taken effect, and counts it if so.
func (c *caller) settle(err error) (isApplied bool) {
	isApplied = err == nil
	if unknown, ok := errors.AsType[*client.UnknownOutcomeError](err); ok {
		isApplied = c.askOutcome(unknown.Write)
	}
	if isApplied {
		c.tally++
	}
	return isApplied
}

func (c *caller) askOutcome(w client.WriteID) (isApplied bool) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	outcome, err := c.kv.Outcome(ctx, w)
	switch outcome {
	case client.Applied:
		c.count(func(n *Counts) { n.Applied++ })
		return true
	case client.NotApplied:
		c.count(func(n *Counts) { n.NotApplied++ })
		return false
	case client.Expired:
		c.count(func(n *Counts) { n.Expired++ })
		var item client.Item
		if item, err = c.kv.Get(ctx, c.tallyKey()); err == nil || errors.Is(err, client.ErrNotFound) {
			return c.number(string(item.Value)) > c.tally
		}
	}
	c.violation("the outcome of a write of %s is %v (error %v)", c.name, outcome, err)
	return false
}

func (c *caller) checkTally(stored int64) {
	if stored != c.tally {
		c.violation("%d writes of %s have taken effect, but it was told of %d", stored, c.name, c.tally)
	}
}

// number parses a value. An absent key counts as 0.
func (l *Load) number(value string) int64 {
	n, err := strconv.ParseInt(value, 10, 64)
	if err != nil && value != "" {
		l.violation("got the value %q, want a number", value)
	}
	return n
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }
