package machine

import (
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Operations are applied one after the other. If each waited for the disk, a group could apply only a few thousand a
// second. So the store is told first which keys they will read. Nothing here affects a result.

// prefetchFrame announces the keys that the commands of a frame will read.
func (m *Machine) prefetchFrame(commands []byte, f *frameMemory) {
	if !m.replica.WaitsForDisk() {
		return
	}
	keys := m.replica.NewPrefetcher()
	for _, c := range frame.All(commands) {
		ops, _ := AppendOps(f.ops[:0], c)
		m.announce(&keys, &TxnPart{Shard: shardmap.ShardID(c.Shard), Ops: ops})
	}
	keys.Flush()
}

// prefetchParts does the same for a transaction. It expects the compares to hold.
func (m *Machine) prefetchParts(parts ...TxnPart) {
	if !m.replica.WaitsForDisk() {
		return
	}
	keys := m.replica.NewPrefetcher()
	for i := range parts {
		m.announce(&keys, &parts[i])
	}
	keys.Flush()
}

func (m *Machine) announce(keys *statestore.Prefetcher, part *TxnPart) {
	sh := m.shards[part.Shard]
	if sh == nil {
		return
	}
	var room [512]byte // Few keys are longer.
	for i := range part.Compares {
		keys.Add(AppendValueKey(room[:0], sh.ID, sh.Incarnation, part.Compares[i].Key))
	}
	for i := range part.Ops {
		if o := &part.Ops[i]; !o.blind() && !o.HasSpan() && !o.Shrinks {
			keys.Add(AppendValueKey(room[:0], sh.ID, sh.Incarnation, o.Key))
		}
	}
}
