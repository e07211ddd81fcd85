package shardkv

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/internal/base/stopwatch"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

// The processor time of programs and scans is charged to their shards, and to their client's connection. Programs are timed
// by package batches, and scans here. No time enters the log.

// Charge implements batches.Account.
func (c *call) Charge(shard shardmap.ShardID, used time.Duration) {
	c.group.meter.countTime(shard, c.server.options.Shards(), used)
	c.chargeOwner(used)
}

// chargeOwner charges the client's connection. If that is at another node, the response takes the time there.
func (c *call) chargeOwner(used time.Duration) {
	switch {
	case c.origin.isClient():
		admit.CountTime(c.origin.client, used)
	case c.origin == nil:
		admit.CountTime(c.server.options.Gate.ByTag(c.owner), used)
	case c.owner != 0:
		c.owedMicros.Add(uint32(used.Microseconds()))
	}
}

// addCharge adds to a response what another node has to charge.
func (c *call) addCharge(r *flotillav1.Response) {
	if micros := c.owedMicros.Load(); micros > 0 {
		r.TimedUs = micros
		r.Owner = uint64(c.owner)
	}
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
	r.call.chargeOwner(used)
}

// countTime counts processor time in one shard.
func (m *meter) countTime(shard shardmap.ShardID, shardCount int, used time.Duration) {
	if s := m.shard(shard, shardCount); s != nil {
		s.counts[timedMicros].Add(uint64(used.Microseconds()))
	}
}

// countScanTime divides the time of a scan among its shards. If that would give each too little to be worth counting,
// they take turns.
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
