package machine

import (
	"math"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recordBacklogs lets a recovery delete a value with pages, and applies programs and transactions within the backlog and
// after it. Some recoveries come before the backlog of the previous one has ended.
func recordBacklogs(t *testing.T, rec *recording) {
	r := newRig(t)
	r.assignShards(t, epoch, 3)
	rec.raiseLevel(t, r)
	rec.withTxnFields = true
	seq, id := uint64(0), uint64(0)
	nextSession := func() Session {
		seq++
		return Session{ID: SessionID{Client: 1, Birth: epoch}, Seq: seq, Lowest: seq}
	}
	// rewrite returns a part that replaces the value of a shard, if it is still what a read has found.
	rewrite := func(shard shardmap.ShardID) TxnPart {
		id++
		version := rec.apply(t, r, plain(shard, Op{Kind: OpGet, Key: []byte("large"), NoValue: true})).Results[0].Version
		ops := append(largeSet("large", id, 2), incr("n", 1), Op{Kind: OpSplice, Key: []byte("list"), Type: 2, Value: []byte("x")})
		return TxnPart{Shard: shard, Compares: versionCompares("large", version), Ops: ops}
	}
	// commit prepares a transaction, and commits it even if a compare has failed, as the lost replicas may have decided.
	commit := func(parts []TxnPart, meanwhile func()) {
		shard, s := parts[len(parts)-1].Shard, nextSession()
		rec.apply(t, r, &Prepare{Shard: shard, Session: s, Home: TxnNumber{Shard: 9, ID: s.ID, Seq: s.Seq}, Parts: parts})
		meanwhile()
		rec.recordStored(t, r)
		rec.apply(t, r, &Resolve{Number: TxnNumber{Shard: shard, ID: s.ID, Seq: s.Seq}, Verdict: VerdictComparesHold})
	}
	for range 60 {
		rec.apply(t, r, plain(0, rewrite(0).Ops...))
		lost := rewrite(0)
		backlog, backlogEnd := raft.Index(rec.pick(30)), raft.Index(0)
		lose := func() {
			backlogEnd = r.index + backlog
			r.lose(t, "large", backlog)
		}
		if rec.pick(3) == 0 {
			commit([]TxnPart{lost}, lose)
		} else {
			lose()
		}
		for range 6 {
			rec.time += int64(rec.pick(4))
			var parts []TxnPart
			for _, shard := range [][]shardmap.ShardID{{0}, {1}, {2}, {0, 1}, {1, 2}}[rec.pick(5)] {
				parts = append(parts, rewrite(shard))
			}
			if parts[0].Shard == 0 && r.index < backlogEnd && rec.pick(2) == 0 {
				parts[0] = lost // The lost leader still had the value.
			}
			switch rec.pick(4) {
			case 0:
				rec.apply(t, r, &ProgramBatch{Parts: parts})
			case 1:
				rec.apply(t, r, &ProgramBatch{Basis: Basis{AppliedIndex: r.index, From: rec.time, Until: math.MaxInt64}, Parts: parts})
			case 2:
				rec.apply(t, r, &Decide{Shard: parts[len(parts)-1].Shard, Session: nextSession(), Verdict: VerdictComparesHold, Parts: parts})
			default:
				commit(parts, func() {})
			}
			rec.recordStored(t, r)
		}
	}
	rec.apply(t, r, plain(3, get("large"))) // The group does not serve it.
}
