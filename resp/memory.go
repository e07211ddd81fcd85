package resp

import (
	"sync/atomic"

	"golang.org/x/sync/semaphore"
)

// heldBytesMax is the default of Options.HeldBytesMax.
const heldBytesMax = 512 << 20

// The size of the next value is estimated from earlier ones, so that many reads at once cannot
// bring in much more than a connection's share. The estimate begins high. A larger value raises it
// at once, and a smaller one halves the difference.
const (
	valueGuessFirst = 256 << 10
	valueGuessMin   = 512
)

// pool counts the memory for commands and replies of all connections, including replies that are
// still expected. While there is enough, one connection may use a lot: many clients write a whole
// pipeline before they read the first reply.
type pool struct {
	max      int
	held     atomic.Int64
	commands atomic.Int64 // the part of held for large commands that cannot run yet
	surplus  atomic.Int64 // the part of held for values that were much larger than expected

	turns *semaphore.Weighted // of large commands; see large.go
}

// largeCommandBytes is the size from which on commands are refused if there is no memory for them: one that has not
// arrived completely, or those of a transaction together.
const largeCommandBytes = 1 << 20

// keepCommand counts a change of the memory that commands need until they can run. It returns false if there is none
// left for large ones.
func (p *pool) keepCommand(bytes int, large bool) bool {
	if now := p.commands.Add(int64(bytes)); large && bytes > 0 && int(now) > p.max/2 {
		p.commands.Add(int64(-bytes))
		return false
	}
	p.held.Add(int64(bytes))
	return true
}

// share is how much one connection may hold now. A single command is always allowed.
func (p *pool) share() int {
	switch held := int(p.held.Load()); {
	case held < p.max/2:
		return p.max / 2
	case held < p.max:
		return p.max / 32
	}
	return p.max / 8192
}

// memory counts what a connection holds for commands and replies.
type memory struct {
	pool    *pool
	held    int  // bytes
	surplus int  // see pool
	turns   int  // weight of the large commands that run
	guess   int  // estimated size of the next value
	closed  bool // the pool no longer counts held
}

// hold counts bytes for the connection and in the pool.
func (m *memory) hold(bytes int) {
	m.held += bytes
	if !m.closed {
		m.pool.held.Add(int64(bytes))
	}
}

// holdSurplus says that some of the bytes that the connection holds were not expected.
func (m *memory) holdSurplus(bytes int) {
	m.surplus += bytes
	if !m.closed {
		m.pool.surplus.Add(int64(bytes))
	}
}

// surplusMin is the least by which a value must exceed its estimate to count as surplus.
const surplusMin = 16 << 10

// surplusOf is the surplus of a value of n bytes.
func surplusOf(n, guessed int) int {
	if n-guessed < surplusMin {
		return 0
	}
	return n - guessed
}

// isFlooded reports whether the connection has no room for more surplus.
func (m *memory) isFlooded(more int) bool {
	return m.surplus+more > m.pool.max/16 && int(m.pool.surplus.Load())+more > m.pool.max/2
}

// endTurn lets other large commands run instead of some of this connection.
func (m *memory) endTurn(weight int) {
	if weight > 0 && !m.closed {
		m.turns -= weight
		m.pool.turns.Release(int64(weight))
	}
}

// close returns the connection's bytes to the pool.
func (m *memory) close() {
	m.endTurn(m.turns)
	m.closed = true
	m.pool.held.Add(-int64(m.held))
	m.pool.surplus.Add(-int64(m.surplus))
}

// estimate adjusts the estimated size of the next value to one that was read.
func (m *memory) estimate(n int) {
	if n > m.guess {
		m.guess = n
	} else {
		m.guess = max(m.guess-(m.guess-n+1)/2, valueGuessMin)
	}
}
