package shardctrler

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// confirmEvery is the shortest time between two questions to the config group, and the time
// that it has to answer.
const confirmEvery = time.Second

// confirm finds out whether this node's replica of the config group is up to date. A
// removed replica that missed the message about its removal looks to itself like a
// member of an idle group. So whenever a newer map is wanted, confirm asks the group.
// While the group does not answer, the map comes from other nodes.
func (c *Controller) confirm(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
			return
		case <-c.maps.wanted:
		}
		for !c.confirmOnce(ctx) {
			sleep(ctx, confirmEvery)
		}
		sleep(ctx, confirmEvery)
	}
}

// confirmOnce asks once. It returns false if it has to ask again.
func (c *Controller) confirmOnce(ctx context.Context) bool {
	_, host, machine := c.parts()
	if host == nil || machine == nil {
		return true
	}
	if _, runs := host.Status(raft.ConfigGroup); !runs {
		return true
	}
	asking, cancel := context.WithTimeout(ctx, confirmEvery)
	defer cancel()
	err := host.Barrier(asking)
	switch {
	case ctx.Err() != nil:
		return true
	case err != nil && asking.Err() == nil:
		return false // an answer: there is no leader, or it is overloaded
	}
	c.mu.Lock()
	was := c.unconfirmed
	c.unconfirmed = nil
	if err != nil {
		c.unconfirmed = machine
	}
	changed := was != c.unconfirmed
	c.mu.Unlock()
	if changed {
		c.changed.fire()
		c.logger.Info("checked whether this replica of the config group is up to date", "confirmed", err == nil, "error", err)
	}
	return err == nil
}
