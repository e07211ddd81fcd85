package sim

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// From level 9 on, some transactions get two further operations, of which the second cannot succeed: they append a letter
// to one of the keys x0, x1 and so on, and then increment it. Such a transaction must be undone if the compares select that
// branch, and only then. The other checks then find any effect that it has had.

// doom says in which branches of a transaction an operation fails.
type doom struct{ then, otherwise bool }

// requireSuccess makes some transactions all-or-nothing, and dooms some of these.
func (c *client) requireSuccess(o *op, q *flotillav1.Request) {
	m := c.router.Map()
	isPlain := !o.asRedis && !o.asScript && !q.Spread && !o.longDeadline
	if m == nil || m.Level < protocol.Level9 || !isPlain || !o.writes() || o.id%3 == 2 || (o.isShared && o.id%5 > 0) {
		return
	}
	for _, part := range o.then {
		if part.kind == opCAS {
			return
		}
	}
	key := fmt.Append(nil, "x", o.id%11)
	failing := []*flotillav1.Op{
		{Op: &flotillav1.Op_Append{Append: &flotillav1.Append{Key: key, Value: []byte("x")}}},
		{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: key}}, MustSucceed: true},
	}
	o.doom = doom{then: o.id%7 < 2, otherwise: o.id%4 == 0 && len(o.otherwise) > 0}
	q.Ops = wire.RequireSuccess(q.Ops)
	if o.doom.then {
		q.Ops = append(q.Ops, failing...)
	}
	if o.doom.otherwise {
		q.Otherwise = append(q.Otherwise, failing...)
	}
}

// checkUndone checks the property All or Nothing in the response to a transaction.
func (c *client) checkUndone(o *op, r *flotillav1.Response) {
	isDoomed, failingIndex := o.doom.then, len(o.then)+1
	if !r.GetCompared() {
		isDoomed, failingIndex = o.doom.otherwise, len(o.otherwise)+1
	}
	switch failures := r.GetFailures(); {
	case r.GetUndone() != isDoomed:
		c.w.fail("All or Nothing", "operation %d is undone: %t, but has a failing operation: %t: %s; response: %v", o.id, r.GetUndone(), isDoomed, o, r)
	case !isDoomed:
	case len(failures) != 1 || int(failures[0].Index) != failingIndex:
		c.w.fail("All or Nothing", "operation %d has the failures %v, want one at index %d", o.id, failures, failingIndex)
	case o.sharedGroup != 0:
		c.w.counts.Bundles.Undone++
	}
}
