package rsm

import (
	"context"
	"sync"
)

// slotsMax limits the unfinished proposals of one node for one group. Further ones wait.
const slotsMax = 4096

// slots allocates this node's proposal slots for one group. A proposal holds a slot until it returns. The group stores
// the latest outcome of each slot, so that a repeated proposal takes effect only once.
type slots struct {
	// inUse is a semaphore that counts the slots in use.
	inUse chan struct{}

	// mu guards the following fields.
	mu sync.Mutex
	// free is a stack, so that few distinct slots are used and the group stores few records.
	free []uint16
	// createdCount is the number of slots created so far.
	createdCount uint16
	// lastNumber is the sequence number of the latest proposal.
	lastNumber uint64
}

// take waits for a free slot. It also returns a sequence number that is higher than all earlier ones in this process.
func (s *slots) take(ctx context.Context) (slot uint16, number uint64, err error) {
	select {
	case s.inUse <- struct{}{}:
	default:
		// This wait also ends if the host ends, because the running proposals then return and release their slots.
		select {
		case s.inUse <- struct{}{}:
		case <-ctx.Done():
			return 0, 0, ctx.Err()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.free); n > 0 {
		slot = s.free[n-1]
		s.free = s.free[:n-1]
	} else {
		slot = s.createdCount
		s.createdCount++
	}
	s.lastNumber++
	return slot, s.lastNumber, nil
}

func (s *slots) release(slot uint16) {
	s.mu.Lock()
	s.free = append(s.free, slot)
	s.mu.Unlock()
	<-s.inUse
}
