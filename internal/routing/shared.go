package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A shared transaction is a two-phase commit whose locks exclude no other shared one; see flotillav1.Txn.Shared. All groups
// with keys are participants, and the home has none. If that home fails, the transaction takes ordinary locks instead.

// sharedHome is the shard that decides all shared transactions.
const sharedHome shardmap.ShardID = 0

// addSharedHome makes an attempt shared, if it can be.
func (t *transaction) addSharedHome(now time.Time, routes *routes) {
	home := routes.group(routes.owner(sharedHome))
	t.isShared = t.mayShare() && routes.current.Level >= protocol.Level9 && home != nil && len(home.members) > 0 &&
		// A silent home may be down. Only a conflict shows that it is worth the wait for a probe.
		(now.Sub(home.answeredAt) <= answerAgeMax || t.isSequential)
	if t.isShared {
		empty := &part{wire: &flotillav1.TxnPart{Shard: uint64(sharedHome)}, group: routes.owner(sharedHome)}
		t.parties = append(t.parties, &party{txn: t, group: empty.group, parts: []*part{empty}})
	}
}

func (t *transaction) mayShare() bool {
	q := t.call.Request
	onlyOps := len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) == 0 && q.GetTicket() == 0
	return q.GetShared() && onlyOps && len(t.parties) > 1 && !t.avoidsSharedHome && !slices.ContainsFunc(q.GetOps(), needsLock)
}

// needsLock is false for the writes that return no value, and whose success does not matter or depends on no other write.
func needsLock(op *flotillav1.Op) bool {
	return needsOwnTxn(op) || (op.GetMustSucceed() && (op.GetIncr() != nil || op.GetAppend() != nil))
}
