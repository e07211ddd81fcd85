package shardkv

import (
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// prefetchFrame tells the store the first key of each command in a frame of operations.
func (g *group) prefetchFrame(commands []byte) {
	keys := g.replica.NewPrefetcher()
	var first frame.Op
	for _, c := range frame.All(commands) {
		first.Cut(c.Body)
		g.announce(&keys, shardmap.ShardID(c.Shard), first.Key)
	}
	keys.Flush()
}

// prefetchProgram does the same for a frame of programs.
func (g *group) prefetchProgram(p *batches.Program) {
	keys := g.replica.NewPrefetcher()
	for i := range p.Parts {
		if part := &p.Parts[i]; len(part.Keys) > 0 {
			g.announce(&keys, shardmap.ShardID(part.Shard), part.Keys[0])
		}
	}
	keys.Flush()
}

func (g *group) announce(keys *statestore.Prefetcher, shard shardmap.ShardID, key []byte) {
	var room [512]byte // few keys are longer
	owner, _, _, _ := g.machine.owned.now(shard)
	keys.Add(machine.AppendValueKey(room[:0], shard, owner.incarnation, key))
}
