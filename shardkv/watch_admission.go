package shardkv

import (
	"context"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/shardkv/internal/watches"
)

const (
	// watchBytes is the fixed memory of an idle watch: the gRPC stream, and a goroutine with its stack. Each watched
	// shard adds to that.
	watchBytes = 12 << 10
	// watchSmallBytes is the size of the largest message that needs no memory reservation.
	watchSmallBytes = 4 << 10
	// watchMemoryFactor is the memory that a message takes until it is queued for sending, as a
	// multiple of its length.
	watchMemoryFactor = 2
)

// watchAdmission holds the memory reservation and the processor slot of a watch. It implements watches.Admission.
// Only the goroutine that reports may call its methods.
type watchAdmission struct {
	// owner is nil for the watch of a node, which never waits.
	owner       *admit.Owner
	reservation *admit.Reservation
	// reservedLength is the length of a message that the reservation covers.
	reservedLength int
	endTurn        func()
	// isWaiting is true during a wait. Any goroutine may read it.
	isWaiting atomic.Bool
}

// HasMemory reports whether there is memory for a message of the given size, without waiting. It implements watches.Admission.
func (r *watchAdmission) HasMemory(bytes int) bool {
	if r.owner == nil || bytes <= max(r.reservedLength, watchSmallBytes) {
		return true
	}
	if r.reservation == nil {
		r.reservation, _ = r.owner.TryTake(0)
	}
	bytes += min(bytes, watches.PieceBytes) // Reserve extra, so that the watch need not ask for each event.
	if !r.reservation.Grow((bytes - r.reservedLength) * watchMemoryFactor) {
		return false
	}
	r.reservedLength = bytes
	return true
}

// AwaitMemory waits for the memory for a message of the given size. It implements watches.Admission.
func (r *watchAdmission) AwaitMemory(ctx context.Context, bytes int) error {
	r.release()
	return r.wait(ctx, func(ctx context.Context) (err error) {
		r.reservation, err = r.owner.Take(ctx, bytes*watchMemoryFactor)
		r.reservedLength = bytes
		return err
	})
}

// AwaitTurn waits for a processor slot. It implements watches.Admission.
func (r *watchAdmission) AwaitTurn(ctx context.Context) error {
	if r.endTurn != nil {
		return nil
	}
	return r.wait(ctx, func(ctx context.Context) (err error) {
		r.endTurn, err = takeTurn(ctx, r.owner)
		return err
	})
}

// wait calls the function acquire with a timeout, because the watch may hold a view of the store, which keeps old data
// on disk.
func (r *watchAdmission) wait(ctx context.Context, acquire func(context.Context) error) error {
	if r.owner == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, watches.PageTimeout)
	defer cancel()
	r.isWaiting.Store(true)
	defer r.isWaiting.Store(false)
	return acquire(ctx)
}

// release gives back the memory and the processor. It is called before each send, because a send may wait
// for the client.
func (r *watchAdmission) release() {
	r.reservation.End()
	if r.endTurn != nil {
		r.endTurn()
	}
	r.reservation = nil
	r.reservedLength = 0
	r.endTurn = nil
}
