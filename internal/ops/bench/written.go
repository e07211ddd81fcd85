package bench

import (
	"context"
	"fmt"
	"math/bits"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// trackedMax limits the memory of WrittenKeys to 32 MiB. Keys with higher numbers are not recorded, so Delete
// leaves them in the store.
const trackedMax = 1 << 28

const keyPrefix = "bench-"

// WrittenKeys remembers which keys of a workload were written, so that Delete can delete them. It is
// safe for concurrent use.
type WrittenKeys struct {
	// bits has one bit for each key.
	bits []atomic.Uint64
}

// NewWrittenKeys returns an empty WrittenKeys for a workload with this number of keys.
func NewWrittenKeys(keys int) *WrittenKeys {
	return &WrittenKeys{bits: make([]atomic.Uint64, (min(keys, trackedMax)+63)/64)}
}

// Wrap returns a store that forwards requests to s, and records the keys that they write.
func (w *WrittenKeys) Wrap(s Store) Store { return recorder{s, w} }

type recorder struct {
	Store
	written *WrittenKeys
}

func (r recorder) Submit(request *flotillav1.Request, done func(*flotillav1.Response, error)) {
	for _, op := range request.GetOps() {
		if put := op.GetPut(); put != nil {
			r.written.add(put.GetKey())
		}
	}
	r.Store.Submit(request, done)
}

func (w *WrittenKeys) add(key []byte) {
	i, err := strconv.Atoi(strings.TrimPrefix(string(key), keyPrefix))
	if err == nil && i < len(w.bits)*64 {
		w.bits[i/64].Or(1 << (i % 64))
	}
}

// Count returns how many keys were written.
func (w *WrittenKeys) Count() (n int) {
	for i := range w.bits {
		n += bits.OnesCount64(w.bits[i].Load())
	}
	return n
}

// keys yields the names of the keys that were written.
func (w *WrittenKeys) keys(yield func(key []byte) bool) {
	for wordIndex := range w.bits {
		word := w.bits[wordIndex].Load()
		for i := range 64 {
			if word>>i&1 != 0 && !yield(keyName(wordIndex*64+i)) {
				return
			}
		}
	}
}

// idleMax is how long Delete keeps trying without deleting any key.
const idleMax = 30 * time.Second

var errIdle = fmt.Errorf("no key was deleted for %v", idleMax)

// Delete deletes the written keys and the extra ones. It returns the number of keys that remain because ctx ended or
// their deletion failed, and the last error.
func (w *WrittenKeys) Delete(ctx context.Context, s Store, extra ...string) (remainingKeys int, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(idleMax, func() { cancel(errIdle) })
	defer idle.Stop()
	responses := make(chan error, windowMax) // The buffer keeps callbacks from blocking, even after an early return.
	inFlight := 0
	receive := func() {
		select {
		case failure := <-responses:
			inFlight--
			if failure != nil {
				remainingKeys++
				err = failure
			} else {
				idle.Reset(idleMax)
			}
		case <-ctx.Done():
		}
	}
	remove := func(key []byte) bool {
		for inFlight == windowMax && ctx.Err() == nil {
			receive()
		}
		if ctx.Err() != nil {
			remainingKeys++ // Keep iterating, to count the remaining keys.
			return true
		}
		inFlight++
		request := &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key}}}}}
		s.Submit(request, func(p *flotillav1.Response, err error) { responses <- responseError(p, err) })
		return true
	}
	w.keys(remove)
	for _, key := range extra {
		remove([]byte(key))
	}
	for inFlight > 0 && ctx.Err() == nil {
		receive()
	}
	if ctx.Err() != nil {
		return remainingKeys + inFlight, context.Cause(ctx)
	}
	return remainingKeys, err
}
