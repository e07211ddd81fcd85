package history

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Conn is the connection of one client. It need not be safe for concurrent use.
type Conn interface {
	// Do sends operations together, and fills in their routes, commands and responses. It returns an error or nil for
	// each operation. An error must match client.ErrUnknownOutcome if a write may have had an effect.
	Do(ctx context.Context, ops []Op) []error
}

// Caller is a client of the linearizability test that has a connection of its own, such as one to a Redis port. It sends
// random operations, some of them in pipelines, and Record keeps their responses for Check.
type Caller struct {
	Conn Conn
	// OnlyReads is true if the caller never writes. At a node that is cut off, a caller that writes soon waits for a
	// write that cannot commit. It then misses the time in which the node could return stale values.
	OnlyReads bool
}

const (
	// On average, one request in pipelineEvery is a pipeline. The others are single operations.
	pipelineEvery = 5
	// pipelineKeysMax limits the keys of a pipeline, which has two operations on each.
	pipelineKeysMax = 3
	// failurePause is how long a caller waits after an error. Without it, a closed port would keep the caller busy.
	failurePause = 100 * time.Millisecond
)

// hashSlots returns how many of the test's keys are hashes. A slot is the index of a key; these follow those of Plan.Keys.
func (p Plan) hashSlots() int { return (p.Keys + 3) / 4 }

// call runs the caller with the given index.
func (r *recorder) call(ctx context.Context, index int) {
	caller := r.plan.Callers[index]
	w := r.newWorker(r.plan.Clients + index)
	for ctx.Err() == nil {
		ops, slots := w.chooseRequest(caller.OnlyReads)
		var errs []error
		begin, end := r.timed(func(ctx context.Context) { errs = caller.Conn.Do(ctx, ops) })
		markPairs(ops, errs, index)
		for i, op := range ops {
			op.Begin, op.End = begin, end
			w.add(op, slots[i], errs[i])
		}
		pause := r.plan.Pause
		if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
			r.noteError(&r.history.CallerError, errs[i])
			pause = max(pause, failurePause)
		}
		_ = tick.Sleep(ctx, pause)
	}
}

// chooseRequest returns a single operation or a pipeline, and the key slot of each operation.
func (w *worker) chooseRequest(onlyReads bool) (ops []Op, slots []int) {
	slotCount := w.plan.Keys + w.plan.hashSlots()
	keys, opsPerKey := 1, 1
	if w.random.IntN(pipelineEvery) == 0 {
		keys, opsPerKey = 1+w.random.IntN(min(pipelineKeysMax, slotCount)), 2
	}
	firstSlot := w.random.IntN(slotCount)
	for i := range keys {
		slot := (firstSlot + i) % slotCount
		for range opsPerKey {
			op := w.choose(slot)
			op.InHash = slot >= w.plan.Keys
			switch {
			case onlyReads || op.Kind == Get:
				op = Op{Key: op.Key, InHash: op.InHash, Kind: chooseRead(w.random)}
			case op.InHash:
				op.Old, op.HasOld = 0, false
			}
			ops, slots = append(ops, op), append(slots, slot)
		}
	}
	return ops, slots
}

// chooseRead returns a kind of read. Most are of the kind Get, which reveals the most.
func chooseRead(random *rand.Rand) Kind {
	switch random.IntN(8) {
	case 0:
		return Length
	case 1:
		return Exists
	}
	return Get
}

// markPairs marks the neighbours in a pipeline that use the same key and were both answered.
func markPairs(ops []Op, errs []error, caller int) {
	for i := 1; i < len(ops); i++ {
		if ops[i-1].Key == ops[i].Key && errs[i-1] == nil && errs[i] == nil {
			ops[i-1].Pair = Pair{Place: First, Caller: uint8(caller)}
			ops[i].Pair = Pair{Place: Second, Caller: uint8(caller)}
		}
	}
}
