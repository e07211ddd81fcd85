package store

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// etcd's Compact call only records a revision. Sweeps then delete the history before it, a little at a time.

// sweepAfterMs is how long history is kept after a compaction, so that slightly lagging watchers still get their events. It
// does not apply to an etcd that is short of space; see sweepAfterWrite.
const sweepAfterMs = 3000

// These limits keep a sweep short, because writes wait for it. A sweep works in rounds. Neighbouring changes share their
// pages, so it can afford many rounds of them, but only one or two of scattered changes.
const (
	// sweptChangesMax limits the changes of one round.
	sweptChangesMax = 256
	// No further round begins once a sweep has used this many bytes or pages.
	sweptBytesMax = 2 << 20
	sweptPagesMax = 512
)

// sweepRoundsMax limits the processor time of a sweep. Tests lower it.
var sweepRoundsMax = 32

// backdateMs makes a sweep due at once. The state machine rounds its time down to 100 ms when it looks for due keys.
const backdateMs = 100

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

// sweepInRounds removes as much compacted history as one sweep may. If some is left, the next sweep follows within
// 100 ms, which leaves the group time for its clients. If the etcd is short of space, it follows at once.
func (e *etcd) sweepInRounds() {
	pagesBefore, bytesLeft := keyspace.PagesUsed(e.tables), sweptBytesMax
	for round := 1; ; round++ {
		usedBytes, hasMore := e.sweepHistory(sweptChangesMax, bytesLeft)
		if !hasMore {
			return
		}
		bytesLeft -= usedBytes
		if round == sweepRoundsMax || bytesLeft <= 0 || keyspace.PagesUsed(e.tables)-pagesBefore >= sweptPagesMax {
			break
		}
		e.sweepAt = e.now
	}
	if e.isShortOfSpace() {
		e.sweepAt = e.now - backdateMs
	}
}

// sweepHistory goes through one round of compacted history. Up to the revision sweepTo, it removes
// superseded changes and deletions. The changes of sweepTo itself are kept until the next compaction, because a watch may
// start at that revision.
//
// usedBytes is what it has read or removed, whichever is more. hasMore is true if it has stopped at a limit.
func (e *etcd) sweepHistory(changesMax, bytesMax int) (usedBytes int, hasMore bool) {
	if e.sweepAt == 0 || e.sweepAt > e.now {
		return 0, false
	}
	var changes []change
	readBytes := 0
	from := e.swept
	e.swept = historyPosition{revision: e.sweepTo}
	e.sweepAt = 0
	e.history.Each(from.key(), historyPosition{revision: e.sweepTo + 1}.key(), func(positionKey, b []byte) bool {
		if len(changes) == changesMax || readBytes > bytesMax {
			e.swept = positionOf(positionKey)
			e.sweepAt = e.now + 1
			return false
		}
		changes = append(changes, fromHistory(positionOf(positionKey), b))
		readBytes += len(b)
		return true
	})
	size := e.tables.Bytes()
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
	hasMore = e.sweepAt != 0
	e.planSweep()
	return max(readBytes, size-e.tables.Bytes()), hasMore
}
