package sim

import (
	"fmt"
	"hash/fnv"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client/routing"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// kind is the kind of an operation.
type kind uint8

const (
	opGet kind = iota
	opPut
	opDelete
	opCAS
	opIncr
	opAppend
	// opStale is a stale read. See checkStale.
	opStale
	// opTTL writes a key that expires. See checkExpiry.
	opTTL
	// opTxn runs several other operations atomically. See txn.go.
	opTxn
)

// outcome says how an operation ended.
type outcome uint8

const (
	// outcomeOpen means that the operation is in progress.
	outcomeOpen outcome = iota
	// outcomeOK means that the client received the result.
	outcomeOK
	// outcomeUnknown means that the operation may still take effect at any time.
	outcomeUnknown
	// outcomeApplied means that the operation took effect, but its result is
	// unknown.
	outcomeApplied
	// outcomeFailed means that the operation did not and will not take effect.
	outcomeFailed
)

// op is one operation of a client.
type op struct {
	id     int
	client int
	// process is the number of the client process that started the operation.
	process int
	kind    kind
	key     string
	// value is the new value of a put or CAS, or the token of an append.
	value string
	// old is the value that a CAS expects, if hasOld is true.
	old    string
	hasOld bool
	// delta is the amount of an increment. In an append that logs a transfer, it is
	// the change to the account.
	delta         int64
	consistency   flotillav1.Consistency
	allowFollower bool
	// inLane is true if the operation must take effect after the client's earlier operations that have this flag.
	inLane bool
	// inTxn is true if the operation is part of a transaction.
	inTxn bool
	// backup is true if the operation represents the contents of a backup.
	backup bool
	// longDeadline makes the client wait until the operation completes.
	longDeadline bool
	// txn is set if kind is opTxn.
	*txn

	begin, end time.Duration
	outcome    outcome

	// The remaining fields hold the response.
	//
	// present is true if a get or delete found the key, or if a CAS changed the
	// value.
	present bool
	// modelValue is the result of a get as the model stores it. Lists are hashed.
	modelValue string
	// result is the value that a get read, or the new value after an increment.
	result  string
	version uint64
}

// outcomeQuery asks for the outcome of another operation. Its ID is the negated
// ID of that operation.
type outcomeQuery = op

func newOutcomeQuery(original *op) *outcomeQuery {
	return &op{id: -original.id, key: original.key, client: original.client}
}

// String describes the operation and its outcome.
func (o *op) String() string {
	if o.kind == opTxn {
		return o.describe()
	}
	description := [...]string{"get", "put " + o.value, "delete", "cas " + o.old + " " + o.value, fmt.Sprint("incr ", o.delta), "append " + o.value, "stale get", "put ttl"}[o.kind]
	s := fmt.Sprintf("%s %s", o.key, description)
	switch o.outcome {
	case outcomeOK:
		s += fmt.Sprintf(" -> %q version %d present %t", o.result, o.version, o.present)
	case outcomeUnknown:
		s += " -> unknown"
	case outcomeApplied:
		s += " -> applied, as asked later"
	case outcomeFailed:
		s += " -> failed"
	}
	return s
}

// choose draws an operation or a transaction.
func (c *client) choose() *op {
	if c.w.chance(c.w.txns.share) {
		return c.chooseTxn()
	}
	return c.chooseOne()
}

// chooseOne draws an operation on one key. The first letter of a key gives its use: "r" is a register, "c" a counter,
// "l" a list of tokens, and "t" a key with a TTL.
func (c *client) chooseOne() *op {
	w := c.w
	h := &w.history
	o := h.new()
	o.inLane = w.chance(w.profile.lanePercent)
	keyIndex := w.rng.IntN(w.profile.keys)
	switch n := w.rng.IntN(100); {
	case n < 25:
		o.kind = opAppend
		o.key = fmt.Sprint("l", keyIndex)
		o.value = fmt.Sprintf("%d,", o.id)
	case n < 40:
		o.kind = opIncr
		o.key = fmt.Sprint("c", keyIndex)
		o.delta = 1
	case n < 65:
		o.kind = opGet
		o.key = fmt.Sprint(string("rcl"[w.rng.IntN(3)]), keyIndex)
		switch w.rng.IntN(5) {
		case 0:
			o.allowFollower = true
		case 1:
			o.consistency = flotillav1.Consistency_LEASE
		}
	case n < 75:
		o.kind = opPut
		o.key = fmt.Sprint("r", keyIndex)
		o.value = fmt.Sprint(o.id)
	case n < 85:
		o.kind = opCAS
		o.key = fmt.Sprint("r", keyIndex)
		o.value = fmt.Sprint(o.id)
		if last := h.lastReads[o.key]; last != nil {
			o.old = last.result
			o.hasOld = last.present
		}
	case n < 90:
		o.kind = opDelete
		o.key = fmt.Sprint("r", keyIndex)
	case n < 95:
		o.kind = opStale
		o.key = fmt.Sprint(string("rl"[w.rng.IntN(2)]), keyIndex)
	default:
		o.kind = opTTL
		o.key = fmt.Sprint("t", w.rng.IntN(8))
		o.value = fmt.Sprint(o.id)
	}
	return o
}

// request builds the request for the operation.
func (o *op) request() *flotillav1.Request {
	q := &flotillav1.Request{Consistency: o.consistency, Follower: o.allowFollower}
	switch o.kind {
	case opTxn:
		o.fill(q)
	case opStale:
		q.Consistency = flotillav1.Consistency_STALE
		q.StalenessMs = uint32(staleBound.Milliseconds())
		fallthrough
	default:
		q.Ops = []*flotillav1.Op{o.wire()}
	}
	return q
}

// wire converts a single-key operation to its protobuf form.
func (o *op) wire() *flotillav1.Op {
	key, value := []byte(o.key), []byte(o.value)
	put := &flotillav1.Put{Key: key, Value: value}
	switch o.kind {
	case opTTL:
		put.TtlMs = o.ttl().Milliseconds()
	case opCAS:
		put.Condition = flotillav1.Put_IF_ABSENT
		if o.hasOld {
			put.Condition = flotillav1.Put_IF_VALUE
			put.Expected = []byte(o.old)
		}
	case opDelete:
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key}}}
	case opIncr:
		return &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: key, By: o.delta}}}
	case opAppend:
		return &flotillav1.Op{Op: &flotillav1.Op_Append{Append: &flotillav1.Append{Key: key, Value: value}}}
	case opGet, opStale:
		return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}}
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: put}}
}

