package client

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Collections change only through Redis commands, which run at a leader. So a transaction that uses one keeps its calls
// as a list of steps, and commits all of them as the commands of one request:
//
//   - A write must succeed, or the leader undoes the request.
//   - A read must give the reply that the application has seen, or the leader undoes the request. So a concurrent write
//     to the collection is a conflict only if it changes that reply.
//   - The strings that were read must still have their versions.
//
// A read is a dry run of such a request, with the new command at its end. It therefore sees the earlier writes, and
// proves that all earlier reads are still current.
//
// Comparing the collection's version would make any two transactions on one index conflict. The price is that n reads
// of collections run about n*n/2 commands, and that writes return no result.

// stepsGraceMs is the Request.GraceMs of steps. With it, the router lets a live leader finish, instead of starting again
// after two seconds. Over slow links, the leader can need longer than that to fetch the pages of other groups.
const stepsGraceMs = 500

// txStep is a write of a transaction, or a read of a collection.
type txStep struct {
	op Op
	// replyDigest is the SHA-256 of the reply that the application has seen, or nil if it has seen none.
	replyDigest []byte
	// awaitsReply is true until the first dry run of a read has returned its reply.
	awaitsReply bool
}

// command returns the step as a Redis command that undoes its request if it does not go as expected.
func (s txStep) command(isDryRun bool) (*flotillav1.Op, error) {
	op := s.op
	if err := checkOp(op.wire); err != nil {
		return nil, err
	}
	switch {
	case op.wire.GetPut() != nil:
		op = setCommand(op.wire.GetPut())
	case op.wire.GetDelete() != nil:
		op = CommandOp("DEL", op.key)
	}
	run := op.wire.GetRun()
	return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{
		Args:        run.Args,
		Keys:        run.Keys,
		MustSucceed: s.replyDigest == nil && !s.awaitsReply,
		ReplyDigest: s.replyDigest,
		DryRun:      isDryRun,
	}}}, nil
}

// setCommand returns the SET that has the effect of a Put without a condition.
func setCommand(put *flotillav1.Put) Op {
	switch {
	case put.TtlMs != 0:
		return CommandOp("SET", put.Key, put.Value, "PX", put.TtlMs)
	case put.ExpireAtMs != 0:
		return CommandOp("SET", put.Key, put.Value, "PXAT", put.ExpireAtMs)
	case put.KeepTtl:
		return CommandOp("SET", put.Key, put.Value, "KEEPTTL")
	}
	return CommandOp("SET", put.Key, put.Value)
}

// queue adds a command that writes when the transaction commits. It copies the arguments, and does nothing if there are
// none. call is the name of the public method.
func (tx *Tx) queue(call, name, key string, args ...any) {
	tx.mustBeRunning(call)
	if len(args) == 0 {
		return
	}
	op := CommandOp(name, append([]any{key}, args...)...)
	for i, arg := range op.wire.GetRun().Args {
		op.wire.GetRun().Args[i] = bytes.Clone(arg)
	}
	tx.steps = append(tx.steps, txStep{op: op})
	tx.hasCommands = true
	tx.hasWrites = true
	tx.keyState(key).isChangedByCommand = true
}

// observe returns the reply that a command has at this point of the transaction, and makes the commit depend on it. The
// command may write. An error reply does not fail the attempt, but any other error does.
func (tx *Tx) observe(op Op) (Reply, error) {
	if tx.hasReturned && tx.err == nil {
		tx.err = errTxEnded
	}
	if tx.err != nil {
		return Reply{}, tx.err
	}
	tx.turns.beginRead()
	defer tx.turns.startClock()
	result, err := tx.readStep(&txStep{op: op, awaitsReply: true})
	if err != nil {
		tx.err = op.wrapError(err)
		return Reply{}, tx.err
	}
	digest := sha256.Sum256(result.GetValue())
	tx.steps = append(tx.steps, txStep{op: op, replyDigest: digest[:]})
	tx.hasCommands = true
	r, err := replyOf(result)
	if err != nil {
		return Reply{}, op.wrapError(err)
	}
	if !op.wire.GetRun().Reads && !r.IsNull() {
		tx.hasWrites = true
		tx.keys[op.key].isChangedByCommand = true
	}
	return r, nil
}

// readStep returns the result of a command, as of the moment of the earlier reads.
func (tx *Tx) readStep(next *txStep) (*flotillav1.Result, error) {
	enterView := tx.enterViewIfLarge
	if len(tx.ranges) > 0 { // A dry run cannot compare them.
		enterView = tx.enterView
	}
	if err := enterView(); err != nil {
		return nil, err
	}
	tx.keyState(next.op.key).isObserved = true
	tx.view.readCount++
	if tx.view.client != nil {
		return tx.rehearseInView(next.op.key, next)
	}
	return tx.rehearse(next)
}

// rehearseInView is rehearse for the steps of one key, in the attempt's view.
func (tx *Tx) rehearseInView(key string, next *txStep) (*flotillav1.Result, error) {
	var steps []txStep
	for _, step := range tx.steps {
		if step.op.key == key {
			steps = append(steps, step)
		}
	}
	if next != nil {
		steps = append(steps, *next)
	}
	results, err := tx.runSteps(tx.view.client, steps, nil, true /* isDryRun */)
	if err != nil {
		return nil, err
	}
	return results[len(results)-1], nil
}

