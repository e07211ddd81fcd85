package resp

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of commands on all shards.
const (
	shardsAtOnce   = 64       // requests in flight for one command
	scanShardsMax  = 1 << 10  // shards that one SCAN reads before it replies
	scanCountMax   = 10 << 10 // largest effective COUNT of SCAN
	scanCountFirst = 10       // COUNT if none is given
	keysAtOnce     = 2 << 10  // keys of a shard that KEYS reads at once
	keyBytes       = 32       // memory of a key in its reply, without the name
	randomKeys     = 100      // keys among which RANDOMKEY chooses
)

const errCursor = "ERR unknown cursor: it belongs to another node, or has expired; start again with cursor 0"

// keyspaceCommands are the commands on all keys.
func keyspaceCommands() []*command {
	return []*command{
		onAllKeys("scan", "Go through the keys page by page", runScan),
		onAllKeys("keys", "All keys that match a pattern", runKeys),
		onAllKeys("randomkey", "Some key", runRandomKey),
		onAllKeys("dbsize", "Count the keys", runDBSize),
		onAllKeys("flushdb", "Delete all keys of the database, shard by shard", runFlush),
		onAllKeys("flushall", "Delete all keys, shard by shard", runFlush),
	}
}

// onAllKeys returns a row for a command that goes through the shards one after another. Inside MULTI it runs at the
// leader, as in scripts.
func onAllKeys(name, summary string, run func(*job)) *command {
	c := own(name, summary, afterAnswers|atLeaderInMulti, run)
	c.Runs = true
	return c
}

// keyScan iterates over the keys of a database, shard by shard, in order of the keys.
type keyScan struct {
	db     int
	at     position
	prefix []byte
}

func (s *keyScan) done() bool { return int(s.at.shard) >= s.at.end }

// step reads up to limit keys from each of the next n shards. It passes the pages to each in
// order, until each returns stop. The next step continues after the last page that was passed.
func (s *keyScan) step(j *job, n, limit int, each func(keys [][]byte) (stop bool)) bool {
	n = min(n, s.at.end-int(s.at.shard))
	requests := make([]*flotillav1.Request, n)
	for i := range requests {
		scan := &flotillav1.Scan{Prefix: keyname.In(s.db, s.prefix), Limit: uint32(limit), KeysOnly: true}
		if i == 0 && len(s.at.start) > 0 {
			scan.Start = keyname.In(s.db, s.at.start)
		}
		requests[i] = &flotillav1.Request{
			Shard: uint64(s.at.shard) + uint64(i),
			Ops:   []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: scan}}},
		}
	}
	responses, ok := j.runRequests(requests)
	if !ok {
		return false
	}
	for _, resp := range responses {
		page := resp.Results[0]
		if len(page.GetNext()) > 0 {
			_, next := keyname.Split(page.GetNext())
			if s.at.start = j.skipHidden(next); s.at.start != nil {
				each(j.keysOf(page))
				return true
			}
		}
		s.at.shard, s.at.start = s.at.shard+1, nil
		if each(j.keysOf(page)) {
			return true
		}
	}
	return true
}

// skipHidden returns where a scan of a shard goes on that has come to a name, nil if the client may read no further keys there.
func (j *job) skipHidden(name []byte) []byte {
	if u := j.c.mailbox.login.restricted(); u != nil {
		name, _ = u.NextReadable(j.c.session.database, name)
	}
	return name
}

// keysOf returns the names that clients know, of the keys that this one may read.
func (j *job) keysOf(page *flotillav1.Result) [][]byte {
	keys := make([][]byte, 0, len(page.GetPairs()))
	for _, pair := range page.GetPairs() {
		if db, name := keyname.Split(pair.GetKey()); j.c.mailbox.login.sees(db, name) {
			keys = append(keys, name)
		}
	}
	return keys
}

// scanOptions are the options of SCAN.
type scanOptions struct {
	count   int
	pattern []byte
	kind    string // only keys with this type of value; empty: all
}

func (o *scanOptions) parse(j *job, args [][]byte) bool {
	o.count = scanCountFirst
	for i := 0; i < len(args); i += 2 {
		if i+1 == len(args) {
			return j.failed(errSyntax)
		}
		value := args[i+1]
		switch {
		case isWord(args[i], "count"):
			n, ok := j.integer(value)
			if !ok {
				return false
			}
			if n < 1 {
				return j.failed(errSyntax)
			}
			o.count = int(min(n, scanCountMax))
		case isWord(args[i], "match"):
			o.pattern = value
		case isWord(args[i], "type"):
			o.kind = strings.ToLower(string(value))
		default:
			return j.failed(errSyntax)
		}
	}
	return true
}

