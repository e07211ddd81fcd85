package leader

import (
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Busy reports whether keys are held or waited for, or a transaction is not over. Otherwise a write may bypass the
// group, and the group needs no ticks.
func (g *Group) Busy() bool {
	return !g.keys.Idle() || len(g.decisions.byHome)+len(g.decisions.confirmed)+len(g.ready)+len(g.postponed) > 0
}

// Status has the present numbers of a group.
type Status struct {
	WaitingForShards, WaitingForLocks int // requests
	// OpenTxns lock keys here, or have participants that have not confirmed. A follower counts none.
	OpenTxns int
}

// Status returns the present numbers.
func (g *Group) Status() Status {
	all, _ := g.keys.Size()
	s := Status{WaitingForShards: g.waitingForShards()}
	s.WaitingForLocks = all - s.WaitingForShards
	if g.txns.led {
		s.OpenTxns = len(g.txns.open) + len(g.decisions.byHome)
	}
	return s
}

// TxnWait is a transaction that waits for the group of a shard.
type TxnWait struct {
	Since   time.Time // zero if this leader has not looked at it yet
	For     shardmap.ShardID
	Decided bool // here; otherwise this group waits for the decision
	Keys    int  // that it has locked here
}

// TxnWaits lists the transactions that wait for other groups.
func (g *Group) TxnWaits() (all []TxnWait) {
	for _, x := range g.holding() {
		if x.intent != nil {
			all = append(all, TxnWait{Since: x.doubt.since, For: x.intent.Home.Shard, Keys: len(x.Keys)})
		}
	}
	for _, x := range g.decisions.order {
		for i := range x.participants {
			if !x.participants[i].confirmed {
				all = append(all, TxnWait{Since: x.since, For: x.Participants[i].Shard, Decided: true})
			}
		}
	}
	return all
}
