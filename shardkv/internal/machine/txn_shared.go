package machine

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The locks of a shared transaction, called marks, exclude everything but other marks. So such transactions never queue on a
// key. All of them have the same home, whose log decides their order. Each participant resolves them in that order, and runs
// their operations only then. They need feature level 9.

// SharedHome is the shard that decides all shared transactions.
const SharedHome shardmap.ShardID = 0

// Turn is the place of a shared transaction among those of one participant.
type Turn struct {
	Group raft.GroupID
	// After is the Prepare of the group's previous transaction. It is zero if the home has forgotten all earlier ones.
	After TxnNumber
}

// MayShare reports whether an operation can be part of a shared transaction. Its key may change between Prepare and Resolve,
// so it must not return a value, whose size Prepare could not limit. If it must succeed, that must not depend on other marks.
func (o *Op) MayShare() bool {
	switch o.Kind {
	case OpPut:
		return !o.returnsValue() && (!o.MustSucceed || o.Condition == putAlways)
	case OpDelete:
		return !o.returnsValue()
	case OpIncr, OpAppend, OpExpire:
		return !o.MustSucceed
	}
	return false
}

// refuseShared returns the refusal of a step that is not valid for a shared transaction, or nil.
func refuseShared(m *Machine, home shardmap.ShardID, parts []TxnPart) *Answer {
	if m.state.Level < protocol.Level9 {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d has not got the feature level for shared transactions", m.group))
	}
	needsLocks := func(p TxnPart) bool {
		return len(p.Compares)+len(p.Otherwise) > 0 || slices.ContainsFunc(p.Ops, func(o Op) bool { return !o.MayShare() })
	}
	if home != SharedHome || slices.ContainsFunc(parts, needsLocks) {
		return Refuse(CodeInvalid, "a shared transaction must be decided in shard 0, and have only writes that return no value")
	}
	return nil
}

// blocksMarks reports whether a part of a shared transaction meets a lock that is no mark.
func (sh *Shard) blocksMarks(p *TxnPart) bool {
	return sh.writesInLockedSpan(p.Ops) || slices.ContainsFunc(p.Ops, func(o Op) bool {
		l, isLocked := sh.locks[string(o.Key)]
		return isLocked && l.marks == 0
	})
}

// takeTurns puts a new decision behind all others. groups has the group of each participant.
func (t *txns) takeTurns(d *Decision, groups []raft.GroupID) {
	d.Order, d.Turns = 1, make([]Turn, len(groups))
	if n := len(t.shared); n > 0 {
		d.Order += t.shared[n-1].Order
	}
	// unplaced maps each group whose previous transaction is still unknown to its participant.
	unplaced := make(map[raft.GroupID]int, len(groups))
	for i, group := range groups {
		d.Turns[i].Group, unplaced[group] = group, i
	}
	for n := len(t.shared) - 1; n >= 0 && len(unplaced) > 0; n-- {
		for j, turn := range t.shared[n].Turns {
			if i, ok := unplaced[turn.Group]; ok {
				d.Turns[i].After = t.shared[n].Participants[j]
				delete(unplaced, turn.Group)
			}
		}
	}
}

// byOrder sorts shared decisions as they were made, and others by their numbers.
func byOrder(a, b *Decision) int {
	return cmp.Or(cmp.Compare(a.Order, b.Order), a.Home.compare(b.Home))
}

// refuseOutOfTurn returns a refusal if a commit has come too early. The previous transaction has waited for its own turn, so
// all earlier ones are resolved if that is.
func (t *txns) refuseOutOfTurn(intent *Intent, c *Resolve) *Answer {
	if intent.IsShared && c.Verdict != VerdictAborted && (!c.HasTurn || t.intents[c.After] != nil) {
		return Refuse(CodeBusy, "an earlier shared transaction has to be resolved first")
	}
	return nil
}

// removeExpiredMarked removes the keys that a shared transaction finds expired. One with an earlier time may follow it, and
// must not find them alive.
func removeExpiredMarked(m *Machine, b *statestore.Batch, intent *Intent) error {
	for _, p := range intent.Parts {
		sh := m.shards[p.Shard]
		v := m.viewOf(b, sh)
		v.time = intent.Time
		for i := range p.Ops {
			if p.Ops[i].isBlindWrite() {
				continue
			}
			// The key's entry in the expiry index may stay, because entries may be outdated.
			r, exists, err := v.get(p.Ops[i].Key)
			if err == nil && !exists && r.Expires != 0 {
				err = removeExpiredKey(m, b, sh, p.Ops[i].Key, &r)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

const (
	// sharedFlag is set in the stored verdict of an intent or a decision, and in that of a Decide.
	sharedFlag = 32
	// prepareIsShared takes the place of prepareWantsResults.
	prepareIsShared = 2
)

func (decision *Decision) encodeTurns(e *encoder) {
	e.uint(decision.Order)
	for _, turn := range decision.Turns {
		e.uint(uint64(turn.Group))
		turn.After.encode(e)
	}
}

func (decision *Decision) decodeTurns(d *decoder) {
	decision.Order, decision.Turns = d.uint(), make([]Turn, len(decision.Participants))
	for i := range decision.Turns {
		decision.Turns[i] = Turn{Group: raft.GroupID(d.uint()), After: decodeTxnNumber(d)}
	}
}
