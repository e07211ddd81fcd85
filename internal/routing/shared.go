package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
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
func (t *transaction) addSharedHome(now time.Time, routes *routes) {
	pays := t.bundle != nil || routes.sharedLeft > 0
	// A silent home may be down. Only a conflict is worth the wait for a probe.
	mayAnswer := routes.hasAnswered(now, routes.owner(sharedHome)) || (t.isSequential && routes.hasMembers(routes.owner(sharedHome)))
	if t.isShared = pays && mayAnswer && len(t.parties) > 1 && !t.avoidsSharedHome && t.call.mayShare(routes); !t.isShared {
		return
	}
	routes.sharedLeft = max(routes.sharedLeft-1, 0)
	empty := &part{wire: &flotillav1.TxnPart{Shard: uint64(sharedHome)}, group: routes.owner(sharedHome)}
	t.parties = append(t.parties, &party{txn: t, group: empty.group, parts: []*part{empty}})
}

func (c *Call) mayShare(routes *routes) bool {
	q := c.Request
	onlyOps := len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) == 0 && q.GetTicket() == 0
	return q.GetShared() && onlyOps && c.Lane.mayShare() && routes.current.Level >= protocol.Level9 && !slices.ContainsFunc(q.GetOps(), needsLock)
}

// needsLock is false for the writes that return no value, and whose success does not matter or depends on no other write.
func needsLock(op *flotillav1.Op) bool {
	return needsOwnTxn(op) || (op.GetMustSucceed() && (op.GetIncr() != nil || op.GetAppend() != nil))
}
