package resp

import (
	"context"
	"time"
)

// While a command runs, the nodes hold several copies of it, and an operation for each of its keys. So large commands
// take turns: together they may weigh an eighth of the pool, and a heavier one runs alone. Others do not wait for them.
const (
	turnBytesMin = 4 << 20 // a lighter command needs no turn
	argWeight    = 128     // what an argument weighs besides its bytes
)

// turnsMax is what the large commands that run may weigh together.
func (p *pool) turnsMax() int { return p.max / 8 }

// weight estimates the memory that it takes to run the job's command once.
func (j *job) weight() int {
	if tx := j.c.session.tx; tx != nil && j.cmd.Name == "exec" {
		return tx.bytes + argWeight*tx.args
	}
	return j.slot.weight + argWeight*len(j.args)
}

// waitForTurn waits until the job's command may run, if it is large. It has the turn until its reply is complete. If
// that takes too long, or the connection ends, it returns false.
func (j *job) waitForTurn() bool {
	c, weight := j.c, j.weight()
	if weight < turnBytesMin || j.cmd.Blocks != nil { // one that blocks would keep the turn for ever
		return true
	}
	weight = min(weight, c.server.pool.turnsMax())
	if turns := c.server.pool.turns; !turns.TryAcquire(int64(weight)) {
		c.pipe.flush() // earlier commands of this connection may have turns
		ctx, cancel := context.WithTimeout(context.Background(), graceTime)
		defer cancel()
		go func() {
			select {
			case <-c.gone:
				cancel()
			case <-ctx.Done():
			}
		}()
		if turns.Acquire(ctx, int64(weight)) != nil {
			return false
		}
		c.pipe.arrival.received = time.Now() // its time begins now
	}
	c.pipe.mu.Lock()
	defer c.pipe.mu.Unlock()
	j.slot.turn = weight
	c.pipe.replies.turns += weight
	return true
}
