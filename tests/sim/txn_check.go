package sim

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/testkit/cycles"
	"github.com/flotilla-kv/flotilla/raft"
)

// checkOneMoment checks the property One Moment: all reads of a transaction see the same point in time.
func (hc *historyChecker) checkOneMoment() {
	// amounts maps each token to the amount of its transfer.
	amounts := make(map[string]int64)
	for _, o := range hc.history.ops {
		if o.kind == opAppend {
			amounts[o.value] = o.delta
		}
	}
	balances := hc.balancesAfter(amounts)
	for _, o := range hc.history.ops {
		if o.kind != opTxn || o.outcome != outcomeOK {
			continue
		}
		ran, _ := o.branches()
		reads := make(map[string]*op)
		for _, part := range ran {
			if part.kind == opGet {
				reads[part.key] = part
			}
		}
		hc.checkCompares(o, reads)
		hc.checkIncrements(o, ran, balances)
		if len(reads) == len(ran) {
			hc.checkSum(o, reads)
			hc.checkBalances(o, reads, amounts)
			hc.checkCreated(o, reads)
		}
	}
}

// balancesAfter maps the token of each transfer to the balance that it has left, by the longest lists that were read.
func (hc *historyChecker) balancesAfter(amounts map[string]int64) map[string]int64 {
	lists := make(map[string]string)
	for _, o := range hc.history.ops {
		if o.kind == opGet && o.outcome == outcomeOK && o.key[0] == 'j' && len(o.result) > len(lists[o.key]) {
			lists[o.key] = o.result
		}
	}
	balances := make(map[string]int64)
	for _, list := range lists {
		sum := int64(0)
		for token := range strings.SplitAfterSeq(list, ",") {
			sum += amounts[token]
			balances[token] = sum
		}
	}
	return balances
}

// checkIncrements checks that a transfer has returned the balances that it has left. They may come from a forecast.
func (hc *historyChecker) checkIncrements(o *op, ran []*op, balances map[string]int64) {
	for i, part := range ran {
		if part.kind != opIncr || part.key[0] != 'a' {
			continue
		}
		// The next operation appends the token.
		if want, wasRead := balances[ran[i+1].value]; wasRead && part.balance() != want {
			hc.fail("One Moment", "operation %d returns balance %s of %s, but has left %d: %s", o.id, part.result, part.key, want, o)
		}
	}
}

// checkCompares checks that the transaction took the right branch.
func (hc *historyChecker) checkCompares(o *op, reads map[string]*op) {
	if len(o.compares) == 0 {
		if !o.conditionsHeld {
			hc.fail("One Moment", "operation %d has no conditions, but they did not hold", o.id)
		}
		return
	}
	if !o.conditionsHeld {
		for _, c := range o.compares {
			if !c.holds(reads[c.key]) {
				return
			}
		}
		hc.fail("One Moment", "operation %d was refused although all its conditions held: %s", o.id, o)
		return
	}
	for _, c := range o.compares {
		for _, part := range o.then {
			before, _ := strconv.ParseInt(c.value, 10, 64)
			if part.kind == opIncr && part.key == c.key && part.result != strconv.FormatInt(before+part.delta, 10) {
				hc.fail("One Moment", "operation %d changed %s to %s, but it was to run only if the value before was %q", o.id, c.key, part.result, c.value)
			}
		}
	}
}

// checkSum checks that the balances of all accounts add up to 0.
func (hc *historyChecker) checkSum(o *op, reads map[string]*op) {
	sum := int64(0)
	for account := range hc.txns.accounts {
		read := reads[fmt.Sprint("a", account)]
		if read == nil {
			return
		}
		sum += read.balance()
	}
	if sum != 0 {
		hc.fail("One Moment", "operation %d reads accounts whose sum is %d: %s", o.id, sum, o)
	}
}

// checkBalances checks that each balance equals the sum of the transfers in the account's list.
func (hc *historyChecker) checkBalances(o *op, reads map[string]*op, amounts map[string]int64) {
	for account := range hc.txns.accounts {
		balance, list := reads[fmt.Sprint("a", account)], reads[fmt.Sprint("j", account)]
		if balance == nil || list == nil {
			continue
		}
		sum := int64(0)
		for token := range strings.SplitAfterSeq(list.result, ",") {
			sum += amounts[token]
		}
		if sum != balance.balance() {
			hc.fail("One Moment", "operation %d reads balance %s of account %d, but the sum of its transfers is %d: %s", o.id, balance.result, account, sum, o)
		}
	}
}

// checkCreated checks that the keys n0, n1 and so on appear and disappear together.
func (hc *historyChecker) checkCreated(o *op, reads map[string]*op) {
	var first *op
	for keyIndex := range hc.txns.accounts {
		read := reads[fmt.Sprint("n", keyIndex)]
		if read == nil {
			return
		}
		if first == nil {
			first = read
		}
		if read.present != first.present || read.result != first.result {
			hc.fail("One Moment", "operation %d reads %s as %q and %s as %q, which are written and deleted together", o.id, first.key, first.result, read.key, read.result)
		}
	}
}

