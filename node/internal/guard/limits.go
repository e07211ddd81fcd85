package guard

import (
	"context"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// countConnection counts the connection of a call for its user. It returns false if the caller has none.
func (c *caller) countConnection(ctx context.Context) bool {
	switch id := c.identity(); {
	case id.user != nil && id.user.On:
		admitrpc.LogIn(ctx, access.LimiterOf(c.guard.options.Users), id.user.Name)
	case id.unknownCert && id.user == nil:
		// An operator may create the user, with limits, while the connection is open.
		admitrpc.LogIn(ctx, access.LimiterOf(c.guard.options.Users), c.userName())
	default:
		return false
	}
	return true
}

// applyLimits counts the connection of an authorized call, and charges the call to its user's rate.
func (c *caller) applyLimits(ctx context.Context) error {
	if !c.countConnection(ctx) {
		return nil
	}
	switch needed := methods[c.method]; {
	case c.method == v1.KV_Batch_FullMethodName, c.method == v1.KV_Do_FullMethodName:
		// Package shardkv charges each request.
		return nil
	case needed == needNothing:
		// Health checks must work, and a client needs the map to learn why it is refused.
		return nil
	case needed == needSetUser, needed == needUsers:
		// An administrator must be able to raise a limit that keeps it out.
		return nil
	}
	if !admitrpc.BeginCharge(ctx) {
		return nil
	}
	return admitrpc.Turn{Patience: userlimit.WaitMax}.Take(ctx, admitrpc.SeatOf(ctx))
}