func (o *scanOptions) matches(key []byte) bool {
	return o.pattern == nil || glob.Match(o.pattern, key)
}

// runScan returns one page. While it finds few keys, it reads more and more shards at once, so
// that a small database with many shards needs few calls.
func runScan(j *job) {
	id, err := strconv.ParseUint(string(j.arg(1)), 10, 64)
	if n, ok := syntax.ParseInt(j.arg(1)); ok && n < 0 { // in Redis, these are behind the last key
		j.reply(reply.Array(reply.Text("0"), reply.Bulks(nil)))
		return
	}
	if err != nil {
		j.fail("ERR invalid cursor")
		return
	}
	var o scanOptions
	if !o.parse(j, j.args[2:]) {
		return
	}
	s, ok := j.scanFrom(id, o.pattern)
	if !ok {
		return
	}
	var keys [][]byte
	found, width, looked := 0, 1, 0
	for !s.done() && found < o.count && looked < scanShardsMax {
		ok := s.step(j, width, o.count-found, func(page [][]byte) bool {
			found += len(page)
			for _, key := range page {
				if o.matches(key) && j.c.mailbox.tellsOf(key) {
					keys = append(keys, key)
				}
			}
			return found >= o.count
		})
		if !ok {
			return
		}
		looked += width
		width = min(2*width, shardsAtOnce)
	}
	keys, ok = j.ofKind(keys, o.kind)
	if !ok {
		return
	}
	next := uint64(0)
	if !s.done() {
		next = j.c.server.cursors.keep(id, s.at)
	}
	j.reply(reply.Array(reply.Text(strconv.FormatUint(next, 10)), reply.Bulks(keys)))
}

// ofKind returns the keys that have a type of value. It asks the shards, because a scan does not tell.
func (j *job) ofKind(keys [][]byte, kind string) (some [][]byte, ok bool) {
	if kind == "" || len(keys) == 0 {
		return keys, true
	}
	var requests []*flotillav1.Request
	for _, key := range keys {
		shard, ok := j.shard(keyname.In(j.c.session.database, key))
		if !ok {
			return nil, false
		}
		if n := len(requests); n == 0 || requests[n-1].Shard != uint64(shard) {
			requests = append(requests, &flotillav1.Request{Shard: uint64(shard)})
		}
		last := requests[len(requests)-1]
		last.Ops = append(last.Ops, newRun(j.c.session.database, [][]byte{[]byte("type"), key}, []int{1}, true))
	}
	responses, ok := j.runRequests(requests)
	for _, resp := range responses {
		for _, r := range resp.Results {
			if told, err := reply.Decode(r.GetValue()); err == nil && told.Text == kind {
				some = append(some, keys[0])
			}
			keys = keys[1:]
		}
	}
	return some, ok
}

// share returns the shards that a command on all keys reads. Clients of the finder port add up the replies of all
// nodes. So there DBSIZE counts only some shards, and lists are filtered by slot. If it returns false, the reply is an
// error.
func (j *job) share() (from, to int, ok bool) {
	switch shards := j.shards(); {
	case shards == 0:
		return 0, 0, j.failed(errNoShards)
	case j.c.finder == nil || !j.is("dbsize"):
		return 0, shards, true
	default:
		from, to = j.c.roster().share(shards)
		return from, to, true
	}
}

// scanFrom returns a scan from the position of a cursor. If it returns false, the reply is an error.
func (j *job) scanFrom(id uint64, pattern []byte) (*keyScan, bool) {
	from, to, ok := j.share()
	s := &keyScan{db: j.c.session.database, at: position{shard: shardmap.ShardID(from), end: to}, prefix: glob.Prefix(pattern)}
	if id == 0 || !ok {
		return s, ok
	}
	s.at, ok = j.c.server.cursors.find(id)
	if !ok {
		return nil, j.failed(errCursor)
	}
	return s, true
}

// runKeys collects the keys of all shards. The memory for them is counted as they come.
func runKeys(j *job) {
	pattern, db := j.arg(1), j.c.session.database
	literal := keyname.In(db, glob.Prefix(pattern))
	var keys [][]byte
	size := 0 // of the reply
	ok := j.eachShard(func(_ shardmap.ShardID, start []byte) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Start: start, Prefix: literal, Limit: keysAtOnce, KeysOnly: true}}}
	}, func(page *flotillav1.Result) bool {
		held := 0
		for _, key := range j.keysOf(page) {
			if glob.Match(pattern, key) && j.c.mailbox.tellsOf(key) {
				keys = append(keys, key)
				held += len(key) + keyBytes
				size += len(key) + len("$100\r\n\r\n")
			}
		}
		if size > replyBytesMax {
			return j.failed(unsupported + "the reply would be larger than 64 MiB; use SCAN")
		}
		return j.c.pipe.holdReply(j.slot, held) || j.failed(errUsedUp)
	})
	if ok {
		j.reply(reply.Bulks(keys))
	}
}

