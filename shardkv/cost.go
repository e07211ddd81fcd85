package shardkv

import (
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/internal/base/stopwatch"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

// This file charges the processor time of programs (Redis commands and scripts) and scans to their shards, for balancing the
// load, and to their client's connection. Package batches times programs, and this file scans. No time enters the log.
// The node's pacer learns the whole cost of requests, because background work gets a part of the time that they leave.

// noteCost tells the pacer the fixed cost of some operations and their data.
func noteCost(pacer *pace.Pacer, operations, bytes int) {
	pacer.NoteCost(time.Duration(cost.Micros(uint64(operations), uint64(bytes), 0 /* timedMicros */)) * time.Microsecond)
}

// Charge implements batches.Account.
func (c *call) Charge(command int, shard shardmap.ShardID, used time.Duration) {
	c.group.meter.countTime(shard, c.server.options.Shards(), used)
	owner := c.owner
	if command < len(c.commandOwners) {
		owner = admit.Tag(c.commandOwners[command])
	}
	c.chargeOwner(owner, used)
}

// chargeOwner charges the client's connection. If that is at another node, the response reports the time to that node.
func (c *call) chargeOwner(owner admit.Tag, used time.Duration) {
	c.server.options.Pacer.NoteCost(used)
	switch {
	case c.origin.isClient():
		admit.CountTime(c.origin.client, used)
	case c.origin == nil:
		admit.CountTime(c.server.options.Gate.ByTag(owner), used)
	case owner != 0:
		c.owed.add(owner, used)
	}
}

// owedTime is the processor time that the calling node has to charge. A call may time out while its program runs.
type owedTime struct {
	mu            sync.Mutex
	microsByOwner map[uint64]uint32
}

func (o *owedTime) add(owner admit.Tag, used time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.microsByOwner == nil {
		o.microsByOwner = make(map[uint64]uint32)
	}
	o.microsByOwner[uint64(owner)] += uint32(used.Microseconds())
}

// take returns the times, and forgets them.
func (o *owedTime) take() map[uint64]uint32 {
	o.mu.Lock()
	defer o.mu.Unlock()
	taken := o.microsByOwner
	o.microsByOwner = nil
	return taken
}

// prepare is reads.Read.Prepare, which may take long for a scan.
func (r *read) prepare() {
	var watch stopwatch.Watch
	if r.attempt.IsScan && r.attempt.IsLong {
		watch.Start(r.call.server.interpreter.Clock, true /* isLong */)
	}
	r.form.Prepare(&r.group.reads, r.attempt.Effort)
	if used := watch.Stop(); used >= cost.TimedMin {
		r.chargeScan(reads.FurtherShards(r.form), used)
	}
}

// attemptOn makes one attempt at the read.
func (r *read) attemptOn(source *reads.Source) reads.Outcome {
	if !r.attempt.IsScan {
		return source.Answer(r.form, r.attempt)
	}
	var watch stopwatch.Watch
	watch.Start(r.call.server.interpreter.Clock, r.attempt.IsLong)
	outcome := source.Answer(r.form, r.attempt)
	if used := watch.Stop(); used >= cost.TimedMin {
		further := reads.FurtherShards(r.form)
		if outcome.Kind == reads.Answered {
			further = further[:outcome.Response.FurtherDone]
		}
		r.chargeScan(further, used)
	}
	return outcome
}

func (r *read) chargeScan(further []uint32, used time.Duration) {
	r.group.meter.countScanTime(r.call.Shard, further, r.call.server.options.Shards(), used)
	r.call.chargeOwner(r.call.owner, used)
}

// countTime counts processor time in one shard.
func (m *meter) countTime(shard shardmap.ShardID, shardCount int, used time.Duration) {
	if s := m.shard(shard, shardCount); s != nil {
		s.counts[timedMicros].Add(uint64(used.Microseconds()))
	}
}

// countScanTime divides the time of a scan among its shards. If that would give each less than cost.TimedMin, only some are
// charged, and different ones for each scan.
func (m *meter) countScanTime(first shardmap.ShardID, further []uint32, shardCount int, used time.Duration) {
	shards := uint64(1 + len(further))
	parts, start := min(shards, uint64(used/cost.TimedMin)), scramble(m.scans.Add(1))%shards
	for part := range parts {
		shard := first
		if i := (start + part) % shards; i > 0 {
			shard = shardmap.ShardID(further[i-1])
		}
		m.countTime(shard, shardCount, used/time.Duration(parts))
	}
}
