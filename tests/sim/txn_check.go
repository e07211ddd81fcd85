package sim

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/testkit/cycles"
	"github.com/flotilla-kv/flotilla/raft"
)

// checkMoments checks One Moment: what a transaction reads was there at one time.
func (w *world) checkMoments() {
	amounts := make(map[string]int64) // by token
	for _, o := range w.history.ops {
		if o.kind == opAppend {
			amounts[o.value] = o.by
		}
	}
	for _, o := range w.history.ops {
		if o.kind != opTxn || o.outcome != outcomeOK {
			continue
		}
		ran, _ := o.ran()
		read := make(map[string]*op)
		for _, one := range ran {
			if one.kind == opGet {
				read[one.key] = one
			}
		}
		w.checkCompares(o, read)
		if len(read) == len(ran) {
			w.checkSum(o, read)
			w.checkBalances(o, read, amounts)
			w.checkCreated(o, read)
		}
	}
}

// checkCompares: the transaction took the right branch.
func (w *world) checkCompares(o *op, read map[string]*op) {
	if len(o.compares) == 0 {
		if !o.compared {
			w.fail("One Moment", "operation %d has no conditions, but they did not hold", o.id)
		}
		return
	}
	if !o.compared {
		for _, c := range o.compares {
			if !c.holds(read[c.key]) {
				return
			}
		}
		w.fail("One Moment", "operation %d was refused although all its conditions held: %s", o.id, o)
		return
	}
	for _, c := range o.compares {
		for _, one := range o.then {
			before, _ := strconv.ParseInt(c.value, 10, 64)
			if one.kind == opIncr && one.key == c.key && one.result != strconv.FormatInt(before+one.by, 10) {
				w.fail("One Moment", "operation %d changed %s to %s, but it was to run only if the value before was %q", o.id, c.key, one.result, c.value)
			}
		}
	}
}

// checkSum: transfers change no sum.
func (w *world) checkSum(o *op, read map[string]*op) {
	sum := int64(0)
	for account := range w.txns.accounts {
		balance := read[fmt.Sprint("a", account)]
		if balance == nil {
			return
		}
		sum += balance.number()
	}
	if sum != 0 {
		w.fail("One Moment", "operation %d reads accounts whose sum is %d: %s", o.id, sum, o)
	}
}

// checkBalances: a balance is the sum of the transfers in the account's list.
func (w *world) checkBalances(o *op, read map[string]*op, amounts map[string]int64) {
	for account := range w.txns.accounts {
		balance, list := read[fmt.Sprint("a", account)], read[fmt.Sprint("j", account)]
		if balance == nil || list == nil {
			continue
		}
		sum := int64(0)
		for token := range strings.SplitAfterSeq(list.result, ",") {
			sum += amounts[token]
		}
		if sum != balance.number() {
			w.fail("One Moment", "operation %d reads balance %s of account %d, but the sum of its transfers is %d: %s", o.id, balance.result, account, sum, o)
		}
	}
}

// checkCreated: the n keys come and go together.
func (w *world) checkCreated(o *op, read map[string]*op) {
	var first *op
	for place := range w.txns.accounts {
		one := read[fmt.Sprint("n", place)]
		if one == nil {
			return
		}
		if first == nil {
			first = one
		}
		if one.present != first.present || one.result != first.result {
			w.fail("One Moment", "operation %d reads %s as %q and %s as %q, which are written and deleted together", o.id, first.key, first.result, one.key, one.result)
		}
	}
}

// checkCycles checks Strict Serializability: of all transactions, and of operations on one key. Backups only have to fit
// into some order of them that each client can believe in, because the groups pass a cut by their clocks.
func (w *world) checkCycles() {
	if a := cycles.Check(w.ordered(false)); a != nil {
		w.fail("Strict Serializability", "%v", a)
	}
	if w.counts.Backups == 0 {
		return
	}
	if a := cycles.Check(w.ordered(true)); a != nil {
		w.fail("Backup", "%v", a)
	}
}

// ordered are the transactions that need an order, with or without backups.
func (w *world) ordered(backups bool) (txns []cycles.Txn) {
	for _, o := range w.history.ops {
		if o.part || o.backup && !backups || o.kind == opStale || !o.writes() && o.outcome != outcomeOK {
			continue
		}
		t := cycles.Txn{Name: fmt.Sprint("operation ", o.id), Begin: o.begin, End: o.end}
		if backups {
			t.Client, t.Early = o.life, !o.backup && !o.writes() // reads do not raise a group's moment to the client's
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
				ran, _ = o.ran()
			}
		}
		for _, one := range ran {
			if op, tells := one.seen(); tells {
				t.Ops = append(t.Ops, op)
			}
		}
		if len(t.Ops) > 0 {
			txns = append(txns, t)
		}
	}
	return txns
}

// seen returns what an operation on one key tells about the order of transactions, if it tells
// anything. Keys that are deleted or expire tell nothing while they are absent.
func (o *op) seen() (cycles.Op, bool) {
	answered := o.outcome == outcomeOK
	switch {
	case o.key[0] == 't':
		return cycles.Op{}, false
	case o.kind == opAppend:
		return cycles.Op{Kind: cycles.Append, Key: o.key, Value: o.value}, true
	case isList(o.key), isCollection(o.key):
		return cycles.Op{Kind: cycles.ReadList, Key: o.key, Value: o.result}, answered
	case o.kind == opGet:
		return cycles.Op{Kind: cycles.Read, Key: o.key, Version: o.version, Value: o.written()}, answered && o.present && o.version != 0 // the replies of Redis commands tell no versions
	case o.kind == opDelete, answered && !o.wrote():
		return cycles.Op{}, false
	}
	return cycles.Op{Kind: cycles.Write, Key: o.key, Version: o.version, Value: o.written()}, true
}

// written is the value of the key if it is written only once.
func (o *op) written() string {
	switch {
	case o.key[0] == 'a' || o.key[0] == 'c':
		return ""
	case o.kind == opGet:
		return o.result
	}
	return o.value
}

// The kinds of what a group keeps of unfinished transactions: the first byte of the key.
const (
	kindIntent   = 't'
	kindDecision = 'q'
)

// txnsWait returns what a replica still keeps of a transaction, or "". While there are intents, keys
// are locked.
func (n *node) txnsWait(key raft.ReplicaKey) string {
	view, err := n.data.Replica(key).View()
	if err != nil {
		return err.Error()
	}
	defer view.Close()
	for _, kind := range []byte{kindIntent, kindDecision} {
		it := view.NewIter([]byte{kind}, []byte{kind + 1})
		there := it.First()
		if err := it.Close(); err != nil {
			return err.Error()
		}
		if there {
			return fmt.Sprintf("group %d has not finished a transaction (%c)", key.Group, kind)
		}
	}
	return ""
}

// restsWait returns a deleted collection whose pages a replica has not removed yet, or "".
func (n *node) restsWait(key raft.ReplicaKey) string {
	view, err := n.data.Replica(key).View()
	if err != nil {
		return err.Error()
	}
	defer view.Close()
	const kindValue, beforeName = 'k', 1 + 4 + 8
	it := view.NewIter([]byte{kindValue}, []byte{kindValue + 1})
	why := ""
	for ok := it.First(); ok && why == ""; ok = it.Next() {
		if owner, _, rest := keyname.SplitRest(it.Key()[beforeName:]); rest {
			why = fmt.Sprintf("group %d has not removed the pages that %s has left", key.Group, owner)
		}
	}
	if err := it.Close(); err != nil {
		return err.Error()
	}
	return why
}
