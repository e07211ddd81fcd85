package requests

import (
	"fmt"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// Commands returns what requests count against the rate of their user: one for each operation, or for each command of
// a frame. Probes count nothing, and neither do the steps that only check or end a transaction.
func Commands(all ...*flotillav1.Request) (sum int) {
	for _, q := range all {
		if isProbe(q) {
			continue
		}
		n := max(len(q.GetOps()), len(q.GetOtherwise()))
		for _, p := range q.GetTxn().GetParts() {
			if isCharged(q.Txn.Step, p) {
				n += max(len(p.GetOps()), len(p.GetOtherwise()), 1)
			}
		}
		for _, c := range frame.Commands(q.GetFrame()) {
			if !c.IsSkipped() {
				n++
			}
		}
		if n == 0 && q.GetTxn() == nil && !isFreeStep(q.GetSnapshot()) {
			n = 1
		}
		sum += n
	}
	return sum
}

// isFreeStep reports whether a step of a snapshot is cheap. At the leader, HOLD takes a read index and CUT a log entry.
func isFreeStep(s *flotillav1.Snapshot) bool {
	switch s.GetStep() {
	case flotillav1.Snapshot_READ:
		return false
	case flotillav1.Snapshot_HOLD, flotillav1.Snapshot_CUT:
		return s.Spare
	}
	return true
}

// isCharged reports whether a part of a transaction counts against the rate. A part of a READ is free if it has no keys,
// or only checks keys that an earlier READ has paid for.
func isCharged(step flotillav1.Txn_Step, p *flotillav1.TxnPart) bool {
	if step != flotillav1.Txn_READ {
		return true
	}
	return !p.GetCheck() && len(p.GetOps()) > 0
}

// ClearID returns a number that the requests of one Clear of a Go client share. It returns false for other requests.
func ClearID(q *flotillav1.Request) (id uint64, isClear bool) {
	if len(q.GetOps()) != 1 || Commands(q) != 1 || q.Ops[0].GetClear().GetBeganMs() == 0 {
		return 0, false
	}
	c := q.Ops[0].GetClear()
	return xxhash.Sum64(fmt.Appendf(nil, "%d %q %q %q", c.BeganMs, c.Prefix, c.Start, c.End)), true
}

func isProbe(q *flotillav1.Request) bool {
	return len(q.GetOps())+len(q.GetFrame()) == 0 && wire.IsProbe(q)
}

// CommandsRun returns how many of the commands of a request the response uses up. The others count when the client
// sends them again, or have been counted before.
func CommandsRun(r *flotillav1.Response, commands int) int {
	switch r.Code {
	case flotillav1.Code_NOT_LEADER, flotillav1.Code_MOVED, flotillav1.Code_ELSEWHERE, flotillav1.Code_UNAVAILABLE,
		flotillav1.Code_NO_QUORUM, flotillav1.Code_BUSY, flotillav1.Code_SESSION_EXPIRED:
		return 0
	}
	if r.Replayed {
		return 0
	}
	if len(r.Frame) == 0 {
		return commands
	}
	answered := 0
	for answer, rest, ok := frame.CutAnswer(r.Frame); ok; answer, rest, ok = frame.CutAnswer(rest) {
		if len(answer) > 0 {
			answered++
		}
	}
	return min(answered, commands)
}

// TrimFrame makes the group refuse all but the first commands of a frame, so that it does not use up the rate of its
// user for long. The client sends the others again one by one.
func TrimFrame(q *flotillav1.Request, commandsMax int) {
	for i, c := range frame.Commands(q.GetFrame()) {
		if i >= commandsMax {
			c.Skip()
		}
	}
}

// Exemption says whether a request may pass those that wait for the rate of their user.
type Exemption uint8

const (
	// NotExempt is for ordinary requests.
	NotExempt Exemption = iota
	// Free is for requests that cannot carry a command: probes, renewals of owners, steps that only keep a transaction
	// alive or end it, and most steps of a snapshot.
	Free
	// LaterStep is for a step that claims to continue a transaction, and has operations.
	LaterStep
	// LockRenewal is for a write that keeps an existing place in the queue of a lock, or claims the lock.
	LockRenewal
)

func renewsLock(put *flotillav1.Put) bool {
	mustExist := put.GetCondition() == flotillav1.Put_IF_PRESENT || (put.GetCondition() == flotillav1.Put_IF_VERSION && put.Version != 0)
	return mustExist && put.TtlMs > 0 && lockqueue.IsKey(put.Key)
}

// ExemptionOf returns the exemption of a request of the named user.
func ExemptionOf(user string, q *flotillav1.Request) Exemption {
	txn := q.GetTxn()
	switch {
	case isProbe(q), q.GetWaitToken() != 0, isFreeStep(q.GetSnapshot()):
		return Free
	case len(q.GetFrame())+len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) > 0:
		return NotExempt
	case txn == nil && len(q.GetOps()) == 1 && (renewsOwnLease(user, q.Ops[0]) || renewsOwnLease("", q.Ops[0])):
		return Free
	case txn == nil && len(q.GetOps()) == 1 && renewsLock(q.Ops[0].GetPut()):
		return LockRenewal
	case txn == nil || len(q.GetOps()) > 0:
		return NotExempt
	}
	switch txn.Step {
	case flotillav1.Txn_RESOLVE, flotillav1.Txn_ASK, flotillav1.Txn_LIFT:
		if len(txn.Parts) == 0 {
			return Free
		}
	case flotillav1.Txn_PREPARE:
		// If an earlier step has left a debt, waiting for it would abort every attempt of the transaction.
		if txn.HoldsLocks && len(txn.Parts) == 0 {
			return Free
		} else if txn.HoldsLocks {
			return LaterStep
		}
	case flotillav1.Txn_DECIDE:
		if len(txn.Participants) > 0 {
			return LaterStep
		}
	case flotillav1.Txn_READ:
		if Commands(q) == 0 {
			return LaterStep
		}
	}
	return NotExempt
}
