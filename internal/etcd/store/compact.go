package store

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// sweepAfterMs is how long history is kept after a compaction, so that slightly lagging watchers still get their
// events. It does not apply to an etcd that is short of space; see sweepAfterWrite.
const sweepAfterMs = 3000

// These limits keep a sweep short, because writes wait for it.
const (
	sweptChangesMax = 256
	sweptBytesMax   = 2 << 20
)

func (e *etcd) runCompact(q *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	switch {
	case q.Revision == 0 && e.compacted == 0:
		// etcd accepts this request too.
	case q.Revision <= e.compacted:
		return nil, rpctypes.ErrGRPCCompacted
	case q.Revision > e.revision:
		return nil, rpctypes.ErrGRPCFutureRev
	}
	e.compacted = q.Revision
	e.planSweep()
	return &pb.CompactionResponse{Header: e.header()}, nil
}

// planSweep plans a sweep up to the compacted revision, unless one is planned already or nothing is left to sweep.
func (e *etcd) planSweep() {
	if e.sweepAt == 0 && e.swept.revision < e.compacted {
		e.sweepTo = e.compacted
		e.sweepAt = e.now + sweepAfterMs
	}
}

// hurrySweep makes the planned sweep due, and extends it to the compacted revision.
func (e *etcd) hurrySweep() {
	if e.sweepAt == 0 {
		return
	}
	if e.swept.revision == e.sweepTo && e.sweepTo < e.compacted {
		// The sweep has kept some changes of this revision, which it can remove now.
		e.swept.number = 0
	}
	e.sweepTo = e.compacted
	e.sweepAt = min(e.sweepAt, e.now)
}

// sweepHistory goes through one batch of compacted history. Up to the revision sweepTo, it removes
// superseded changes and deletions. The changes of sweepTo itself are kept until the next sweep, because a watch may
// start at that revision.
func (e *etcd) sweepHistory(changesMax, bytesMax int) {
	if e.sweepAt == 0 || e.sweepAt > e.now {
		return
	}
	var changes []change
	size := 0
	from := e.swept
	e.swept = historyPosition{revision: e.sweepTo}
	e.sweepAt = 0
	e.history.Each(from.key(), historyPosition{revision: e.sweepTo + 1}.key(), func(positionKey, b []byte) bool {
		if len(changes) == changesMax || size > bytesMax {
			e.swept = positionOf(positionKey)
			e.sweepAt = e.now + 1
			return false
		}
		changes = append(changes, fromHistory(positionOf(positionKey), b))
		size += len(b)
		return true
	})
	size = e.tables.Bytes()
	for _, c := range changes {
		// Limit the removed bytes too, because small changes may have replaced large values.
		if size-e.tables.Bytes() > bytesMax {
			e.swept = c.position
			e.sweepAt = e.now + 1
			break
		}
		// The previous change can be in the same revision, because a transaction can change a key twice.
		if c.previous.revision < e.sweepTo {
			e.forget(c.key, c.previous)
		}
		if c.exists() {
			continue
		}
		if c.position.revision < e.sweepTo {
			e.forget(c.key, c.position)
		}
		deletedKey := indexKey(deletedKeys, c.key)
		if deletion, _ := e.index.Get(deletedKey); positionOf(deletion) == c.position {
			e.index.Delete(deletedKey)
		}
	}
	e.planSweep()
}
