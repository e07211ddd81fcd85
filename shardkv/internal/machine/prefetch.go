package machine

import (
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Operations are applied one after the other. If each waited for the disk, a group could apply only a few thousand a
// second. So the store is told first which keys they will read. Nothing here affects a result.

// prefetchFrame tells the store which keys the commands of a frame will read.
func (m *Machine) prefetchFrame(commands []byte, f *frameMemory) {
	if !m.replica.WaitsForDisk() {
		return
	}
	prefetcher := m.replica.NewPrefetcher()
	for _, c := range frame.Commands(commands) {
		ops, _ := AppendOps(f.ops[:0], c)
		m.prefetchPart(&prefetcher, &TxnPart{Shard: shardmap.ShardID(c.Shard), Ops: ops})
	}
	prefetcher.Flush()
}

// prefetchParts tells the store which keys the parts of a transaction will read. It assumes that the compares hold.
func (m *Machine) prefetchParts(parts ...TxnPart) {
	if !m.replica.WaitsForDisk() {
		return
	}
	prefetcher := m.replica.NewPrefetcher()
	for i := range parts {
		m.prefetchPart(&prefetcher, &parts[i])
	}
	prefetcher.Flush()
}

func (m *Machine) prefetchPart(prefetcher *statestore.Prefetcher, part *TxnPart) {
	sh := m.shards[part.Shard]
	if sh == nil {
		return
	}
	var keyBuf [512]byte // Few keys are longer.
	for i := range part.Compares {
		prefetcher.Add(AppendValueKey(keyBuf[:0], sh.ID, sh.Incarnation, part.Compares[i].Key))
	}
	for i := range part.Ops {
		if o := &part.Ops[i]; !o.isBlindWrite() && !o.HasSpan() && !o.Shrinks {
			prefetcher.Add(AppendValueKey(keyBuf[:0], sh.ID, sh.Incarnation, o.Key))
		}
	}
}

// prefetchItems tells the store which keys a page of changes will overwrite. The target of a move must read each old
// record, to take it out of the digest.
func prefetchItems(replica *statestore.Replica, sh *Shard, items []MoveItem) {
	if !replica.WaitsForDisk() {
		return
	}
	prefetcher := replica.NewPrefetcher()
	var keyBuf [512]byte // Few keys are longer.
	for i := range items {
		if items[i].Kind == kindValue {
			prefetcher.Add(AppendValueKey(keyBuf[:0], sh.ID, sh.Incarnation, items[i].Name))
		}
	}
	prefetcher.Flush()
}
