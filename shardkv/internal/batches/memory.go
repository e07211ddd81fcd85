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
// A program that gets no memory ends and frees what it has. It waits for the turn, and runs again. Whoever has the turn
// never waits for memory, so there is no deadlock.
const (
	freeBytes     = 1 << 20
	shareBytesMax = 64 << 20
	poolBytes     = 128 << 20
)

// Memory is the memory for the programs of a node. It may be used concurrently.
type Memory struct {
	pooled atomic.Int64
	turn   chan struct{} // has an element while a claim has the turn
}

// NewMemory returns memory of which nothing is claimed.
func NewMemory() *Memory { return &Memory{turn: make(chan struct{}, 1)} }

// Claim is what one batch or read has of the memory. It must not be used concurrently.
type Claim struct {
	Of      *Memory // nil: there is always enough
	pooled  int
	hasTurn bool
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

// WaitForTurn waits until the claim has the turn, or ctx ends. Claims get it in the order in which they have come.
func (c *Claim) WaitForTurn(ctx context.Context) {
	if c.Of == nil || c.hasTurn {
		return
	}
	c.Release()
	select {
	case c.Of.turn <- struct{}{}:
		c.hasTurn = true
	case <-ctx.Done():
	}
}

// Release returns all that the claim has. It can be used again.
func (c *Claim) Release() {
	if c.pooled > 0 {
		c.Of.pooled.Add(int64(-c.pooled))
	}
	if c.hasTurn {
		<-c.Of.turn
	}
	c.pooled, c.hasTurn = 0, false
}