// runRandomKey chooses a shard, and a key near the beginning of the next shard that has keys.
func runRandomKey(j *job) {
	s, ok := j.scanFrom(0, nil)
	if !ok {
		return
	}
	first := s.at.shard
	begin, found := first+shardmap.ShardID(rand.IntN(max(s.at.end-int(first), 1))), [][]byte(nil)
	collect := func(page [][]byte) bool {
		found = slices.DeleteFunc(page, func(key []byte) bool { return !j.c.mailbox.tellsOf(key) })
		return len(found) > 0
	}
	for _, s.at.shard = range []shardmap.ShardID{begin, first} { // from there to the end, then all
		for width := 1; !s.done() && len(found) == 0; width = min(2*width, shardsAtOnce) {
			if !s.step(j, width, randomKeys, collect) {
				return
			}
		}
	}
	if len(found) == 0 {
		j.reply(reply.Null())
		return
	}
	j.reply(reply.Bulk(found[rand.IntN(len(found))]))
}

// runDBSize counts shard by shard. The result is not a snapshot. It has only keys that the client may read.
func runDBSize(j *job) {
	total, all := int64(0), keyname.In(j.c.session.database, nil)
	u := j.c.mailbox.login.restricted()
	named := u != nil && !u.ReadsDatabase(j.c.session.database)
	ok := j.eachShard(func(shard shardmap.ShardID, start []byte) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Start: start, Prefix: all, KeysOnly: named, CountOnly: !named}}}
	}, func(r *flotillav1.Result) bool {
		total += int64(r.GetCount()) - int64(len(r.GetPairs())-len(j.keysOf(r)))
		return true
	})
	if ok {
		j.reply(reply.Int(total))
	}
}

// runFlush deletes shard by shard. It is not atomic.
func runFlush(j *job) {
	if len(j.args) > 2 || len(j.args) == 2 && !isWord(j.arg(1), "async") && !isWord(j.arg(1), "sync") {
		j.fail(errSyntax)
		return
	}
	clear := &flotillav1.Clear{Prefix: keyname.In(j.c.session.database, nil)}
	switch {
	case j.is("flushall"):
		clear.Prefix = nil
	case j.c.session.database == 0 && j.c.server.crosses():
		clear.Start = []byte{0} // the first name that a key can have: a clear without any limit is for all databases
	}
	ok := j.eachShard(func(shardmap.ShardID, []byte) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: clear}}
	}, func(*flotillav1.Result) bool { return true })
	if !ok {
		j.fail(partly(j.dst.Text))
		return
	}
	j.reply(reply.OK())
}

// eachShard runs an operation on every shard of the share, several at a time. If a result says that the
// operation stopped before the last key, eachShard continues from there. It ends early if each returns false.
func (j *job) eachShard(op func(shardmap.ShardID, []byte) *flotillav1.Op, each func(*flotillav1.Result) bool) bool {
	first, shards, ok := j.share()
	if !ok {
		return false
	}
	begin := j.c.pipe.arrival.received
	defer func() { j.c.pipe.arrival.received = begin }()
	var requests []*flotillav1.Request
	for next := first; next < shards || len(requests) > 0; {
		for ; next < shards && len(requests) < shardsAtOnce; next++ {
			requests = append(requests, &flotillav1.Request{Shard: uint64(next), Ops: []*flotillav1.Op{op(shardmap.ShardID(next), nil)}})
		}
		responses, ok := j.runRequests(requests)
		if !ok {
			return false
		}
		j.c.pipe.arrival.received = time.Now() // each step has the full time, because there may be many keys
		var again []*flotillav1.Request
		for i, resp := range responses {
			r := resp.Results[0]
			if !each(r) {
				return false
			}
			if db, next := keyname.Split(r.GetNext()); len(next) > 0 && j.skipHidden(next) != nil {
				shard := requests[i].Shard
				again = append(again, &flotillav1.Request{Shard: shard, Ops: []*flotillav1.Op{op(shardmap.ShardID(shard), keyname.In(db, j.skipHidden(next)))}})
			}
		}
		requests = again
	}
	return true
}
