package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A shared transaction is a two-phase commit whose locks exclude no other shared one; see flotillav1.Txn.Shared. All groups
// with keys are participants, and the home has none. That takes two more log entries, which pays only for a bundle, or if keys
// are in demand. If the home fails, the transaction takes ordinary locks instead.

const (
	// sharedHome is the shard that decides all shared transactions.
	sharedHome shardmap.ShardID = 0
	// sharedAfterConflict is how many lone transactions are shared after one has met a lock.
	sharedAfterConflict = 128
)

// addSharedHome makes an attempt shared, if it can be and if that pays.
func (t *transaction) addSharedHome(now time.Time, r *Router) {
	routes := &r.routes
	if t.isShared = false; len(t.parties) < 2 || t.avoidsSharedHome || !t.call.mayShare(routes) {
		return
	}
	probeSharedHome(now, r)
	// A silent home may be down, and must not delay a transaction on other groups.
	pays := t.bundle != nil || routes.sharedLeft > 0
	if t.isShared = pays && routes.hasAnswered(now, routes.owner(sharedHome)); !t.isShared {
		return
	}
	routes.sharedLeft = max(routes.sharedLeft-1, 0)
	empty := &part{wire: &flotillav1.TxnPart{Shard: uint64(sharedHome)}, group: routes.owner(sharedHome)}
	t.parties = append(t.parties, &party{txn: t, group: empty.group, parts: []*part{empty}})
}

// probeSharedHome sends the home an empty read if it will soon count as silent. In a large cluster, few other requests go there.
func probeSharedHome(now time.Time, r *Router) {
	const every = answerAgeMax / 2
	if r.routes.hasAnswered(now.Add(every), r.routes.owner(sharedHome)) || now.Sub(r.routes.sharedProbedAt) < every {
		return
	}
	if home := r.routes.group(r.routes.owner(sharedHome)); home != nil && !home.answeredAt.Before(r.routes.sharedProbedAt) {
		r.routes.sharedSilentSince = now
	}
	r.routes.sharedProbedAt = now
	probe := &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{{Shard: uint64(sharedHome)}}}
	c := &Call{
		Request: &flotillav1.Request{Txn: probe}, Deadline: now.Add(releaseTimeout),
		kind: kindRead, shard: sharedHome, internal: true, callProgress: newProgress(),
	}
	c.history.notLocal = true
	r.timers.set(c, c.Deadline)
	r.start(now, c)
}

// awaitsSharedHome reports whether a transaction that has met a lock should wait for a probe instead. It does only
// while the home has been silent for a short time.
func (t *transaction) awaitsSharedHome(now time.Time, routes *routes) bool {
	isProbeYoung := now.Sub(routes.sharedSilentSince) < answerAgeMax/2 && !routes.hasAnswered(now, routes.owner(sharedHome))
	return isProbeYoung && !t.avoidsSharedHome && t.call.mayShare(routes)
}

func (c *Call) mayShare(routes *routes) bool {
	q := c.Request
	onlyOps := len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) == 0 && q.GetTicket() == 0
	return q.GetShared() && onlyOps && c.Lane.mayShare() && routes.current.Level >= protocol.Level9 && !slices.ContainsFunc(q.GetOps(), needsLock)
}

func needsLock(op *flotillav1.Op) bool { return !wire.MayShare(op) }
