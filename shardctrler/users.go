package shardctrler

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A node cannot see that its users are outdated. So it asks the config group when it starts, and again and again if
// the setting rights-timeout is on.

const (
	usersWaitMax   = 2 * time.Second // for which a node that starts keeps its clients waiting
	asksPerTimeout = 4               // so that an election or a lost connection locks nobody out
)

// UsersRevision returns the revision of the users for a GetUsers with Latest or AwaitRevision.
func (c *Controller) UsersRevision(ctx context.Context, r *flotillav1.GetUsersRequest) (*flotillav1.Users, error) {
	if !r.Latest {
		return &flotillav1.Users{Revision: c.awaitUsers(ctx, r.AwaitRevision, c.saver.users.Load)}, nil
	}
	return forwardTo(ctx, c, func(ctx context.Context) (*flotillav1.Users, error) {
		s, err := c.current(ctx)
		if err != nil {
			return nil, err
		}
		return &flotillav1.Users{Revision: s.Access.Revision}, nil
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.Users, error) {
		return flotillav1.NewAccessClient(conn).GetUsers(ctx, r)
	})
}

// Limits of awaitUsers.
const (
	mapWait    = 100 * time.Millisecond // before it asks for the map
	mapWaitMax = 2 * time.Second
)

// awaitUsers waits until has returns at least a revision of the users, but not for long. It returns the last result.
func (c *Controller) awaitUsers(ctx context.Context, revision uint64, has func() uint64) uint64 {
	ctx, cancel := context.WithTimeout(ctx, mapWaitMax)
	defer cancel()
	for began := time.Now(); ; {
		changed, saved := c.maps.Changed(), c.saver.saved.wait()
		if now := has(); now >= revision || ctx.Err() != nil || c.ctx.Err() != nil {
			return now
		}
		if time.Since(began) >= mapWait {
			c.maps.Refresh(revision - 1)
		}
		sleep(ctx, mapWait, changed, saved)
	}
}

// usersInForce returns the revision of the users by which this node checks its clients.
func (c *Controller) usersInForce() uint64 { return c.maps.users.Table().Revision }

// checkUsers reports whether this node has got in time the users that the config group had at the call.
func (c *Controller) checkUsers(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for ctx.Err() == nil {
		latest, err := c.UsersRevision(ctx, &flotillav1.GetUsersRequest{Latest: true})
		if status.Code(err) == codes.Unimplemented { // releases before 0.3.0 have no users
			return true
		}
		if err == nil && c.awaitUsers(ctx, latest.Revision, c.usersInForce) >= latest.Revision {
			return true
		}
		sleep(ctx, forwardBackoffMax)
	}
	return false
}

// rightsTimeout returns the setting of that name, 0 if it is off.
func (c *Controller) rightsTimeout() time.Duration {
	if m := c.maps.users.Map(); m != nil {
		return m.RightsTimeout
	}
	return 0
}

// followUsers lets the node's clients in when it has the latest users, and suspends restricted users while it has not
// checked them within rights-timeout.
func (c *Controller) followUsers(ctx context.Context) {
	checked := time.Now() // the users are at least as new as this
	if c.self() != 0 && !c.checkUsers(ctx, usersWaitMax) && ctx.Err() == nil {
		c.logger.Warn("the config group does not answer, so the node starts with the users that it has stored")
		checked = time.Time{}
	}
	for ctx.Err() == nil {
		changed, timeout, now := c.maps.Changed(), c.rightsTimeout(), time.Now()
		expired := timeout > 0 && now.Sub(checked) >= timeout
		c.suspendUsers(expired)
		c.maps.users.EndHold()
		limit := callTimeout
		if !expired {
			limit = min(limit, timeout-now.Sub(checked))
		}
		switch due := checked.Add(timeout / asksPerTimeout); {
		case timeout == 0:
			sleep(ctx, time.Hour, changed)
			checked = time.Now() // if the setting is on now, it has just come from the config group
		case now.Before(due):
			sleep(ctx, due.Sub(now), changed)
		case c.checkUsers(ctx, limit):
			checked = now
		}
	}
}

func (c *Controller) suspendUsers(suspend bool) {
	switch {
	case !c.maps.users.Suspend(suspend):
	case suspend:
		c.logger.Warn("restricted users are refused until the config group answers",
			"rights_timeout", c.rightsTimeout())
	default:
		c.logger.Info("restricted users are served again")
	}
}