// record records the result of an operation on one key.
func (o *op) record(r *flotillav1.Result) {
	o.version = r.GetVersion()
	switch o.kind {
	case opGet, opStale:
		o.present = r.GetStatus() == flotillav1.Result_DONE
		o.result = string(r.GetValue())
		o.modelValue = o.result
		if isList(o.key) || isCollection(o.key) {
			o.modelValue = hashList(o.result)
		}
	case opDelete:
		o.present = r.GetExisted()
	case opCAS:
		o.present = r.GetStatus() == flotillav1.Result_DONE
	case opIncr:
		o.result = strconv.FormatInt(r.GetNumber(), 10)
	}
}

// writes reports whether the operation may change its key.
func (o *op) writes() bool {
	if o.kind == opTxn {
		return slices.ContainsFunc(o.then, (*op).writes)
	}
	return o.kind != opGet && o.kind != opStale
}

// isList reports whether a key holds a string to which clients append tokens.
func isList(key string) bool { return key[0] == 'l' || key[0] == 'j' }

// isCollection reports whether a key holds tokens in a Redis list.
func isCollection(key string) bool { return key[0] == 'p' }

// wrote reports whether a completed operation gave its key a new version.
func (o *op) wrote() bool {
	switch o.kind {
	case opPut, opIncr, opAppend, opTTL:
		return true
	case opCAS:
		return o.present
	}
	return false
}

// history records all operations of the clients and their responses.
type history struct {
	lastID int
	ops    []*op
	// lastReads holds the last read of each key.
	lastReads map[string]*op
	// opsSinceHeal counts the operations that started after the faults ended.
	opsSinceHeal int
	// finalReads counts the final reads, which are the last elements of ops.
	finalReads int
	// finalReadAll is the transaction that reads all keys after the faults have ended.
	finalReadAll *op
}

// opsAfterHeal is how many operations must succeed after the faults.
const opsAfterHeal = 30

func (h *history) hasEnoughAfterHeal() bool { return h.opsSinceHeal >= opsAfterHeal }

// new returns an operation with a new ID.
func (h *history) new() *op {
	h.lastID++
	return &op{id: h.lastID}
}

// began records the start of an operation. For a transaction, it also records the
// operations inside.
func (h *history) began(client int, now time.Duration, o *op) {
	for _, part := range o.withParts() {
		part.client = client
		part.begin = now
		part.inTxn = part != o
		h.ops = append(h.ops, part)
	}
}

