package shardkv

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/watches"
)

// Stats holds counters since the server started, and current values.
type Stats struct {
	// Watches is the number of open watch streams.
	Watches int
	// WatchEvents counts the events sent.
	WatchEvents uint64
	// WatchesCompacted counts the watches of a shard that ended because the history no
	// longer had the next change.
	WatchesCompacted uint64
	// ShardsMoved counts the shards that arrived in groups led by this node.
	ShardsMoved uint64
	// Parked is the number of requests that wait for a moving shard.
	Parked int

	// TxnsCommitted counts the multi-shard transactions that a group led by this node has decided to commit.
	TxnsCommitted uint64
	// TxnBundles counts the commits that several of these transactions have shared.
	TxnBundles uint64
	// TxnsAborted counts the aborted multi-shard transactions that had locked keys in a
	// group led by this node.
	TxnsAborted uint64
	// TxnsOpen is the number of transactions that lock keys in a group led by this node, or whose
	// participants have not all confirmed the decision.
	TxnsOpen int
	// LockWaits counts the requests that had to wait for a locked key.
	LockWaits uint64
	// LockWaiting is the number of requests that wait for a locked key now.
	LockWaiting int

	Scans ScanStats
	Views ViewStats

	// BackedUp is the time of the last complete backup in Unix milliseconds. If the groups on this
	// node differ, it is the oldest of their times. It is 0 if none of them has a backup.
	BackedUp int64
	// SourceLag is how far the groups on this node are behind the source that they copy, as a standby cluster
	// or in an import. It is 0 if they copy none.
	SourceLag time.Duration
	// ExpiryLag is how long the oldest expired key on this node has waited for its removal. It is 0 if removal keeps up.
	ExpiryLag time.Duration
}

// stats are the counters behind Stats.
type stats struct {
	watches                                           watches.Counts
	shardsMoved                                       atomic.Uint64
	txnsCommitted, txnBundles, txnsAborted, lockWaits atomic.Uint64
}

// Stats returns the current values.
func (s *Server) Stats() Stats {
	stats := Stats{
		WatchEvents:      s.stats.watches.Events.Load(),
		WatchesCompacted: s.stats.watches.Compacted.Load(),
		ShardsMoved:      s.stats.shardsMoved.Load(),
		Watches:          s.watches.count(),
		TxnsCommitted:    s.stats.txnsCommitted.Load(),
		TxnBundles:       s.stats.txnBundles.Load(),
		TxnsAborted:      s.stats.txnsAborted.Load(),
		LockWaits:        s.stats.lockWaits.Load(),
		Scans:            s.scans.stats(),
		Views:            s.views.Stats(),
	}
	oldestBackupAt := int64(math.MaxInt64)
	s.groups.Range(func(_, g any) bool {
		if backupTime := g.(*group).machine.lastBackupAt.Load(); backupTime > 0 { // Skip a new group, which the next backup will include.
			oldestBackupAt = min(oldestBackupAt, backupTime)
		}
		if copiedUpTo := g.(*group).machine.closedState().CompleteUntil; copiedUpTo != 0 {
			stats.SourceLag = max(stats.SourceLag, time.Millisecond, s.now().Sub(time.UnixMilli(copiedUpTo)))
		}
		stats.ExpiryLag = max(stats.ExpiryLag, time.Duration(g.(*group).machine.expiryLag.Load()))
		g.(*group).addToStats(&stats)
		return true
	})
	if oldestBackupAt != math.MaxInt64 { // Otherwise no group has a backup.
		stats.BackedUp = oldestBackupAt
	}
	return stats
}

// recordMovedShard counts a shard that arrived here. pause is how long its requests waited, or 0
// if not known.
func (s *Server) recordMovedShard(pause time.Duration) {
	s.stats.shardsMoved.Add(1)
	if s.options.MovePaused != nil && pause > 0 {
		s.options.MovePaused(pause)
	}
}

// txnWaitReportMin is how long a transaction must have waited to be reported. Usually it takes
// milliseconds.
const txnWaitReportMin = time.Second

// TxnWaits summarizes the transactions of a group that wait for other groups. This node
// must lead the group.
func (s *Server) TxnWaits(id raft.GroupID) []*flotillav1.TxnWait {
	g := s.group(id)
	if g == nil || !g.isBusy.Load() {
		return nil
	}
	now := s.now()
	type waitKey struct {
		group   raft.GroupID
		decided bool
	}
	waits := make(map[waitKey]*flotillav1.TxnWait)
	addWait := func(since time.Time, shard shardmap.ShardID, decided bool, keys int) {
		if since.IsZero() || now.Sub(since) < txnWaitReportMin {
			return
		}
		key := waitKey{s.owner(shard), decided}
		w := waits[key]
		if w == nil {
			w = &flotillav1.TxnWait{Group: uint64(id), ForGroup: uint64(key.group), Decided: decided}
			waits[key] = w
		}
		w.Count++
		w.Keys += uint64(keys)
		w.LongestMs = max(w.LongestMs, now.Sub(since).Milliseconds())
	}
	var txnWaits []leader.TxnWait
	g.inspect(func(l *leader.Group) { txnWaits = l.TxnWaits() })
	for _, w := range txnWaits {
		addWait(w.Since, w.Shard, w.Decided, w.Keys)
	}
	var all []*flotillav1.TxnWait
	for _, w := range waits {
		all = append(all, w)
	}
	slices.SortFunc(all, func(a, b *flotillav1.TxnWait) int {
		if a.ForGroup == b.ForGroup && a.Decided != b.Decided {
			if a.Decided {
				return 1
			}
			return -1
		}
		return cmp.Compare(a.ForGroup, b.ForGroup)
	})
	return all
}

// LongestTxnWaits returns how long transactions have waited in groups that this node leads, by the group that they
// wait for.
func (s *Server) LongestTxnWaits() map[raft.GroupID]time.Duration {
	longest := make(map[raft.GroupID]time.Duration)
	host := s.host.Load()
	if host == nil {
		return longest
	}
	s.groups.Range(func(_, g any) bool {
		id := g.(*group).id
		if !g.(*group).isBusy.Load() || !g.(*group).leads() {
			return true
		}
		for _, w := range s.TxnWaits(id) {
			other := raft.GroupID(w.ForGroup)
			longest[other] = max(longest[other], time.Duration(w.LongestMs)*time.Millisecond)
		}
		return true
	})
	return longest
}

// addToStats adds the requests and transactions of a group to the stats.
func (g *group) addToStats(stats *Stats) {
	if !g.isBusy.Load() {
		return
	}
	g.inspect(func(l *leader.Group) {
		s := l.Status()
		stats.Parked += s.WaitingForShards
		stats.LockWaiting += s.WaitingForLocks
		stats.TxnsOpen += s.OpenTxns
	})
}

// add adds what a step has counted.
func (s *stats) add(c leader.Counts) {
	if c != (leader.Counts{}) {
		s.lockWaits.Add(c.LockWaits)
		s.txnsCommitted.Add(c.TxnsCommitted)
		s.txnBundles.Add(c.TxnBundles)
		s.txnsAborted.Add(c.TxnsAborted)
	}
}
