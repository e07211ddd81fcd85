package store

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// sweepAfterMs is how long the history stays after a compaction. Watchers that are a moment behind still get their events then.
const sweepAfterMs = 3000

// Limits of one sweep. Writes wait for it.
const (
	sweptChangesMax = 256
	sweptBytesMax   = 2 << 20
)

func (e *etcd) runCompact(q *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	switch {
	case q.Revision == 0 && e.compacted == 0: // etcd accepts that
	case q.Revision <= e.compacted:
		return nil, rpctypes.ErrGRPCCompacted
	case q.Revision > e.revision:
		return nil, rpctypes.ErrGRPCFutureRev
	}
	e.compacted = q.Revision
	e.planSweep()
	return &pb.CompactionResponse{Header: e.header()}, nil
}

// planSweep plans a sweep up to the compacted revision, unless one is under way.
func (e *etcd) planSweep() {
	if e.sweepAt == 0 && e.swept.revision < e.compacted {
		e.sweepTo, e.sweepAt = e.compacted, e.now+sweepAfterMs
	}
}

// sweepHistory removes a part of what no revision needs any more: for each change up to sweepTo the one before it, and
// deletions. Those of sweepTo itself stay in the history until the next sweep, because a watcher may begin there.
func (e *etcd) sweepHistory() {
	if e.sweepAt == 0 || e.sweepAt > e.now {
		return
	}
	var found []change
	size, from := 0, e.swept
	e.swept, e.sweepAt = historyPosition{revision: e.sweepTo}, 0
	e.history.Each(from.key(), historyPosition{revision: e.sweepTo + 1}.key(), func(at, b []byte) bool {
		if len(found) == sweptChangesMax || size > sweptBytesMax {
			e.swept, e.sweepAt = placeOf(at), e.now+1
			return false
		}
		found, size = append(found, fromHistory(placeOf(at), b)), size+len(b)
		return true
	})
	size = e.tables.Bytes()
	for _, c := range found {
		if size-e.tables.Bytes() > sweptBytesMax { // small changes may have replaced large values
			e.swept, e.sweepAt = c.at, e.now+1
			break
		}
		if c.before.revision < e.sweepTo { // a transaction can change a key twice
			e.forget(c.key, c.before)
		}
		if c.exists() {
			continue
		}
		if c.at.revision < e.sweepTo {
			e.forget(c.key, c.at)
		}
		gone := indexed(goneKeys, c.key)
		if at, _ := e.index.Get(gone); placeOf(at) == c.at {
			e.index.Delete(gone)
		}
	}
	e.planSweep()
}