// withParts returns the operation itself and, for a transaction, the operations inside.
func (o *op) withParts() []*op {
	ops := []*op{o}
	if o.kind == opTxn {
		ops = append(append(ops, o.then...), o.otherwise...)
	}
	return ops
}

// close records how an operation has ended.
func (o *op) close(now time.Duration, result outcome) {
	for _, part := range o.withParts() {
		part.end = now
		part.outcome = result
		if result != outcomeOK && !part.writes() {
			// A read without a result says nothing, so it counts as failed.
			part.outcome = outcomeFailed
		}
	}
}

// ended records the result of an operation or of an outcomeQuery.
func (h *history) ended(now time.Duration, o *op, d routing.Delivery) {
	if o.id < 0 {
		h.recordOutcome(now, -o.id, d)
		return
	}
	switch f := d.Failure; {
	case f == nil:
		o.close(now, outcomeOK)
		if o.kind == opTxn {
			o.recordAll(d.Response)
		} else {
			o.record(d.Response.GetResults()[0])
		}
	case f.Possible:
		o.close(now, outcomeUnknown)
	default:
		o.close(now, outcomeFailed)
	}
	for _, part := range o.withParts() {
		if part.kind == opGet && part.outcome == outcomeOK {
			if h.lastReads == nil {
				h.lastReads = make(map[string]*op)
			}
			h.lastReads[part.key] = part
		}
	}
}

// hasUnknownWrite reports whether an operation with an unknown outcome tried to
// write the value.
func (h *history) hasUnknownWrite(key, value string) bool {
	return slices.ContainsFunc(h.ops, func(o *op) bool {
		return o.key == key && o.value == value && o.outcome == outcomeUnknown
	})
}

// recordOutcome records the response to an outcomeQuery.
func (h *history) recordOutcome(now time.Duration, id int, d routing.Delivery) {
	if d.Failure != nil {
		return
	}
	for _, o := range h.ops {
		if o.id != id {
			continue
		}
		switch d.Response.GetOutcome() {
		case flotillav1.OutcomeState_APPLIED:
			// A conditional transaction stays unknown, because the response does not
			// say which branch ran.
			if o.kind != opTxn || len(o.compares) == 0 {
				o.close(now, outcomeApplied)
			}
		case flotillav1.OutcomeState_NOT_APPLIED:
			o.close(o.end, outcomeFailed)
		}
	}
}

// hashAppend appends a token to a hashed list. The model stores lists as hashes,
// because lists are long and the linearizability search compares states
// constantly.
func hashAppend(list, token string) string {
	h := fnv.New64a()
	h.Write([]byte(list))
	h.Write([]byte(token))
	return string(h.Sum(nil))
}

func hashList(value string) (list string) {
	for _, token := range strings.SplitAfter(value, ",") {
		if token != "" {
			list = hashAppend(list, token)
		}
	}
	return list
}

// keyState is the state of a key in the model.
type keyState struct {
	present bool
	// value is hashed if the key is a list. See hashAppend.
	value string
	// version is the version of the last write, or 0 if it is unknown.
	version uint64
	// versionFloor is the highest version seen so far. Later writes must exceed it.
	versionFloor uint64
}

// hash lets the search recognize states that it has already visited.
func (s keyState) hash() uint64 {
	h := sum([]byte(s.value)) ^ s.version<<1 ^ s.versionFloor<<32
	if s.present {
		h = ^h
	}
	return h
}

// step applies an operation to the model of a key. It returns false if the operation's response is impossible in state
// s.
func step(s keyState, o *op) (bool, keyState) {
	answered := o.outcome == outcomeOK
	switch o.kind {
	case opGet:
		if o.present != s.present || s.present && (o.modelValue != s.value || s.version != 0 && o.version != s.version || o.version < s.versionFloor) {
			return false, s
		}
		if s.present {
			s.version = o.version
			s.versionFloor = o.version
		}
		return true, s
	case opDelete:
		return !answered || o.present == s.present, keyState{versionFloor: s.versionFloor}
	case opCAS:
		conditionHolds := s.present == o.hasOld && (!s.present || s.value == o.old)
		if answered && o.present != conditionHolds {
			return false, s
		}
		if !conditionHolds {
			return true, s
		}
		return s.write(o.value, o.version)
	case opIncr:
		n, _ := strconv.ParseInt(s.value, 10, 64)
		next := strconv.FormatInt(n+o.delta, 10)
		if answered && o.result != next {
			return false, s
		}
		return s.write(next, o.version)
	case opAppend:
		return s.write(hashAppend(s.value, o.value), o.version)
	}
	return s.write(o.value, o.version)
}

