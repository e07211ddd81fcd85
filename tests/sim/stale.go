package sim

import (
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// staleBound is the maximum age that stale reads ask for, by the clock of the
// responding node. maxStaleness is the same age in true time, for the slowest
// clock that a profile allows.
const (
	staleBound   = 2 * time.Second
	maxStaleness = 3 * time.Second
)

// checkStale checks that stale reads return only values that had been written by
// then.
func (hc *historyChecker) checkStale(key string, ops []*op) {
	// Each value or token is unique, so it identifies its write.
	writes := make(map[string]*op)
	for _, o := range ops {
		if o.kind == opPut || o.kind == opCAS || o.kind == opAppend {
			writes[o.value] = o
		}
	}
	finalRead := lastRead(ops)
	for _, o := range ops {
		if o.kind != opStale || o.outcome != outcomeOK {
			continue
		}
		values := []string{o.result}
		if key[0] == 'l' {
			values = strings.SplitAfter(o.result, ",")
			hc.checkStaleList(o, finalRead, ops)
		}
		for _, value := range values {
			if value == "" {
				continue
			}
			switch write := writes[value]; {
			case write == nil:
				hc.fail("Stale Reads", "operation %d reads %q of %s, which nobody wrote", o.id, value, key)
			case write.begin > o.end:
				hc.fail("Stale Reads", "operation %d reads %q of %s before it was written", o.id, value, key)
			case write.outcome == outcomeFailed:
				hc.fail("Stale Reads", "operation %d reads %q of %s, although its write certainly failed", o.id, value, key)
			case key[0] == 'r' && write.outcome == outcomeOK && write.version != 0 && write.version != o.version:
				hc.fail("Stale Reads", "operation %d reads %q of %s with version %d, but it was written with version %d", o.id, value, key, o.version, write.version)
			}
		}
	}
}

// checkStaleList checks a stale read of a list. Lists only grow, so the result
// must be a prefix of the final value, and may lack only recent tokens.
func (hc *historyChecker) checkStaleList(o, finalRead *op, ops []*op) {
	if finalRead != nil && finalRead.begin > o.end && !strings.HasPrefix(finalRead.result, o.result) {
		hc.fail("Stale Reads", "operation %d reads %s as %q, which is not a prefix of the final value %q", o.id, o.key, o.result, finalRead.result)
	}
	for _, write := range ops {
		isOldEnough := write.kind == opAppend && write.outcome == outcomeOK && write.end+maxStaleness < o.begin
		if isOldEnough && !strings.Contains(","+o.result, ","+write.value) {
			hc.fail("Stale Reads", "operation %d reads %s as %q without %q, which was acknowledged %v earlier", o.id, o.key, o.result, write.value, o.begin-write.end)
		}
	}
}

// isOnlooker reports whether a client only reads. A router that keeps writing rarely makes a stale fetch.
func (c *client) isOnlooker() bool {
	return c.num < 0 && -c.num > c.w.profile.clients-c.w.txns.onlookers
}

// chooseSnapshot draws a read of several keys.
func (c *client) chooseSnapshot() *op {
	o := c.w.txnBuilder.newTxn()
	c.w.txnBuilder.readTogether(o)
	return o
}

// StaleCounts counts the stale fetches of reads of several groups, once for each shard.
type StaleCounts struct {
	// Fetches counts those that were answered, and Nearby those of them that were local reads.
	Fetches, Nearby int
	// Passed and Failed count the outcomes of their checks.
	Passed, Failed int
}

func (c *StaleCounts) add(o StaleCounts) {
	c.Fetches += o.Fetches
	c.Nearby += o.Nearby
	c.Passed += o.Passed
	c.Failed += o.Failed
}

// staleFetches has the parts whose last fetch was stale. A part's fetch and its check share their first operation.
type staleFetches map[*flotillav1.Op]bool

// count counts a response if it belongs to a stale fetch, or to the check of one.
func (f *staleFetches) count(counts *StaleCounts, q *flotillav1.Request, r *flotillav1.Response) {
	if q.GetTxn().GetStep() != flotillav1.Txn_READ || r.GetCode() != flotillav1.Code_OK {
		return
	}
	if *f == nil {
		*f = make(staleFetches)
	}
	for i, part := range q.Txn.Parts {
		if len(part.Ops) == 0 {
			continue
		}
		wasStale := (*f)[part.Ops[0]]
		delete(*f, part.Ops[0])
		switch {
		case q.Consistency == flotillav1.Consistency_STALE:
			(*f)[part.Ops[0]] = true
			counts.Fetches++
			if q.Nearby {
				counts.Nearby++
			}
		case wasStale && part.Check && r.Parts[i].Changed:
			counts.Failed++
		case wasStale && part.Check:
			counts.Passed++
		}
	}
}
