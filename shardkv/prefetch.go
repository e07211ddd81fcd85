package shardkv

import (
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// prefetchReads reads the keys of many reads from the disk concurrently.
func (g *group) prefetchReads(batch []*read) {
	if !g.replica.WaitsForDisk() {
		return
	}
	keys := g.replica.NewPrefetcher()
	for _, r := range batch {
		switch {
		case r.call.answered.Load():
		case r.program != nil:
			g.announceProgram(&keys, r.program)
		case r.frame != nil:
			g.announceFrame(&keys, r.frame)
		default:
			g.announceOps(&keys, r.request.Ops)
			for i := range r.parts {
				g.announceOps(&keys, r.parts[i].Query.Ops)
			}
		}
	}
	keys.Flush()
}

// prefetchFrame prefetches the first key of each command in a frame of operations.
func (g *group) prefetchFrame(commands []byte) {
	keys := g.replica.NewPrefetcher()
	g.announceFrame(&keys, commands)
	keys.Flush()
}

// prefetchProgram prefetches the keys of a program, or of a frame of programs.
func (g *group) prefetchProgram(p *batches.Program) {
	keys := g.replica.NewPrefetcher()
	g.announceProgram(&keys, p)
	keys.Flush()
}

func (g *group) announceFrame(keys *statestore.Prefetcher, commands []byte) {
	var first frame.Op
	for _, c := range frame.All(commands) {
		first.Cut(c.Body)
		g.announce(keys, shardmap.ShardID(c.Shard), first.Key)
	}
}

func (g *group) announceProgram(keys *statestore.Prefetcher, p *batches.Program) {
	if len(p.Parts) == 0 {
		for _, key := range p.Keys {
			g.announce(keys, g.server.shardOf(key), key)
		}
	}
	for i := range p.Parts {
		if part := &p.Parts[i]; len(part.Keys) > 0 {
			g.announce(keys, shardmap.ShardID(part.Shard), part.Keys[0])
		}
	}
}

func (g *group) announceOps(keys *statestore.Prefetcher, ops []machine.Op) {
	for i := range ops {
		if o := &ops[i]; !o.HasSpan() {
			g.announce(keys, g.server.shardOf(o.Key), o.Key)
		}
	}
}

func (g *group) announce(keys *statestore.Prefetcher, shard shardmap.ShardID, key []byte) {
	var buf [512]byte // Few keys are longer.
	owner, _, _, _ := g.machine.owned.now(shard)
	keys.Add(machine.AppendValueKey(buf[:0], shard, owner.incarnation, key))
}
