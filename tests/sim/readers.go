package sim

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Read-only programs read the lists that transfers lock. A list shows exactly which transfers a read has seen, so
// checkCycles finds a program that passes a lock that it must wait for. That needs a transfer that is acknowledged, but
// still has its locks. So clients send some transfers as Redis commands, and aim operations at their lists:
//
//   - When a transfer begins, programs read. They may find a lock that is newer than their read index.
//   - When it is acknowledged, a program reads. It must see the transfer.
//   - The client then also appends to a list. A program that sees this token must see the transfer too.

// onlyReads adjusts the profile for Options.Reads. Faults are rare, so that many transfers succeed.
func onlyReads(w *world) {
	w.onlyTransactions()
	w.profile.faultEvery = 3 * time.Second
	w.profile.duration = 3 * time.Second
	w.profile.openCallsMax = 4
	w.profile.makeRoomForBatches()
	w.rollout = rollout{release: newRelease, level: newRelease}
	w.txns = txnProfile{percent: 100, accounts: 8, readPercent: 100, decisionDelayMax: 200 * time.Millisecond}
}

// makeRoomForBatches is for runs with late decisions, in which programs pile up. The Decide of a batch needs its own session
// and those of all its programs at once. Real groups have that room.
func (p *profile) makeRoomForBatches() {
	if p.sessionsMax > 0 {
		p.sessionsMax = p.clients*p.shards + 1
	}
}

// aimsAt reports whether o is a transfer at which the client aims operations now.
func (c *client) aimsAt(o *op) bool {
	return o.kind == opTxn && o.list != "" && o.asRedis && c.mayAim()
}

func (c *client) mayAim() bool { return c.w.history.finalReads == 0 && c.openCalls < maxCalls/2 }

// listInLowerGroup returns that list of two accounts which a transfer is more likely to lock. The highest group decides
// without locks.
func (c *client) listInLowerGroup(from, to int) string {
	a, b, m := fmt.Sprint("j", from), fmt.Sprint("j", to), c.router.Map()
	if m != nil && groupOf(m, b) < groupOf(m, a) {
		return b
	}
	return a
}

func groupOf(m *shardmap.Map, key string) raft.GroupID {
	return m.Shards[shardmap.Shard([]byte(key), len(m.Shards))].Group
}

// readsAtBegin is the number of programs that begin with a transfer. Each takes its view at another time.
const readsAtBegin = 4

func (c *client) aimAtBegin(transfer *op) {
	for i := 0; i < readsAtBegin && c.aimsAt(transfer); i++ {
		c.begin(c.w.txnBuilder.readByProgram(transfer.list))
	}
}

func (c *client) aimAtEnd(transfer *op) {
	if w := c.w; c.aimsAt(transfer) && transfer.outcome == outcomeOK {
		c.schedule(0, func() {
			o := w.txnBuilder.newTxn()
			w.txnBuilder.addOp(o, opAppend, sideList(transfer.list))
			c.begin(o)
			c.begin(w.txnBuilder.readByProgram(transfer.list))
		})
	}
}

// aimAtMove makes a client read the lists of a group that is moving a shard, so that some reads outlast the move.
func aimAtMove(w *world, group raft.GroupID) {
	if w.txns.percent == 0 || w.txns.readPercent == 0 || len(w.clients) == 0 {
		return
	}
	c := w.clients[w.rng.IntN(len(w.clients))]
	c.schedule(0, func() {
		for account := range w.txns.accounts {
			if list, m := fmt.Sprint("j", account), c.router.Map(); m != nil && groupOf(m, list) == group && c.mayAim() {
				c.begin(w.txnBuilder.readByProgram(list))
			}
		}
	})
}

// sideList returns a list that no transfer locks, in the shard of an account's list.
func sideList(list string) string { return fmt.Sprintf("j{%s}", list) }

func (b *txnBuilder) newTxn() *op {
	o := b.history.new()
	o.kind = opTxn
	o.txn = new(txn)
	return o
}

// readByProgram returns commands or a script that read an account's list, and perhaps other keys.
func (b *txnBuilder) readByProgram(list string) *op {
	o := b.newTxn()
	o.asRedis = true
	o.asScript = b.rng.IntN(4) > 0
	o.allowFollower = b.rng.IntN(4) == 0
	keys := []string{list, sideList(list)}
	switch b.rng.IntN(6) {
	case 0:
		keys = keys[:1]
	case 1:
		keys = []string{"p" + list[1:]}
	case 2:
		keys[1] = "a" + list[1:] // This key may be in another group.
	}
	for _, key := range keys {
		b.addOp(o, opGet, key)
	}
	return o
}

// readScript returns the values of its key and of the undeclared keys in its arguments.
const readScript = `local values = {}
for i, key in ipairs({KEYS[1], unpack(ARGV)}) do
	if key:sub(1, 1) == 'p' then
		local tokens = redis.call('lrange', key, 0, -1)
		values[i] = #tokens > 0 and table.concat(tokens)
	else
		values[i] = redis.call('get', key)
	end
end
return values`

// scriptOp converts a transaction of gets to a script that declares only the first key.
func (t *txn) scriptOp() *flotillav1.Op {
	run := &flotillav1.Run{Keys: []uint32{3}, Reads: true, Args: [][]byte{[]byte("eval_ro"), []byte(readScript), []byte("1")}}
	for _, o := range t.then {
		run.Args = append(run.Args, []byte(o.key))
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}
}

// recordScript records the reply to scriptOp.
func (t *txn) recordScript(r *flotillav1.Result) {
	got, err := reply.Decode(r.GetValue())
	assert.That(err == nil && len(got.Elems) == len(t.then), "the reply to %s is %+v: %v", t.describe(), got, err)
	for i, o := range t.then {
		value := got.Elems[i]
		value.Data = append(value.Data, value.Text...) // A script's strings are texts.
		o.record(resultOf(value))
	}
}