// write gives the key a new value. version is 0 if the client never learned it.
func (s keyState) write(value string, version uint64) (bool, keyState) {
	if version != 0 && version <= s.versionFloor {
		return false, s
	}
	return true, keyState{present: true, value: value, version: version, versionFloor: max(s.versionFloor, version)}
}

// model returns the Porcupine model of one key. Each step decrements *stepsLeft, and
// all steps fail once that budget is used up.
func model(stepsLeft *int) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return keyState{} },
		Step: func(state, input, _ any) (bool, any) {
			*stepsLeft--
			if *stepsLeft < 0 {
				return false, state
			}
			ok, next := step(state.(keyState), input.(*op))
			return ok, next
		},
		Hash:              func(state any) uint64 { return state.(keyState).hash() },
		DescribeOperation: func(input, _ any) string { return input.(*op).String() },
		DescribeState:     func(state any) string { return fmt.Sprintf("%+v", state) },
	}
}

// searchSteps limits the search for a valid order of a key's operations. The
// search takes much longer with every operation whose outcome is unknown. The
// limit counts steps and not time, so that the result is the same on every
// machine. A key that needs more steps counts as unchecked, but its tokens and
// counts are still checked.
const searchSteps = 1_000_000

// checkHistory checks the whole history.
func (w *world) checkHistory() {
	h := &w.history
	byKey := make(map[string][]*op)
	var keys []string
	for _, o := range h.ops {
		w.count(o)
		if byKey[o.key] == nil {
			keys = append(keys, o.key)
		}
		byKey[o.key] = append(byKey[o.key], o)
	}
	slices.Sort(keys)
	w.checkVersions()
	w.checkLanes()
	w.checkMoments()
	w.checkCycles()
	for _, key := range keys {
		if !usedOutsideTxns(key) {
			continue
		}
		switch key[0] {
		case 't':
			w.checkExpiry(key, byKey[key])
			continue
		case 'l':
			w.checkList(key, byKey[key])
		case 'c':
			w.checkCounter(key, byKey[key])
		}
		w.checkLinearizable(key, byKey[key])
		w.checkStale(key, byKey[key])
	}
}

func (w *world) count(o *op) {
	if o.inTxn {
		return
	}
	if o.kind == opTxn {
		w.counts.Txns++
	}
	w.counts.Operations++
	switch o.outcome {
	case outcomeUnknown, outcomeOpen:
		w.counts.Unknown++
	case outcomeFailed:
		w.counts.Failed++
	}
}

// checkLinearizable checks that the operations on a key are linearizable.
func (w *world) checkLinearizable(key string, ops []*op) {
	var operations []porcupine.Operation
	for _, o := range ops {
		if o.kind == opStale || o.outcome == outcomeFailed || o.outcome == outcomeOpen && !o.writes() {
			continue
		}
		end := int64(o.end)
		if o.outcome == outcomeUnknown || o.outcome == outcomeOpen {
			end = math.MaxInt64
		}
		operations = append(operations, porcupine.Operation{ClientId: len(operations), Input: o, Call: int64(o.begin), Output: nil, Return: end})
	}
	stepsLeft := searchSteps
	switch {
	case porcupine.CheckOperations(model(&stepsLeft), operations):
		return
	case stepsLeft < 0:
		w.counts.Unchecked++
		return
	}
	var lines []string
	for _, o := range ops {
		lines = append(lines, fmt.Sprintf("  %8d .. %-8d c%d %d  %s", o.begin.Milliseconds(), o.end.Milliseconds(), -o.client, o.id, o))
	}
	w.fail("Linearizability", "no order of the operations explains the answers for key %s:\n%s", key, strings.Join(lines, "\n"))
}

// lastRead returns the last linearizable read.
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
func (w *world) checkList(key string, ops []*op) {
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
			w.fail("Exactly Once", "token %s is %[3]d times in %[2]s: %[4]s", o.value, key, n, finalRead.result)
		case acked && n == 0 && o.end < finalRead.begin:
			w.fail("Acknowledged Writes", "token %s was acknowledged, but is not in %s: %s", o.value, key, finalRead.result)
		case o.outcome == outcomeFailed && n != 0:
			w.fail("Exactly Once", "the write of token %s certainly failed, but it is in %s: %s", o.value, key, finalRead.result)
		}
	}
}

