package sim

import (
	"strings"
	"time"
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
