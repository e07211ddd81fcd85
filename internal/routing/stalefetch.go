package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// A read of several groups (its parties) has two phases: it fetches the values, and then each leader checks that they have
// not changed. A stale fetch takes the values from a replica that may lag. It saves the read index, and is still
// linearizable: the leader's check passes only if no key has changed since the state that was fetched, however old that is.
// The check does not cover a refusal or a "too large" response, so the router repeats such a fetch.
//
// A read without a check is never stale, nor is one of a hidden record, whose deletion leaves no event. The price is
// that a read may need two attempts if another router has just written one of its keys.

const (
	// fetchStalenessMax bounds the age of a stale fetch. A replica whose last read index is older asks for a new one.
	// The bound keeps out replicas that a recovery has left behind: they may have write counts that the group has lost.
	fetchStalenessMax = 2 * time.Second
	// freshFetchesAfterMiss is how many fetches of a group are not stale after one was wasted, for example on outdated
	// values. A wasted fetch costs a whole attempt, so this bounds the loss to about 3 % if keys keep changing.
	freshFetchesAfterMiss = 32
)

// staleFetches decides how stale the fetches of one group may be.
type staleFetches struct {
	// writtenAt is when the router's last write to the group ended.
	writtenAt time.Time
	// freshLeft counts the fetches that must not be stale yet.
	freshLeft int
}

// nextStalenessMs returns the bound for the next fetch, or 0 if it must not be stale. The fetch includes the router's
// own writes, because callers often read what they have just written, and a follower learns of a commit late.
func (s *staleFetches) nextStalenessMs(now time.Time, hasWritesInFlight bool) uint32 {
	if s.freshLeft > 0 {
		s.freshLeft--
		return 0
	}
	if hasWritesInFlight {
		return 0
	}
	return uint32(min(now.Sub(s.writtenAt), fetchStalenessMax).Milliseconds())
}

// allowsStaleFetches reports whether a check will follow the fetches of a transaction, and will see every change. It
// does not see that a hidden record was deleted.
func (t *transaction) allowsStaleFetches() bool {
	q := t.call.Request
	isChecked := t.method == methodSnapshot && len(t.parties) > 1 && !q.GetSkipSnapshot()
	return isChecked && q.GetConsistency() == flotillav1.Consistency_LINEARIZABLE &&
		!slices.ContainsFunc(q.GetOps(), func(o *flotillav1.Op) bool { return keyname.IsHidden(o.GetGet().GetKey()) })
}

// fetchStalenessMs returns the bound for the next attempt of a call, or 0 unless that is a stale fetch.
func (g *groupRoute) fetchStalenessMs(now time.Time, c *Call) uint32 {
	if c.party == nil || !c.party.txn.fetchesValues() || !c.party.txn.reads.mayBeStale || c.history.hasFailed {
		return 0
	}
	return g.local.stale.nextStalenessMs(now, g.local.writes > 0)
}

// pauseStaleFetches records that the stale fetches of some groups were wasted.
func (r *routes) pauseStaleFetches(parties ...*party) {
	for _, p := range parties {
		if g := r.group(p.group); g != nil {
			g.local.stale.freshLeft = freshFetchesAfterMiss
		}
	}
}