// checkCounter checks that the counter lies between the number of acknowledged
// increments and the number of increments that may have taken effect.
func (w *world) checkCounter(key string, ops []*op) {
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
		w.fail("Exactly Once", "counter %s is %d, but %d increments were acknowledged and at most %d can have happened", key, n, countMin, countMax)
	}
}

// staleBound is the maximum age that stale reads ask for, by the clock of the
// responding node. maxStaleness is the same age in true time, for the slowest
// clock that a profile allows.
const (
	staleBound   = 2 * time.Second
	maxStaleness = 3 * time.Second
)

// checkStale checks that stale reads return only values that had been written by
// then.
func (w *world) checkStale(key string, ops []*op) {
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
			w.checkStaleList(o, finalRead, ops)
		}
		for _, value := range values {
			if value == "" {
				continue
			}
			switch write := writes[value]; {
			case write == nil:
				w.fail("Stale Reads", "operation %d reads %q of %s, which nobody wrote", o.id, value, key)
			case write.begin > o.end:
				w.fail("Stale Reads", "operation %d reads %q of %s before it was written", o.id, value, key)
			case write.outcome == outcomeFailed:
				w.fail("Stale Reads", "operation %d reads %q of %s, although its write certainly failed", o.id, value, key)
			case key[0] == 'r' && write.outcome == outcomeOK && write.version != 0 && write.version != o.version:
				w.fail("Stale Reads", "operation %d reads %q of %s with version %d, but it was written with version %d", o.id, value, key, o.version, write.version)
			}
		}
	}
}

// checkStaleList checks a stale read of a list. Lists only grow, so the result
// must be a prefix of the final value, and may lack only recent tokens.
func (w *world) checkStaleList(o, finalRead *op, ops []*op) {
	if finalRead != nil && finalRead.begin > o.end && !strings.HasPrefix(finalRead.result, o.result) {
		w.fail("Stale Reads", "operation %d reads %s as %q, which is not a prefix of the final value %q", o.id, o.key, o.result, finalRead.result)
	}
	for _, write := range ops {
		isOldEnough := write.kind == opAppend && write.outcome == outcomeOK && write.end+maxStaleness < o.begin
		if isOldEnough && !strings.Contains(","+o.result, ","+write.value) {
			w.fail("Stale Reads", "operation %d reads %s as %q without %q, which was acknowledged %v earlier", o.id, o.key, o.result, write.value, o.begin-write.end)
		}
	}
}

// checkLanes checks that the writes of a lane (see op.inLane) take effect in the order in which
// they were sent, within each shard. Later reads in the lane must see them.
func (w *world) checkLanes() {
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
	for _, o := range w.history.ops {
		if !o.inLane || o.outcome != outcomeOK {
			continue
		}
		l := lane{o.client, shardmap.Shard([]byte(o.key), w.profile.shards)}
		k := laneKey{l, o.key}
		switch {
		case o.wrote() && o.version != 0:
			if previous := lastInLane[l]; previous != nil && previous.version >= o.version {
				w.fail("Lanes", "operation %d of client %d in shard %d has version %d, but operation %d before it in the lane has version %d", o.id, -o.client, l.shard, o.version, previous.id, previous.version)
			}
			lastInLane[l], lastOfKey[k] = o, o
		case o.kind == opGet && o.present:
			if previous := lastOfKey[k]; previous != nil && previous.version > o.version {
				w.fail("Lanes", "operation %d of client %d reads version %d of %s, but operation %d before it in the lane has written version %d", o.id, -o.client, o.version, o.key, previous.id, previous.version)
			}
		}
	}
}

// checkVersions checks that no two writes to a shard have the same version.
func (w *world) checkVersions() {
	type shardVersion struct {
		shard   shardmap.ShardID
		version uint64
	}
	owners := make(map[shardVersion]*op)
	for _, o := range w.history.ops {
		if o.outcome != outcomeOK || !o.wrote() || o.version == 0 {
			continue
		}
		p := shardVersion{shardmap.Shard([]byte(o.key), w.profile.shards), o.version}
		if other := owners[p]; other != nil {
			w.fail("Versions", "operations %d and %d of shard %d both have version %d", other.id, o.id, p.shard, p.version)
		}
		owners[p] = o
	}
}
