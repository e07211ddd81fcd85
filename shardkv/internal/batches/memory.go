package batches

import (
	"context"
	"math"
	"sync/atomic"
)

// The limits of a program allow most of a gigabyte, and a short command can ask for that. So the programs of a node
// share its memory:
//
//	a batch or a read that needs    gets it
//	up to freeBytes                 without asking
//	up to shareBytesMax             from poolBytes, as long as these last
//	more                            if it has the turn, which only one has at a time
//
// A program that gets no memory ends and frees what it has. It waits for several times as much from the pool, or for
// the turn, and runs again. Nobody waits while having any, so there is no deadlock.
const (
	freeBytes     = 1 << 20
	shareBytesMax = 64 << 20
	poolBytes     = 128 << 20
	growth        = 4 // a program that was refused some memory waits for so many times as much
)

// Memory is the memory for the programs of a node. It may be used concurrently.
type Memory struct {
	pooled atomic.Int64
	turn   chan struct{}                 // has an element while a claim has the turn
	freed  atomic.Pointer[chan struct{}] // closed when the pool gets bytes back; nil if nobody waits for that
}

// NewMemory returns memory of which nothing is claimed.
func NewMemory() *Memory { return &Memory{turn: make(chan struct{}, 1)} }

// Claim is what one batch or read has of the memory. It must not be used concurrently.
type Claim struct {
	Of      *Memory // nil: there is always enough
	pooled  int
	hasTurn bool
	refused int // the last need that was not granted
}

// Grant implements keyspace.Budget.
func (c *Claim) Grant(need int) (granted int) {
	switch {
	case c.Of == nil || c.hasTurn:
		return math.MaxInt
	case need <= freeBytes+c.pooled, need <= shareBytesMax && c.draw(need-c.pooled):
		return freeBytes + c.pooled
	}
	select {
	case c.Of.turn <- struct{}{}:
		c.Release()
		c.hasTurn = true
		return math.MaxInt
	default:
		c.refused = need
		return freeBytes + c.pooled
	}
}

// draw takes bytes from the pool, if it has them.
func (c *Claim) draw(bytes int) bool {
	if c.Of.pooled.Add(int64(bytes)) > poolBytes {
		c.Of.pooled.Add(int64(-bytes))
		return false
	}
	c.pooled += bytes
	return true
}

// Lacks returns how much a program should wait for that has just been refused memory.
func (c *Claim) Lacks() int { return growth * min(c.refused, math.MaxInt/growth) }

// Wait waits until the claim has so many bytes or the turn, or ctx ends. Claims get the turn in the order in which they
// have come.
func (c *Claim) Wait(ctx context.Context, bytes int) {
	if c.Of == nil || c.hasTurn || bytes <= c.pooled {
		return
	}
	c.Release()
	for {
		var freed <-chan struct{}
		if bytes <= shareBytesMax {
			if freed = c.Of.nextFreed(); c.draw(bytes) {
				return
			}
		}
		select {
		case c.Of.turn <- struct{}{}:
			c.hasTurn = true
			return
		case <-ctx.Done():
			return
		case <-freed:
		}
	}
}

// nextFreed returns a channel that is closed when the pool gets bytes back.
func (m *Memory) nextFreed() <-chan struct{} {
	for {
		if freed := m.freed.Load(); freed != nil {
			return *freed
		}
		if freed := make(chan struct{}); m.freed.CompareAndSwap(nil, &freed) {
			return freed
		}
	}
}

// Release returns all that the claim has. It can be used again.
func (c *Claim) Release() {
	if c.pooled > 0 {
		c.Of.pooled.Add(int64(-c.pooled))
		if freed := c.Of.freed.Swap(nil); freed != nil {
			close(*freed)
		}
	}
	if c.hasTurn {
		<-c.Of.turn
	}
	c.pooled, c.hasTurn = 0, false
}
