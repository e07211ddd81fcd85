package shardctrler

import (
	"context"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A node cannot tell by itself that its copy of the users and their rights is outdated. So it asks the config group
// when it starts, and periodically if the setting rights-timeout is on.

const (
	// usersWaitMax limits how long a starting node makes its clients wait for the latest users.
	usersWaitMax = 2 * time.Second
	// checksPerTimeout is how often the users are checked within the duration of the setting rights-timeout. Several
	// checks are needed so that an election or a lost connection locks nobody out.
	checksPerTimeout = 4
)

// UsersRevision handles a GetUsers request that asks only for the revision of the users. If the request sets Latest, it
// returns the config group's revision. Otherwise it waits briefly until this node has saved the revision in
// AwaitRevision, and returns the saved revision.
func (c *Controller) UsersRevision(ctx context.Context, r *flotillav1.GetUsersRequest) (*flotillav1.Users, error) {
	if !r.Latest {
		return &flotillav1.Users{Revision: c.awaitRevision(ctx, r.AwaitRevision, c.saver.usersRevision.Load)}, nil
	}
	return forwardTo(ctx, c, func(ctx context.Context) (*flotillav1.Users, error) {
		s, err := c.latestState(ctx)
		if err != nil {
			return nil, err
		}
		return &flotillav1.Users{Revision: s.Access.Revision}, nil
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.Users, error) {
		return flotillav1.NewAccessClient(conn).GetUsers(ctx, r)
	})
}

const (
	// The method awaitRevision asks for a newer map after mapWait. It gives up after mapWaitMax.
	mapWait    = 100 * time.Millisecond
	mapWaitMax = 2 * time.Second
)

// awaitRevision waits until currentRevision returns at least the given revision, or for mapWaitMax. The revision is that
// of the map, or of the users, which arrive with the map. It returns the last result of currentRevision.
func (c *Controller) awaitRevision(ctx context.Context, revision uint64, currentRevision func() uint64) uint64 {
	ctx, cancel := context.WithTimeout(ctx, mapWaitMax)
	defer cancel()
	for began := time.Now(); ; {
		changed, saved := c.maps.Changed(), c.saver.saved.Wait()
		if reachedRevision := currentRevision(); reachedRevision >= revision || ctx.Err() != nil || c.ctx.Err() != nil {
			return reachedRevision
		}
		if time.Since(began) >= mapWait {
			c.maps.Refresh(revision - 1)
		}
		sleep(ctx, mapWait, changed, saved)
	}
}

// activeUsersRevision returns the revision of the users by which this node checks its clients.
func (c *Controller) activeUsersRevision() uint64 { return c.maps.users.Table().Revision }

// checkUsers fetches the latest revision of the users from the config group, and reports whether this node has
// reached that revision within the time limit.
func (c *Controller) checkUsers(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for ctx.Err() == nil {
		latest, err := c.UsersRevision(ctx, &flotillav1.GetUsersRequest{Latest: true})
		if err == nil && c.awaitRevision(ctx, latest.Revision, c.activeUsersRevision) >= latest.Revision {
			return true
		}
		sleep(ctx, forwardBackoffMax)
	}
	return false
}

// rightsTimeout returns the setting rights-timeout, or 0 if it is off.
func (c *Controller) rightsTimeout() time.Duration {
	if m := c.maps.users.Map(); m != nil {
		return m.RightsTimeout
	}
	return 0
}

// followUsers admits the node's clients once the node has the latest users, or after usersWaitMax. From then on, it
// refuses users with limited rights whenever the last successful check is older than rights-timeout.
func (c *Controller) followUsers(ctx context.Context) {
	// checkedAt is the last time at which the node's users were known to be up to date.
	checkedAt := time.Now()
	if c.self() != 0 && !c.checkUsers(ctx, usersWaitMax) && ctx.Err() == nil {
		c.logger.Warn("the config group does not answer, so the node starts with the users that it has stored")
		checkedAt = time.Time{}
	}
	for ctx.Err() == nil {
		changed, timeout, now := c.maps.Changed(), c.rightsTimeout(), time.Now()
		expired := timeout > 0 && now.Sub(checkedAt) >= timeout
		c.suspendUsers(expired)
		c.maps.users.EndHold()
		limit := callTimeout
		if !expired {
			limit = min(limit, timeout-now.Sub(checkedAt))
		}
		switch due := checkedAt.Add(timeout / checksPerTimeout); {
		case timeout == 0:
			sleep(ctx, time.Hour, changed)
			// If rights-timeout was turned on during the sleep, it has just arrived from the config group together with
			// the users. So the users are up to date.
			checkedAt = time.Now()
		case now.Before(due):
			sleep(ctx, due.Sub(now), changed)
		case c.checkUsers(ctx, limit):
			checkedAt = now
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
