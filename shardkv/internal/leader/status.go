package leader

import (
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// IsBusy reports whether the group has locks, waiting requests or unfinished transactions. If it has none, writes may
// bypass Step, and the group needs no ticks.
func (g *Group) IsBusy() bool {
	return !g.lockTable.IsIdle() || len(g.decisions.byHome)+len(g.decisions.confirmed)+len(g.ready)+len(g.postponed) > 0
}

// Status is a snapshot of a group's gauges.
type Status struct {
	// WaitingForShards and WaitingForLocks count the requests that wait for a moving shard and for a lock.
	WaitingForShards, WaitingForLocks int
	// OpenTxns counts the transactions that lock keys here, or whose decision is not confirmed yet. It is 0 at a
	// follower.
	OpenTxns int
}

// Status returns the current gauges.
func (g *Group) Status() Status {
	waiters, _ := g.lockTable.Size()
	s := Status{WaitingForShards: g.waitingForShards()}
	s.WaitingForLocks = waiters - s.WaitingForShards
	if g.txns.wasLeader {
		s.OpenTxns = len(g.txns.byNumber) + len(g.decisions.byHome)
	}
	return s
}

// TxnWait is a transaction that waits for the group of a shard.
type TxnWait struct {
	// Since is when this leader began to wait. It is zero until the first tick.
	Since time.Time
	Shard shardmap.ShardID
	// Decided is true if this group has decided and waits for a confirmation. Otherwise it waits for the decision.
	Decided bool
	// Keys is the number of keys that the transaction has locked in this group.
	Keys int
}

// TxnWaits lists the transactions that wait for other groups.
func (g *Group) TxnWaits() (waits []TxnWait) {
	for _, txn := range g.holdingTxns() {
		if txn.intent != nil {
			waits = append(waits, TxnWait{Since: txn.inDoubt.firstSeenAt, Shard: txn.intent.Home.Shard, Keys: len(txn.Keys)})
		}
	}
	for _, d := range g.decisions.oldestFirst {
		for i := range d.participants {
			if !d.participants[i].hasConfirmed {
				waits = append(waits, TxnWait{Since: d.firstSentAt, Shard: d.Participants[i].Shard, Decided: true})
			}
		}
	}
	return waits
}
