package rsm

import (
	"context"
	"sync"
)

// slotsMax limits the proposals of one node that a group works on. Further ones wait.
const slotsMax = 4096

// slots are those of this node for one group; see the package comment.
type slots struct {
	taken chan struct{} // has an element for each slot in use

	mu     sync.Mutex // guards all below
	free   []uint16   // the latest is reused first, so that the group stores few records
	made   uint16     // how many slots were ever used
	number uint64     // of the latest proposal
}

// take waits for a slot. The number is higher than all that the slot has had in this process.
func (s *slots) take(ctx context.Context) (slot uint16, number uint64, err error) {
	select {
	case s.taken <- struct{}{}:
	default:
		select { // if the host ends, the holders leave
		case s.taken <- struct{}{}:
		case <-ctx.Done():
			return 0, 0, ctx.Err()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.free); n > 0 {
		slot, s.free = s.free[n-1], s.free[:n-1]
	} else {
		slot = s.made
		s.made++
	}
	s.number++
	return slot, s.number, nil
}

func (s *slots) release(slot uint16) {
	s.mu.Lock()
	s.free = append(s.free, slot)
	s.mu.Unlock()
	<-s.taken
}
