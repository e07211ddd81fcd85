package leader

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A frame is one request with the commands of many callers. Its policy is Skip: a command that would have to wait is
// refused, and the others proceed. The state machine refuses commands on locked keys and on shards that have moved.
// This file skips commands for reasons that only the leader knows, such as a pending lock or a throttled shard.

// Part is one command in a frame of Redis commands, which the leader runs as one Program.
type Part struct {
	frame.Head
	Keys [][]byte
	// Skipped is true if the command must not run.
	Skipped bool
}

// IsFrame reports whether a program is a frame.
func (p *Program) IsFrame() bool { return p.Parts != nil }

// skipWrites skips the commands in a frame of writes whose keys are held, or whose shard is throttled.
func (g *Group) skipWrites(r *Request) {
	if !g.now.IsLeader {
		return
	}
	if g.lockTable.IsIdle() && !g.IsThrottling() {
		return
	}
	isHeld := func(h *holder) bool { return !h.IsReleasing() }
	var ops []machine.Op
	// The decoded commands alias r.Command, so c.Skip modifies the command that will be proposed.
	for _, c := range frame.Commands(r.decodedCommand(nil).(*machine.Frame).Commands) {
		shard := shardmap.ShardID(c.Shard)
		mustWait := g.isThrottled(shard)
		ops, _ = machine.AppendOps(ops[:0], c)
		for i := 0; i < len(ops) && !mustWait; i++ {
			mustWait = slices.ContainsFunc(g.lockTable.HoldersOf(locks.Key{Shard: shard, Name: string(ops[i].Key)}), isHeld)
		}
		if mustWait {
			c.Skip()
		}
	}
}

// isTooSlowForFrames reports whether frames should not wait for the program. A program that uses keys of other groups
// counts as lengthy too, because it has to wait for those groups.
func (p *Program) isTooSlowForFrames() bool { return p.IsLengthy || p.CrossesGroups }

// skipParts skips a command in a frame of programs if its shard is throttled, or if a lengthy program holds or waits
// for one of its keys. The frame does wait for ordinary batches, because it would otherwise never get a hot key.
func (g *Group) skipParts(p *Program) {
	isNeededByLengthy := func(key []byte) bool {
		k := locks.Key{Name: string(key)}
		holders := g.programs.lockTable.HoldersOf(k)
		waiters := g.programs.lockTable.WaitersOf(k)
		if len(holders) > 0 && holders[0].Owner.batch.isLengthy {
			return true
		}
		return slices.ContainsFunc(waiters, func(w *tableEntry) bool { return w.Owner.request.Program.isTooSlowForFrames() })
	}
	if g.programs.lengthyBatches == 0 && !g.programs.lengthyMayWait && !g.IsThrottling() {
		return
	}
	p.Keys = nil
	for i := range p.Parts {
		part := &p.Parts[i]
		if g.isThrottled(shardmap.ShardID(part.Shard)) || slices.ContainsFunc(part.Keys, isNeededByLengthy) {
			part.Skipped = true
		}
		if !part.Skipped {
			p.Keys = append(p.Keys, part.Keys...)
		}
	}
}

// isThrottled reports whether a request for a shard would have to wait now, so that the shard's move can catch up.
func (g *Group) isThrottled(shard shardmap.ShardID) bool {
	p := g.paceOf(shard)
	return p != nil && p.mustThrottle(g.now.Time)
}
