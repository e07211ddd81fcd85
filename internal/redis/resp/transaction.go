package resp

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// transaction holds the commands after MULTI.
type transaction struct {
	pool     *pool
	owner    *admit.Owner
	reserved reservation
	queued   []queued
	bytes    int
	// args is the total number of arguments of the queued commands.
	args int
	// database is the database that will be selected after the queued commands.
	database int
	// broken is true if a command could not be queued, so EXEC must fail.
	broken bool
}

// queuedBytes is the size of one value of the type queued.
const queuedBytes = 40

type queued struct {
	cmd  *command
	args [][]byte
	once *once
}

// beginTransaction begins a transaction.
func (c *conn) beginTransaction() {
	c.session.tx = &transaction{pool: c.server.pool, owner: c.owner, database: c.session.database}
}

// endTransaction ends the transaction, if there is one, and forgets the watched keys.
func (c *conn) endTransaction() {
	if c.session.tx != nil {
		c.session.tx.drop()
	}
	c.session.tx = nil
	c.unwatch()
}

func (c *conn) unwatch() {
	releaseAbsent(c.pipe.lane, c.session.watched)
	c.session.watched = nil
	c.session.watchedMemory.release(c.owner)
}

// queue adds a command to the transaction. It copies the arguments, because they may wait for a
// long time and would keep whole chunks of input in memory.
func (t *transaction) queue(cmd *command, args [][]byte, o *once) (fault string) {
	size := argsBytes(args) + o.bytes()
	switch {
	case len(t.queued) >= limits.RequestOpsMax || t.bytes+size > limits.RequestBytesMax:
		t.fail()
		return fmt.Sprintf(unsupported+"the transaction is too large: it may have %d commands and %d MiB", limits.RequestOpsMax, limits.RequestBytesMax>>20)
	case t.broken:
		return ""
	case t.reserved.fitRequest(t.owner, t.bytes+size+len(t.queued)*queuedBytes) != "":
		t.fail()
		return errMemoryUsedUp
	}
	t.pool.held.Add(int64(size))
	t.bytes += size
	t.args += len(args)
	t.queued = append(t.queued, queued{cmd, cloneArgs(args), o})
	return ""
}

// fail makes EXEC fail, and drops the queued commands.
func (t *transaction) fail() {
	t.broken = true
	t.drop()
}

func (t *transaction) drop() {
	t.pool.held.Add(-int64(t.bytes))
	t.reserved.release(t.owner)
	t.queued = nil
	t.bytes = 0
	t.args = 0
}

// nextDatabase returns the database in which the next command runs. Inside MULTI, that follows the queued SELECTs.
func (c *conn) nextDatabase() int {
	if c.session.tx != nil {
		return c.session.tx.database
	}
	return c.session.database
}
