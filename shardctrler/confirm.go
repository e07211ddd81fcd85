package shardctrler

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// confirmEvery is the minimum interval between two read barriers on the config group, and also their timeout.
const confirmEvery = time.Second

// confirmReplica checks whether this node's replica of the config group is up to date. A replica that has missed its
// own removal hears nothing from the leader. A member of an idle group hears nothing either, so the replica cannot tell
// whether it was removed. Therefore confirmReplica runs a read barrier (a linearizable read) whenever MapSource.Refresh
// asks for a newer map. As long as the barriers time out, the node fetches the map from other nodes.
func (c *Controller) confirmReplica(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
			return
		case <-c.maps.wakeConfirmer:
		}
		for !c.confirmOnce(ctx) {
			sleep(ctx, confirmEvery)
		}
		sleep(ctx, confirmEvery)
	}
}

// confirmOnce runs one read barrier. It returns false if the caller must retry.
func (c *Controller) confirmOnce(ctx context.Context) bool {
	_, host, machine := c.parts()
	if host == nil || machine == nil {
		return true
	}
	if _, hasReplica := host.Status(raft.ConfigGroup); !hasReplica {
		return true
	}
	barrierCtx, cancel := context.WithTimeout(ctx, confirmEvery)
	defer cancel()
	err := host.Barrier(barrierCtx)
	switch {
	case ctx.Err() != nil:
		return true
	case err != nil && barrierCtx.Err() == nil:
		// The barrier failed without timing out: the group has no leader, or is overloaded.
		return false
	}
	c.mu.Lock()
	previous := c.unconfirmed
	c.unconfirmed = nil
	if err != nil {
		c.unconfirmed = machine
	}
	changed := previous != c.unconfirmed
	c.mu.Unlock()
	if changed {
		c.changed.Fire()
		c.logger.Info("checked whether this replica of the config group is up to date", "confirmed", err == nil, "error", err)
	}
	return err == nil
}