// getAfterCommand is Get for a key that a command may have turned into a collection, or removed.
func (tx *Tx) getAfterCommand(key string) (Item, error) {
	value, err := runAndConvert(tx.ctx, tx.collection(key), Reply.Bytes, "GET", key)
	if err != nil {
		return Item{}, err
	}
	return Item{Key: key, Value: value}, nil
}

// rehearse checks with a dry run that all reads so far are still current, and that further compares hold. If next is not
// nil, it runs last, and rehearse returns its result. Nothing is sent if no collection was read.
func (tx *Tx) rehearse(next *txStep, compares ...*flotillav1.Compare) (*flotillav1.Result, error) {
	// Each command has one key, so the writes of other keys cannot affect a reply.
	steps := slices.DeleteFunc(slices.Clone(tx.steps), func(s txStep) bool { return !tx.keys[s.op.key].isObserved })
	if next != nil {
		steps = append(steps, *next)
	}
	if len(steps) == 0 {
		return nil, nil
	}
	// Prefetched keys count too, because the application may still use them.
	for _, name := range tx.keysRead() {
		compares = append(compares, VersionIs(name, tx.keys[name].readResult.GetVersion()).wire)
	}
	during, afterwards := tx.splitChecks(steps[0].op.key, compares)
	results, err := tx.runSteps(tx.client, steps, during, true /* isDryRun */)
	if _, hasFailedWrite := errors.AsType[*CommandError](err); err == nil || hasFailedWrite {
		err = cmp.Or(tx.checkVersions(afterwards), err)
	}
	if err != nil {
		return nil, err
	}
	return results[len(results)-1], nil
}

// splitChecks decides which versions are compared in the dry run of a collection, and which after it. A dry run on
// several groups may have to lock its keys, so keys of other groups are checked afterwards. That is enough, because no
// version ever returns: a key that has it before and after the dry run has it all the time. The exception is the version 0
// of an absent key.
func (tx *Tx) splitChecks(collectionKey string, checks []*flotillav1.Compare) (during, afterwards []*flotillav1.Compare) {
	m := tx.client.Map()
	for _, check := range checks { // The client has read these keys, so it has a map.
		if check.Version != 0 && tx.groupOf(m, check.Key) != tx.groupOf(m, []byte(collectionKey)) {
			afterwards = append(afterwards, check)
		} else {
			during = append(during, check)
		}
	}
	return during, afterwards
}

func (tx *Tx) groupOf(m *shardmap.Map, key []byte) raft.GroupID {
	return m.Shards[m.Sharding().Shard(keyname.InDatabase(tx.client.database, key))].Group
}

// checkVersions returns errConflict if a key does not have the version of its check.
func (tx *Tx) checkVersions(checks []*flotillav1.Compare) error {
	keys, _, err := tx.client.readCompared(tx.ctx, checks)
	if err == nil && firstUnmet(checks, keys) != nil {
		return errConflict
	}
	return err
}

// commitCommands is commit for a transaction that uses collections.
func (tx *Tx) commitCommands(versionChecks []*flotillav1.Compare) error {
	// A request with commands can compare only versions. So evaluate the conditions here, and require that their keys
	// do not change.
	keys, conditionChecks, err := tx.client.readCompared(tx.ctx, tx.conditions)
	if err != nil {
		return err
	}
	if err := tx.conditionError(keys); err != nil {
		return err
	}
	switch {
	case tx.hasWrites:
		_, err = tx.runSteps(tx.client, tx.steps, slices.Concat(conditionChecks, versionChecks), false /* isDryRun */)
	case len(conditionChecks) > 0:
		_, err = tx.rehearse(nil, conditionChecks...)
	}
	unknown, isUnknown := errors.AsType[*UnknownOutcomeError](err)
	if !isUnknown {
		return err
	}
	hasCommitted, err := tx.client.tookEffect(tx.ctx, unknown)
	if err != nil || hasCommitted {
		return err
	}
	// If a write has failed, the next attempt finds out why.
	return errConflict
}

// runSteps runs steps in one request, and returns a result for each. If a read is no longer current, the error is
// errConflict. If a write fails, the error is that of its command.
func (tx *Tx) runSteps(at *Client, steps []txStep, compares []*flotillav1.Compare, isDryRun bool) ([]*flotillav1.Result, error) {
	q := &flotillav1.Request{Compares: compares, Ops: make([]*flotillav1.Op, len(steps)), GraceMs: stepsGraceMs}
	for i, step := range steps {
		var err error
		if q.Ops[i], err = step.command(isDryRun); err != nil {
			return nil, err
		}
	}
	response, err := at.do(tx.ctx, q)
	if err != nil {
		return nil, err
	}
	results := response.GetResults()
	switch n := len(results); {
	case response.GetCompared() && n == len(steps):
		return results, nil
	case response.GetCompared() || n > len(steps):
	case n == 0:
		return nil, errConflict
	default:
		if _, err := replyOf(results[n-1]); err != nil {
			return nil, Op{key: steps[n-1].op.key, wire: q.Ops[n-1]}.wrapError(err)
		}
	}
	return nil, fmt.Errorf("%w: the %d results do not fit the %d commands", ErrInternal, len(results), len(steps))
}
