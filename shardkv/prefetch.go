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
	prefetcher := g.replica.NewPrefetcher()
	for _, r := range batch {
		switch {
		case r.call.answered.Load():
		case r.program != nil:
			g.addProgramKeys(&prefetcher, r.program)
		case r.frame != nil:
			g.addFrameKeys(&prefetcher, r.frame)
		default:
			g.addOpKeys(&prefetcher, r.request.Ops)
			for i := range r.parts {
				g.addOpKeys(&prefetcher, r.parts[i].Query.Ops)
			}
		}
	}
	prefetcher.Flush()
}

// prefetchFrame prefetches the first key of each command in a frame of operations.
func (g *group) prefetchFrame(commands []byte) {
	prefetcher := g.replica.NewPrefetcher()
	g.addFrameKeys(&prefetcher, commands)
	prefetcher.Flush()
}

// prefetchProgram prefetches the keys of a program (Redis commands that run together), or of a frame of programs.
func (g *group) prefetchProgram(p *batches.Program) {
	prefetcher := g.replica.NewPrefetcher()
	g.addProgramKeys(&prefetcher, p)
	prefetcher.Flush()
}

func (g *group) addFrameKeys(prefetcher *statestore.Prefetcher, commands []byte) {
	var firstOp frame.Op
	for _, c := range frame.Commands(commands) {
		firstOp.Cut(c.Body)
		g.addKey(prefetcher, shardmap.ShardID(c.Shard), firstOp.Key)
	}
}

func (g *group) addProgramKeys(prefetcher *statestore.Prefetcher, p *batches.Program) {
	if len(p.Parts) == 0 {
		for _, key := range p.Keys {
			g.addKey(prefetcher, g.server.shardOf(key), key)
		}
	}
	for i := range p.Parts {
		if part := &p.Parts[i]; len(part.Keys) > 0 {
			g.addKey(prefetcher, shardmap.ShardID(part.Shard), part.Keys[0])
		}
	}
}

func (g *group) addOpKeys(prefetcher *statestore.Prefetcher, ops []machine.Op) {
	for i := range ops {
		if o := &ops[i]; !o.HasSpan() {
			g.addKey(prefetcher, g.server.shardOf(o.Key), o.Key)
		}
	}
}

func (g *group) addKey(prefetcher *statestore.Prefetcher, shard shardmap.ShardID, key []byte) {
	var buf [512]byte // Few keys are longer.
	shardState, _, _, _ := g.machine.owned.current(shard)
	prefetcher.Add(machine.AppendValueKey(buf[:0], shard, shardState.incarnation, key))
}
