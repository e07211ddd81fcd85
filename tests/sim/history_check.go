package sim

import (
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// historyChecker checks the operations of the clients when a run has ended. It sees no node.
type historyChecker struct {
	history  *history
	profile  *profile
	txns     *txnProfile
	clocks   *clockProfile
	clockLog *clockLog
	counts   *Counts
	// fail reports that a property is violated.
	fail func(property, format string, args ...any)
}

// check checks the whole history.
func (hc *historyChecker) check() {
	h := hc.history
	byKey := make(map[string][]*op)
	var keys []string
	for _, o := range h.ops {
		hc.countOutcome(o)
		if byKey[o.key] == nil {
			keys = append(keys, o.key)
		}
		byKey[o.key] = append(byKey[o.key], o)
	}
	slices.Sort(keys)
	hc.checkVersions()
	hc.checkLanes()
	hc.checkOneMoment()
	hc.checkCycles()
	for _, key := range keys {
		if !usedOutsideTxns(key) {
			continue
		}
		switch key[0] {
		case 't':
			hc.checkExpiry(key, byKey[key])
			continue
		case 'l':
			hc.checkList(key, byKey[key])
		case 'c':
			hc.checkCounter(key, byKey[key])
		}
		hc.checkLinearizable(key, byKey[key])
		hc.checkStale(key, byKey[key])
	}
}

func (hc *historyChecker) countOutcome(o *op) {
	if o.inTxn {
		return
	}
	if o.kind == opTxn {
		hc.counts.Txns++
	}
	hc.counts.Operations++
	switch o.outcome {
	case outcomeUnknown, outcomeOpen:
		hc.counts.Unknown++
	case outcomeFailed:
		hc.counts.Failed++
	}
}

// lastRead returns the successful linearizable read that began last, or nil if there is none.
func lastRead(ops []*op) (last *op) {
	for _, o := range ops {
		if o.kind == opGet && o.outcome == outcomeOK && (last == nil || o.begin > last.begin) {
			last = o
		}
	}
	return last
}

// checkList checks that an acknowledged token appears exactly once, a failed one
// never, and any other at most once.
func (hc *historyChecker) checkList(key string, ops []*op) {
	finalRead := lastRead(ops)
	if finalRead == nil {
		return
	}
	occurrences := make(map[string]int)
	for _, token := range strings.SplitAfter(finalRead.result, ",") {
		occurrences[token]++
	}
	for _, o := range ops {
		if o.kind != opAppend || o.begin > finalRead.begin {
			continue
		}
		n := occurrences[o.value]
		acked := o.outcome == outcomeOK || o.outcome == outcomeApplied
		switch {
		case n > 1:
			hc.fail("Exactly Once", "token %s is %[3]d times in %[2]s: %[4]s", o.value, key, n, finalRead.result)
		case acked && n == 0 && o.end < finalRead.begin:
			hc.fail("Acknowledged Writes", "token %s was acknowledged, but is not in %s: %s", o.value, key, finalRead.result)
		case o.outcome == outcomeFailed && n != 0:
			hc.fail("Exactly Once", "the write of token %s certainly failed, but it is in %s: %s", o.value, key, finalRead.result)
		}
	}
}

// checkCounter checks that the counter lies between the number of acknowledged
// increments and the number of increments that may have taken effect.
func (hc *historyChecker) checkCounter(key string, ops []*op) {
	finalRead := lastRead(ops)
	if finalRead == nil {
		return
	}
	n, _ := strconv.Atoi(finalRead.result)
	countMin, countMax := 0, 0
	for _, o := range ops {
		if o.kind != opIncr || o.outcome == outcomeFailed {
			continue
		}
		countMax++
		if (o.outcome == outcomeOK || o.outcome == outcomeApplied) && o.end < finalRead.begin {
			countMin++
		}
	}
	if n < countMin || n > countMax {
		hc.fail("Exactly Once", "counter %s is %d, but %d increments were acknowledged and at most %d can have happened", key, n, countMin, countMax)
	}
}

// checkLanes checks that the writes of a lane (see op.inLane) take effect in the order in which
// they were sent, within each shard. Later reads in the lane must see them.
func (hc *historyChecker) checkLanes() {
	type lane struct {
		client int
		shard  shardmap.ShardID
	}
	type laneKey struct {
		lane
		key string
	}
	lastInLane := make(map[lane]*op)
	lastOfKey := make(map[laneKey]*op)
	// The history is sorted by start time.
	for _, o := range hc.history.ops {
		if !o.inLane || o.outcome != outcomeOK {
			continue
		}
		opLane := lane{o.client, shardmap.Shard([]byte(o.key), hc.profile.shards)}
		key := laneKey{opLane, o.key}
		switch {
		case o.createdVersion() && o.version != 0:
			if previous := lastInLane[opLane]; previous != nil && previous.version >= o.version {
				hc.fail("Lanes", "operation %d of client %d in shard %d has version %d, but operation %d before it in the lane has version %d", o.id, -o.client, opLane.shard, o.version, previous.id, previous.version)
			}
			lastInLane[opLane], lastOfKey[key] = o, o
		case o.kind == opGet && o.present:
			if previous := lastOfKey[key]; previous != nil && previous.version > o.version {
				hc.fail("Lanes", "operation %d of client %d reads version %d of %s, but operation %d before it in the lane has written version %d", o.id, -o.client, o.version, o.key, previous.id, previous.version)
			}
		}
	}
}

// checkVersions checks that no two writes to a shard have the same version.
func (hc *historyChecker) checkVersions() {
	type shardVersion struct {
		shard   shardmap.ShardID
		version uint64
	}
	writers := make(map[shardVersion]*op)
	for _, o := range hc.history.ops {
		if o.outcome != outcomeOK || !o.createdVersion() || o.version == 0 {
			continue
		}
		key := shardVersion{shardmap.Shard([]byte(o.key), hc.profile.shards), o.version}
		if other := writers[key]; other != nil {
			hc.fail("Versions", "operations %d and %d of shard %d both have version %d", other.id, o.id, key.shard, key.version)
		}
		writers[key] = o
	}
}
