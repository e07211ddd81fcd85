package shardkv

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// These are rules of reads that TestEveryFormOfRead cannot express.

func withCell(t *testing.T, request *flotillav1.Request, tags string, test func(c *tableCell)) {
	bubble.Test(t, func(t *testing.T) {
		c := newTableCell(t, request, strings.Fields(tags))
		defer c.close()
		test(c)
	})
}

// undeclaredScript returns a read-only script that names no key. THIS stands for tableKey.
func undeclaredScript(code string) *flotillav1.Request {
	args := [][]byte{[]byte("eval_ro"), []byte(strings.ReplaceAll(code, "THIS", tableKey)), []byte("0")}
	return inShard(1, &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: args, Reads: true}}})
}

// The transaction may extend the life of the key or its fields, so they must not seem to expire under its lock.
func TestAProgramThatPassesALockHasItsTime(t *testing.T) {
	script := undeclaredScript(`return redis.call('pttl', 'THIS') .. ' ' .. redis.call('hlen', 'THIS')`)
	withCell(t, script, "program leader", func(c *tableCell) {
		c.writeHash("500", "600").write(wireRun("pexpire", tableKey, "1000"))
		c.afterReadIndex = func() {
			c.lock()
			c.host.clockSkew.Add(2000)
		}
		if got := c.read(); got != "1000 2" {
			c.Errorf("got %q, want a TTL of 1000 and 2 fields", got)
		}
	})
}

func TestARunningScriptHoldsBackNoLock(t *testing.T) {
	script := undeclaredScript(`redis.call('get', '` + keyIn(0) + `') return redis.call('get', 'THIS')`)
	withCell(t, script, "program leader", func(c *tableCell) {
		c.lock()
		resolve := c.commandOf(c.txns.resolveRequest(c.prepare, flotillav1.Txn_COMPARED))
		scriptReply := c.txns.doAsync(c.request)
		c.txns.wantPending(scriptReply)
		// Without a slot, the script stands still once it has its view.
		for range batches.ConcurrentScriptsMax {
			c.server.interpreter.ScriptSlots <- struct{}{}
		}
		prepareReply := c.txns.doAsync(c.nextPrepare())
		c.txns.wantPending(prepareReply)
		c.apply(resolve)
		synctest.Wait()
		if len(prepareReply) == 0 || len(scriptReply) > 0 {
			c.Error("the next transaction has not got the key while the script runs")
		}
		<-c.server.interpreter.ScriptSlots
		c.wantCode(<-prepareReply, flotillav1.Code_OK)
		if got := c.describe(<-scriptReply); got != "new" {
			c.Errorf("the script got %q, want the value of the first transaction", got)
		}
	})
}

func TestAStaleReadChecksEachLock(t *testing.T) {
	neighbour := keyInSameShard(tableKey)
	withCell(t, inShard(1, wireGet(neighbour), wireGet(tableKey)), "stale", func(c *tableCell) {
		c.lock()
		recentPrepare, _ := c.advanceClock().txns.txnRequests(txnPart(1, wirePut(neighbour, "new")), txnPart(3))
		c.host.commit(machine.EncodeCommand(c.commandOf(recentPrepare)))
		if got := c.read(); got != "waits, then new" {
			c.Errorf("got %q, want the read to wait for the older lock", got)
		}
	})
}

// Package machine has its own code to find out whether all fields of a hash expire.
func TestAHashLapsesOnlyWithAllItsFields(t *testing.T) {
	for _, fieldCount := range []int{2, 3000} {
		for lastCommand, want := range map[string]string{"httl": "absent", "hpersist": "hash"} {
			withCell(t, inShard(1, wireGet(tableKey)), "leader", func(c *tableCell) {
				// Deleting most fields leaves free page numbers in the record.
				c.writeHash().write(wireScript(fmt.Sprintf(`
					for i = 1, %d do redis.call('hsetex', KEYS[1], 'px', 1000, 'fields', 1, i, i) end
					for i = 300, 3000 do redis.call('hdel', KEYS[1], i) end
					return redis.call('%s', KEYS[1], 'fields', 1, 1)`, fieldCount, lastCommand), tableKey))
				if got := c.read(); got != "hash" {
					c.Errorf("%d fields: got %q before they have expired", fieldCount, got)
				}
				if got := c.advanceClock().read(); got != want {
					c.Errorf("%d fields and %s: got %q, want %q", fieldCount, lastCommand, got, want)
				}
			})
		}
	}
}

// A Go program finds such a hash absent, and makes that a condition of its next request.
func TestALapsedHashComparesAsAbsent(t *testing.T) {
	withCell(t, inShard(1), "leader", func(c *tableCell) {
		c.writeHash("1000")
		holds := func(q *flotillav1.Request) bool {
			q.Compares = []*flotillav1.Compare{{Key: []byte(tableKey), Target: flotillav1.Compare_VERSION}}
			return c.wantCode(c.txns.do(q), flotillav1.Code_OK).Compared
		}
		for _, want := range []bool{false, true} {
			inRead, inProgram := holds(inShard(1, wireGet(keyInSameShard(tableKey)))), holds(c.txns.numberedRequest(1, wireRun("hset", tableKey, "f", "v")))
			if inRead != want || inProgram != want {
				c.Errorf("the hash is absent for a read: %v, and for a program: %v; want %v", inRead, inProgram, want)
			}
			c.advanceClock()
		}
	})
}

// Under constant locking, each lock ends before a slow script gets to the key. Starting again would never help.
func TestAScriptPassesALockThatEndsWhileItRuns(t *testing.T) {
	script := undeclaredScript(`return redis.call('get', KEYS[1])`)
	run := script.Ops[0].GetRun()
	run.Args, run.Keys = append(run.Args[:2], []byte("1"), []byte(tableKey)), []uint32{3}
	withCell(t, script, "program leader", func(c *tableCell) {
		for range batches.ConcurrentScriptsMax {
			c.server.interpreter.ScriptSlots <- struct{}{}
		}
		c.afterReadIndex = c.lock
		scriptReply := c.txns.doAsync(c.request)
		c.txns.wantPending(scriptReply)
		c.unlock()
		<-c.server.interpreter.ScriptSlots
		if got := c.describe(<-scriptReply); got != "old" {
			c.Errorf("got %q, want the value in the script's first view", got)
		}
	})
}

// After a move, one group may have both the home of a transaction and a participant.
func TestAStaleScriptSeesAllOfATransactionOrNothing(t *testing.T) {
	script := undeclaredScript(`return redis.call('get', '` + keyIn(0) + `') .. ' ' .. redis.call('get', 'THIS')`)
	withCell(t, script, "program stale", func(c *tableCell) {
		prepare, decide := c.txns.txnRequests(txnPart(1, wirePut(tableKey, "new")), txnPart(0, wirePut(keyIn(0), "new")))
		c.prepare = prepare
		c.apply(c.commandOf(prepare), c.commandOf(decide))
		if got := c.read(); got != "waits, then new new" {
			c.Errorf("got %q, want both values of the transaction", got)
		}
	})
}

type hostWithoutClocks struct{ Host }

func (hostWithoutClocks) GroupClock(raft.GroupID) int64 { return 0 }

func TestAStaleReadWaitsForALockOfUnknownAge(t *testing.T) {
	withCell(t, inShard(1, wireGet(tableKey)), "stale", func(c *tableCell) {
		c.lock()
		c.advanceClock().server.Attach(tableHost{hostWithoutClocks{c.host}, c})
		if got := c.read(); got != "waits, then new" {
			c.Errorf("got %q, want the read to wait", got)
		}
	})
}