// checkCycles checks Strict Serializability of all transactions and single-key operations.
//
// If the run has backups, it then checks the property Backup, which treats each backup as one more read. That property
// is weaker, because each group reaches a backup's cut by its own clock. The order of the transactions must respect
// each client's own order, but it need not respect real time.
func (hc *historyChecker) checkCycles() {
	if anomaly := cycles.Check(hc.cycleTxns(false /* withBackups */)); anomaly != nil {
		hc.fail("Strict Serializability", "%v", anomaly)
	}
	if hc.counts.Backups+hc.counts.Views == 0 {
		return
	}
	if anomaly := cycles.Check(hc.cycleTxns(true /* withBackups */)); anomaly != nil {
		hc.fail("Backup", "%v", anomaly)
	}
}

// cycleTxns converts the history for the cycle checker, with or without backups.
func (hc *historyChecker) cycleTxns(withBackups bool) (txns []cycles.Txn) {
	for _, o := range hc.history.ops {
		isExcludedBackup := o.backup && !withBackups
		isFailedRead := !o.writes() && o.outcome != outcomeOK
		if o.inTxn || isExcludedBackup || o.kind == opStale || isFailedRead {
			continue
		}
		t := cycles.Txn{Name: fmt.Sprint("operation ", o.id), Begin: o.begin, End: o.end}
		if withBackups {
			// A client passes its hybrid logical clock to the groups, but a read does not advance a group's clock. So
			// a read may be ordered before the client's earlier operations.
			t.Client = o.process
			t.MayReadStale = !o.backup && !o.writes()
		}
		switch o.outcome {
		case outcomeOpen, outcomeUnknown:
			t.Outcome = cycles.Unknown
		case outcomeFailed:
			t.Outcome = cycles.Aborted
		}
		ran := []*op{o}
		if o.kind == opTxn {
			ran = o.then
			if o.outcome == outcomeOK {
				ran, _ = o.branches()
			}
		}
		for _, part := range ran {
			if op, ok := part.cycleOp(); ok {
				t.Ops = append(t.Ops, op)
			}
		}
		if len(t.Ops) > 0 {
			txns = append(txns, t)
		}
	}
	return txns
}

// cycleOp converts a single-key operation for the cycle checker. It returns false if the operation says nothing about
// the order of transactions, such as a read of a deleted or expired key.
func (o *op) cycleOp() (cycles.Op, bool) {
	answered := o.outcome == outcomeOK
	switch {
	case o.key[0] == 't':
		return cycles.Op{}, false
	case o.kind == opAppend:
		return cycles.Op{Kind: cycles.Append, Key: o.key, Value: o.value}, true
	case isList(o.key), isCollection(o.key):
		return cycles.Op{Kind: cycles.ReadList, Key: o.key, Value: o.result}, answered
	case o.kind == opGet:
		// Reads that were sent as Redis commands have no version, so they are skipped too.
		return cycles.Op{Kind: cycles.Read, Key: o.key, Version: o.version, Value: o.uniqueValue()}, answered && o.present && o.version != 0
	case o.kind == opDelete, answered && !o.createdVersion():
		return cycles.Op{}, false
	}
	return cycles.Op{Kind: cycles.Write, Key: o.key, Version: o.version, Value: o.uniqueValue()}, true
}

// uniqueValue returns the value that the operation read or wrote. It returns "" for accounts and counters, whose values
// repeat.
func (o *op) uniqueValue() string {
	switch {
	case o.key[0] == 'a' || o.key[0] == 'c':
		return ""
	case o.kind == opGet:
		return o.result
	}
	return o.value
}

// These bytes begin the keys under which a group stores unfinished transactions.
const (
	kindIntent   = 't'
	kindDecision = 'q'
)

// pendingTxn describes transaction state that a replica still stores, or returns "". Keys stay locked while a
// participant stores their pending writes (intents).
func (proc *process) pendingTxn(key raft.ReplicaKey) string {
	view, err := proc.stateStore.Replica(key).View()
	if err != nil {
		return err.Error()
	}
	defer view.Close()
	for _, kind := range []byte{kindIntent, kindDecision} {
		it := view.NewIter([]byte{kind}, []byte{kind + 1})
		found := it.First()
		if err := it.Close(); err != nil {
			return err.Error()
		}
		if found {
			return fmt.Sprintf("group %d has not finished a transaction (%c)", key.Group, kind)
		}
	}
	return ""
}

// pendingCleanup describes a deleted collection whose pages a replica has not removed yet, or returns "".
func (proc *process) pendingCleanup(key raft.ReplicaKey) string {
	view, err := proc.stateStore.Replica(key).View()
	if err != nil {
		return err.Error()
	}
	defer view.Close()
	// A stored key begins with its kind (1 byte), its shard (4) and its incarnation (8). The name follows.
	const kindValue, nameOffset = 'k', 1 + 4 + 8
	it := view.NewIter([]byte{kindValue}, []byte{kindValue + 1})
	reason := ""
	for ok := it.First(); ok && reason == ""; ok = it.Next() {
		if owner, _, isLeftover := keyname.SplitRemnant(it.Key()[nameOffset:]); isLeftover {
			reason = fmt.Sprintf("group %d has not removed the pages that %s has left", key.Group, owner)
		}
	}
	if err := it.Close(); err != nil {
		return err.Error()
	}
	return reason
}
