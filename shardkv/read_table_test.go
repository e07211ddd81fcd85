package shardkv

import (
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestEveryFormOfRead reads one key with each form of request, in each mode, and in each state of the key. All cells of
// a column must have the column's result, unless tableExceptions gives a reason for another one.
func TestEveryFormOfRead(t *testing.T) {
	defer largestring.SmallPages(len(tableLongValue), 1<<10)()
	for _, column := range tableColumns {
		for _, row := range tableRows() {
			for _, mode := range []string{"leader", "follower", "nearby", "stale"} {
				tags := strings.Fields(column.tags + " " + row.tags + " " + mode)
				if tableUnsupported.match(tags) {
					continue
				}
				want, reason := column.want, "as in the whole column"
				if i := slices.IndexFunc(tableExceptions, func(r tableRule) bool { return r.cells.match(tags) }); i >= 0 {
					want, reason = tableExceptions[i].want, "because "+tableExceptions[i].reason
				}
				t.Run(tags[0]+"/"+strings.Fields(row.tags)[0]+"/"+mode, func(t *testing.T) {
					bubble.Test(t, func(t *testing.T) {
						c := newTableCell(t, row.request, tags)
						defer c.close()
						if got := column.run(c); got != want {
							t.Errorf("got %q, want %q %s", got, want, reason)
						}
					})
				})
			}
		}
	}
}

// The group serves shards 0 and 1. Only tableKey ever exists.
var (
	tableKey       = keyIn(1)
	tableLongValue = strings.Repeat("v", 2<<10)
)

// tableRow is a request that reads tableKey. The first of its tags is its name.
type tableRow struct {
	tags    string
	request *flotillav1.Request
}

// tableRows returns the forms of reads. The tag "one" means that it reads no other key, and "later" that the key is
// not in the first shard of a scan.
func tableRows() []tableRow {
	get, command := wireGet(tableKey), wireRun("get", tableKey)
	script := func(code, declaredKey string) *flotillav1.Request {
		op := wireScript(strings.NewReplacer("THIS", tableKey, "OTHER", keyIn(0)).Replace(code), declaredKey)
		op.GetRun().Args[0], op.GetRun().Reads = []byte("eval_ro"), true
		return inShard(1, op)
	}
	all, neighbour := new(flotillav1.Scan), keyInSameShard(tableKey)
	return []tableRow{
		{"get one", inShard(1, get)},
		{"gets several", inShard(1, wireGet(neighbour), get)},
		{"part one txn", multiShardReadRequest(txnPart(1, get))},
		{"parts several txn", multiShardReadRequest(txnPart(0, wireGet(keyIn(0))), txnPart(1, get))},
		{"spread", &flotillav1.Request{Shard: 1, Spread: true, Ops: []*flotillav1.Op{wireGet(keyIn(0)), get}}},
		{"command one program", inShard(1, command)},
		{"commands several program", inShard(1, wireRun("get", neighbour), command)},
		{"script one program", script(`return redis.call('get', 'THIS')`, tableKey)},
		{"script-reads-on several program two-shards", script(`local v = redis.call('get', 'THIS') redis.call('get', 'OTHER') return v`, tableKey)},
		{"script-finds-key several program", script(`redis.call('get', KEYS[1]) return redis.call('get', 'THIS')`, neighbour)},
		{"framed-get frame", &flotillav1.Request{Shard: 1, Frame: frame.Join(nil, encodeCommands(0, get))}},
		{"framed-command frame", &flotillav1.Request{Shard: 1, Frame: frame.Join(nil, encodeCommands(frame.Programs, command))}},
		{"one-shard several scan", inShard(1, wireScan())},
		{"further-first several scan", multiShardScanRequest(all, 10, 1, 2)},
		{"further-later later scan", multiShardScanRequest(all, 10, 0, 1)},
		{"merged-first several scan", mergedScanRequest(all, firstKeys, 10, 1, 2)},
		{"merged-later later scan", mergedScanRequest(all, firstKeys, 10, 0, 1)},
		{"filtered-first several scan filtered", inShard(1, wireScan())},
		{"filtered-later later scan filtered", mergedScanRequest(all, firstKeys, 10, 0, 1)},
	}
}

// tableColumns has the states of the key. Its value is "old" at first, and transactions set it to "new".
var tableColumns = []struct {
	tags, want string
	run        func(c *tableCell) string
}{
	{"present", "old", (*tableCell).read},
	{"absent", "absent", func(c *tableCell) string { return c.write(wireDeleteKey(tableKey)).read() }},
	{"large", "40960 bytes", func(c *tableCell) string {
		return c.write(wirePut(tableKey, strings.Repeat(tableLongValue, 20))).read()
	}},
	{"locked-before locked recently", "waits, then new", func(c *tableCell) string {
		c.lock()
		return c.read()
	}},
	{"locked-long-before locked", "waits, then new", func(c *tableCell) string {
		c.lock()
		return c.advanceClock().read()
	}},
	{"locked-after locked recently", "waits, then new", func(c *tableCell) string {
		c.afterReadIndex = c.lock
		return c.read()
	}},
	{"locked-always locked recently", "waits, then new", func(c *tableCell) string {
		c.lock()
		c.locksAgain = true
		return c.read()
	}},
	{"expired-by-clock by-clock", "absent", func(c *tableCell) string {
		put := wirePut(tableKey, "old")
		put.GetPut().TtlMs = 1000
		return c.write(put).advanceClock().read()
	}},
	{"last-field-expired fields", "absent", func(c *tableCell) string {
		c.writeHash("1000").advanceClock().host.commit(machine.EncodeCommand(machine.TimeOnly{}))
		return c.read()
	}},
	{"last-field-expired-by-clock fields by-clock", "absent", func(c *tableCell) string {
		return c.writeHash("1000").advanceClock().read()
	}},
	{"first-field-expired", "hash", func(c *tableCell) string {
		c.writeHash("1000", "600000").advanceClock().host.commit(machine.EncodeCommand(machine.TimeOnly{}))
		return c.read()
	}},
	{"left", "MOVED", func(c *tableCell) string {
		return c.move(machine.MoveBeginExport, machine.MoveHandOff).read()
	}},
	{"arriving", "waits, then BUSY", func(c *tableCell) string { return c.move(machine.MoveBeginImport).read() }},
	{"closed", "UNAVAILABLE", func(c *tableCell) string {
		c.freeze()
		return c.read()
	}},
	{"closed-after", "UNAVAILABLE", func(c *tableCell) string {
		c.afterReadIndex = c.freeze
		return c.read()
	}},
	{"unborn", "UNAVAILABLE", (*tableCell).read},
	{"unreadable", "UNAVAILABLE damaged", func(c *tableCell) string {
		stored := machine.AppendValueKey(nil, 1, c.shard(1).Incarnation, []byte(tableKey))
		c.disk.Damage(c.host.replica.replica.ID(), stored, append(slices.Clone(stored), 0))
		return c.read()
	}},
	{"too-large", "BUSY need_bytes", func(c *tableCell) string {
		c.request.ReplyBytes = 1500
		return c.write(wirePut(tableKey, tableLongValue)).read()
	}},
}

// tableCells selects cells by the tags of their column, row and mode. A space means "and", and | means "or".
type tableCells string

func (s tableCells) match(tags []string) bool {
	for choices := range strings.FieldsSeq(string(s)) {
		if !slices.ContainsFunc(strings.Split(choices, "|"), func(tag string) bool { return slices.Contains(tags, tag) }) {
			return false
		}
	}
	return true
}

// tableUnsupported selects the requests that no follower accepts.
const tableUnsupported tableCells = "frame|txn follower|stale"

// tableRule gives some cells another result than their column. The first rule that matches counts.
type tableRule struct {
	cells        tableCells
	want, reason string
}

var tableExceptions = []tableRule{
	{"later locked|left|arriving", "stops", "the next request begins at that shard"},
	{"nearby arriving", "NOT_LEADER leader_only", "the leader has the shard first"},
	{"frame locked|by-clock|left|arriving|unborn|unreadable|too-large", "refused", "a frame never waits, and gives no reasons"},
	{"framed-get large", "refused", "a frame of gets reads no pages"},
	{"spread locked|left|unborn", "INVALID", "the client then sends the operations one by one"},
	{"txn left", "MOVED parts=1", "the client must learn which shard has moved"},
	{"one locked-after", "old", "that value was current when the read began"},
	{"two-shards stale locked-always", "waits, then NOT_LEADER", "only the leader can hold back new locks"},
	{"two-shards stale recently", "waits, then new", "the transaction may have taken effect in the other shard"},
	{"stale recently", "old", "the read may miss so recent a write"},
	{"nearby locked|by-clock", "NOT_LEADER leader_only", "the leader can answer sooner"},
	{"several follower locked-always", "waits, then NOT_LEADER", "only the leader can hold back new locks"},
	{"follower|stale expired-by-clock", "old", "only the leader can commit the time"},
	{"follower|stale last-field-expired-by-clock", "hash", "only the leader can commit the time"},
}
