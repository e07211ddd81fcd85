package resp

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// argWeight is what an argument adds to the weight of its command, besides its own bytes.
const argWeight = 64

// weigh returns a command's weight: the memory that it requests from the admission gate, which limits the memory of all the
// node's clients. bytes is the result of argsBytes, which already includes opBytes for each argument.
func weigh(bytes, args int) int { return slotBytes + bytes + (argWeight-opBytes)*args }

// grant is memory that the admission gate has reserved for one large command, or for consecutive small ones. It is
// released when they complete.
type grant struct {
	reservation *admit.Reservation
	// weightLeft is the weight of the commands that may still join.
	weightLeft int
	// refCount counts the commands that use the grant: those without a complete reply, and one that is still arriving.
	refCount int
}

// grants are the reservations of memory for the commands of a connection. The pipe's lock guards them.
type grants struct {
	// open lists the grants that have not been released.
	open []*grant
	// current is the grant that the next command may join, or nil.
	current *grant
	// pinned is true if current.refCount already counts the next command, which is still arriving.
	pinned bool
}

func (gs *grants) covers(weight int) bool {
	return gs.current != nil && weight <= gs.current.weightLeft
}

// add makes a reservation for the given weight the current grant, and pins it.
func (gs *grants) add(reservation *admit.Reservation, weight int) {
	gs.unpin()
	gs.current = &grant{reservation: reservation, weightLeft: weight}
	gs.open = append(gs.open, gs.current)
	gs.pin()
}

// grow enlarges the pinned grant so that it covers weight, and reports whether there was memory for that.
func (gs *grants) grow(weight int) bool {
	if !gs.pinned || !gs.current.reservation.Grow((weight-gs.current.weightLeft)*admit.RequestCopies) {
		return false
	}
	gs.current.weightLeft = weight
	return true
}

// pin keeps the current grant for the next command, even if all earlier commands are answered.
func (gs *grants) pin() {
	if !gs.pinned {
		gs.pinned = true
		gs.current.refCount++
	}
}

func (gs *grants) unpin() {
	if gs.pinned {
		gs.pinned = false
		gs.leave(gs.current)
	}
}

// join transfers the pinned grant to a command, which must call leave later. It returns nil if no grant is pinned.
func (gs *grants) join(weight int) *grant {
	if !gs.pinned {
		return nil
	}
	gs.pinned = false
	gs.current.weightLeft -= weight
	return gs.current
}

// leave records that a command no longer uses g. The last one releases the grant.
func (gs *grants) leave(g *grant) {
	g.refCount--
	if g.refCount > 0 {
		return
	}
	g.reservation.End()
	gs.open = slices.DeleteFunc(gs.open, func(other *grant) bool { return other == g })
	if gs.current == g {
		gs.current = nil
	}
}

// endAll releases all reservations early, because the connection is about to wait. The gate still sees the memory of
// the connection's commands as part of the heap.
func (gs *grants) endAll() {
	for _, g := range gs.open {
		g.reservation.End()
	}
	*gs = grants{}
}
