package resp

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Limits of commands on all shards.
const (
	// requestsAtOnce limits the requests in flight for one command.
	requestsAtOnce = 64
	// scanRequestsMax limits the requests that one SCAN makes before it replies.
	scanRequestsMax = 1 << 10
	// scanCountMax caps the COUNT option of SCAN.
	scanCountMax     = 10 << 10
	scanCountDefault = 10
	// keysPerRequest is the number of keys that KEYS reads with one request.
	keysPerRequest = 2 << 10
	// keyOverheadBytes is the memory overhead of each key in a reply.
	keyOverheadBytes = 32
	// randomKeyCandidates is the number of keys among which RANDOMKEY chooses.
	randomKeyCandidates = 100
	// SCAN may exceed its COUNT to return all matches of a group at once: up to one key for every shardsPerSurplusKey
	// shards. Going through the shards for so few keys would cost much more.
	shardsPerSurplusKey = 4
)

const errCursor = "ERR unknown cursor: it has expired, or its node does not answer; start again with cursor 0"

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
	c := newCommand(name, summary, afterAnswers|atLeaderInMulti, run)
	c.Runs = true
	return c
}

// keyScan iterates over the keys of a database, shard by shard, in order of the keys.
type keyScan struct {
	db     int
	pos    position
	prefix []byte
}

func (s *keyScan) done() bool { return s.pos.next >= len(s.pos.order.shards) }

// step sends up to requestsMax requests for up to limit keys each. It passes the pages (the keys that one shard has
// returned) in order to the callback, until the callback returns true. The next step continues after the last page that
// was passed. If step returns false, the reply is an error.
func (s *keyScan) step(j *job, requestsMax, limit int, visit func(keys [][]byte) (stop bool)) bool {
	// A batch is a sequence of shards that one request reads.
	var shardBatches [][]uint32
	var requests []*flotillav1.Request
	m := j.c.server.backend.Map()
	mayMerge := j.mayMerge(s.db, s.prefix)
	for shards, next := s.pos.order.shards, s.pos.next; next < len(shards) && len(shardBatches) < requestsMax; {
		scan := &flotillav1.Scan{Prefix: keyname.InDatabase(s.db, s.prefix), Limit: uint32(limit), KeysOnly: true}
		request := &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: scan}}}}
		var batch []uint32
		merges := false
		// Ask only once for a merged page of the same shards. If their group declines, it has many keys.
		if mayMerge && shardscan.BeginsGroupRun(m, shards, next) {
			batch, _, merges = shardscan.CutGroup(m, shards[next:])
		}
		switch {
		case len(shardBatches) == 0 && len(s.pos.start) > 0:
			scan.Start = keyname.InDatabase(s.db, s.pos.start)
			batch = shards[next : next+1]
			shardscan.AddRun(request, batch, limit)
		case merges:
			shardscan.AddMergedRun(request, batch, flotillav1.FurtherShards_MERGE_IF_ALL_FIT, max(limit, len(batch)/shardsPerSurplusKey))
		default:
			batch, _ = shardscan.CutRun(m, shards[next:])
			shardscan.AddRun(request, batch, limit)
		}
		shardBatches = append(shardBatches, batch)
		requests = append(requests, request)
		next += len(batch)
	}
	responses, ok := j.runRequests(requests)
	for i, resp := range responses {
		pages, shardsDone, err := shardscan.SplitResponse(shardBatches[i], resp)
		if err != nil {
			return j.failed(errBadResponse)
		}
		if resp.FurtherMerged {
			pages[0].Index = shardsDone - 1 // The scan continues after all shards of the page.
		}
		if s.visitPages(j, pages, shardsDone, visit) || shardsDone < len(shardBatches[i]) {
			break
		}
	}
	return ok
}

// visitPages hands the pages of one response to the callback and advances the position. shardsDone is the number of
// shards that the response covers. visitPages reports whether it stopped early.
func (s *keyScan) visitPages(j *job, pages []shardscan.Page, shardsDone int, visit func(keys [][]byte) (stop bool)) bool {
	first := s.pos.next
	for _, page := range pages {
		s.pos.next = first + page.Index + 1
		s.pos.start = nil
		if len(page.GetNext()) > 0 {
			_, next := keyname.Split(page.GetNext())
			s.pos.start = j.skipHidden(next)
			if s.pos.start != nil {
				s.pos.next--
			}
		}
		if visit(j.keysOf(page.Result)) || s.pos.start != nil {
			return true
		}
	}
	s.pos.next = first + shardsDone
	return false
}

// mayMerge reports whether a scan of a prefix may ask each group for one merged page. A group declines if it has many
// keys, which shows in the order of the reply. So the client must be allowed to read them all.
func (j *job) mayMerge(db int, prefix []byte) bool {
	u := j.c.mailbox.login.restrictedUser()
	return len(prefix) > 0 && (u == nil || u.ReadsPrefix(db, prefix))
}

// skipHidden skips the names that the client certainly may not read. It returns the first name at or after name that
// might be readable, or nil if there is none.
func (j *job) skipHidden(name []byte) []byte {
	if u := j.c.mailbox.login.restrictedUser(); u != nil {
		name, _ = u.NextReadable(j.c.session.database, name)
	}
	return name
}

// keysOf returns the keys of a page that the client may read, without their database prefix.
func (j *job) keysOf(page *flotillav1.Result) [][]byte {
	keys := make([][]byte, 0, len(page.GetPairs()))
	for _, pair := range page.GetPairs() {
		if db, name := keyname.Split(pair.GetKey()); j.c.mailbox.login.maySee(db, name) {
			keys = append(keys, name)
		}
	}
	return keys
}

// scanOptions are the options of SCAN.
type scanOptions struct {
	count   int
	pattern []byte
	// kind is the TYPE option. If it is empty, all types match.
	kind string
}

func (o *scanOptions) parse(j *job, args [][]byte) bool {
	o.count = scanCountDefault
	for i := 0; i < len(args); i += 2 {
		if i+1 == len(args) {
			return j.failed(errSyntax)
		}
		value := args[i+1]
		switch {
		case syntax.IsWord(args[i], "count"):
			n, ok := j.integer(value)
			if !ok {
				return false
			}
			if n < 1 {
				return j.failed(errSyntax)
			}
			o.count = int(min(n, scanCountMax))
		case syntax.IsWord(args[i], "match"):
			o.pattern = value
		case syntax.IsWord(args[i], "type"):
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

// runScan returns one page. While it finds few keys, it makes more and more requests at once, so
// that a small database with many shards needs few calls.
func runScan(j *job) {
	id, err := strconv.ParseUint(string(j.arg(1)), 10, 64)
	if n, ok := syntax.ParseInt(j.arg(1)); ok && n < 0 {
		// Redis treats a negative cursor as past the last key.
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
	keyCount := 0
	parallelRequests := 1
	requestCount := 0
	for !s.done() && keyCount < o.count && requestCount < scanRequestsMax {
		resumes := s.pos.start != nil
		ok := s.step(j, parallelRequests, o.count-keyCount, func(page [][]byte) bool {
			keyCount += len(page)
			for _, key := range page {
				if o.matches(key) && j.includesKey(s.pos.coverage, key) {
					keys = append(keys, key)
				}
			}
			return keyCount >= o.count
		})
		if !ok {
			return
		}
		requestCount += parallelRequests
		if !resumes {
			parallelRequests = min(2*parallelRequests, requestsAtOnce)
		}
	}
	keys, ok = j.filterByType(keys, o.kind)
	if !ok {
		return
	}
	j.widenIfSlotsMoved(s)
	next := uint64(0)
	if !s.done() {
		next = j.c.server.cursors.store(id, s.pos)
	}
	j.reply(reply.Array(reply.Text(strconv.FormatUint(next, 10)), reply.Bulks(keys)))
}

// filterByType returns the keys whose values have the given type. It queries the shards, because scans do not return
// types.
func (j *job) filterByType(keys [][]byte, kind string) (matching [][]byte, ok bool) {
	if kind == "" || len(keys) == 0 {
		return keys, true
	}
	var requests []*flotillav1.Request
	for _, key := range keys {
		shard, ok := j.shard(keyname.InDatabase(j.c.session.database, key))
		if !ok {
			return nil, false
		}
		if n := len(requests); n == 0 || requests[n-1].Shard != uint64(shard) {
			requests = append(requests, &flotillav1.Request{Shard: uint64(shard)})
		}
		last := requests[len(requests)-1]
		last.Ops = append(last.Ops, newRun(j.c.session.database, [][]byte{[]byte("type"), key}, []int{1} /* keys */, true /* isRead */))
	}
	responses, ok := j.runRequests(requests)
	for _, resp := range responses {
		for _, r := range resp.Results {
			if typeReply, err := reply.Decode(r.GetValue()); err == nil && typeReply.Text == kind {
				matching = append(matching, keys[0])
			}
			keys = keys[1:]
		}
	}
	return matching, ok
}

// shardsToScan returns the shards that a command on all keys reads. If it returns false, the reply is an error.
func (j *job) shardsToScan(c coverage) (*shardOrder, bool) {
	// This call waits for the first shard map.
	shards := j.shards()
	switch m := j.c.server.backend.Map(); {
	case shards == 0 || m == nil:
		return nil, j.failed(errNoShards)
	case c != ownShards:
		return j.c.server.cursors.orderOf(m), true
	default:
		from, to := j.c.roster().OwnRange(shards)
		return &shardOrder{shards: shardscan.SortByGroup(m, from, to)}, true
	}
}

// scanFrom returns a scan from the position of a cursor. If it returns false, the reply is an error.
func (j *job) scanFrom(id uint64, pattern []byte) (_ *keyScan, ok bool) {
	s := &keyScan{db: j.c.session.database, prefix: glob.Prefix(pattern)}
	if id == 0 {
		s.pos.coverage = j.coverage(pattern)
		if s.pos.coverage == ownSlots {
			s.pos.roster = j.c.roster()
		}
		s.pos.order, ok = j.shardsToScan(s.pos.coverage)
		return s, ok
	}
	// A load balancer may have sent the previous step to another node, so fetch the cursor from there. That does not
	// work at the finder port, where each node scans different keys.
	s.pos, ok = j.c.server.cursors.find(id)
	if !ok && j.c.finder == nil {
		s.pos, ok = j.c.server.cursors.adopt(j.c.server.pubsub.Cursor(id, madeBy(id)), j.shards())
	}
	if !ok {
		return nil, j.failed(errCursor)
	}
	return s, true
}

// runKeys collects the keys of all shards. The memory for them is reserved as they come.
func runKeys(j *job) {
	pattern := j.arg(1)
	db := j.c.session.database
	prefix := keyname.InDatabase(db, glob.Prefix(pattern))
	var keys [][]byte
	// size is the encoded size of the reply.
	size := 0
	heldBytes := 0
	var reserved reservation
	defer reserved.release(j.c.owner)
	rule := j.coverage(pattern)
	ok := j.eachShard(rule, func(start []byte) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Start: start, Prefix: prefix, Limit: keysPerRequest, KeysOnly: true}}}
	}, func(page *flotillav1.Result) bool {
		for _, key := range j.keysOf(page) {
			if glob.Match(pattern, key) && j.includesKey(rule, key) {
				keys = append(keys, key)
				heldBytes += len(key) + keyOverheadBytes
				size += len(key) + len("$100\r\n\r\n")
			}
		}
		if size > replyBytesMax {
			return j.failed(unsupported + "the reply would be larger than 64 MiB; use SCAN")
		}
		return j.accepts(reserved.fitRequest(j.c.owner, heldBytes))
	})
	if ok {
		j.reply(reply.Bulks(keys))
	}
}

// runRandomKey starts at a random shard, finds the next shard that is not empty, and returns one of its first keys.
func runRandomKey(j *job) {
	s, ok := j.scanFrom(0, nil)
	if !ok {
		return
	}
	startIndex := rand.IntN(max(len(s.pos.order.shards), 1))
	var found [][]byte
	collect := func(page [][]byte) bool {
		found = slices.DeleteFunc(page, func(key []byte) bool { return !j.includesKey(s.pos.coverage, key) })
		return len(found) > 0
	}
	// The first round starts at the random shard. The second wraps around to the beginning.
	for _, s.pos.next = range []int{startIndex, 0} {
		for parallelRequests := 1; !s.done() && len(found) == 0; parallelRequests = min(2*parallelRequests, requestsAtOnce) {
			if !s.step(j, parallelRequests, randomKeyCandidates, collect) {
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

// runDBSize counts shard by shard, so the result is not a snapshot. It counts only keys that the client may read.
func runDBSize(j *job) {
	total := int64(0)
	dbPrefix := keyname.InDatabase(j.c.session.database, nil)
	u := j.c.mailbox.login.restrictedUser()
	needsNames := u != nil && !u.ReadsDatabase(j.c.session.database)
	ok := j.eachShard(j.coverage(nil), func(start []byte) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Start: start, Prefix: dbPrefix, KeysOnly: needsNames, CountOnly: !needsNames}}}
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
	hasUnknownMode := len(j.args) == 2 && !syntax.IsWord(j.arg(1), "async") && !syntax.IsWord(j.arg(1), "sync")
	if len(j.args) > 2 || hasUnknownMode {
		j.fail(errSyntax)
		return
	}
	clearOp := &flotillav1.Clear{Prefix: keyname.InDatabase(j.c.session.database, nil)}
	switch {
	case j.is("flushall"):
		clearOp.Prefix = nil
	case j.c.session.database == 0 && j.c.server.allowsCrossShard():
		// Start at the lowest possible key, because a Clear without bounds would delete all databases.
		clearOp.Start = []byte{0}
	}
	user, host := j.c.sender()
	recorder := clearlog.RecorderOf(j.c.server.options.Clears)
	recorder.RecordWhole(clears.Source{User: user, Host: host, Range: clears.Flush(j.c.session.database, j.is("flushall"))}, recorder.Begin())
	j.mayHaveRun = false
	ok := j.eachShard(allKeys, func([]byte) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: clearOp}}
	}, func(*flotillav1.Result) bool { return true })
	if ok {
		j.reply(reply.OK())
	} else if j.mayHaveRun {
		j.fail(partialFailure(j.dst.Text))
	}
}

// shardTask is the remaining work of eachShard for some shards.
type shardTask struct {
	shards []uint32
	// start is the key at which to resume. If it is set, shards has one element.
	start []byte
	// merges is true if the scan asks for one page with all keys of the shards.
	merges bool
}

// eachShard runs an operation on every shard that c covers, several at a time. If an operation stops before the last
// key, eachShard resumes it from there. It ends early if the callback returns false.
func (j *job) eachShard(c coverage, newOp func(start []byte) *flotillav1.Op, visit func(*flotillav1.Result) bool) bool {
	order, ok := j.shardsToScan(c)
	if !ok {
		return false
	}
	receivedAt := j.c.pipe.arrival.ReceivedAt
	defer func() { j.c.pipe.arrival.ReceivedAt = receivedAt }()
	m := j.c.server.backend.Map()
	isScan := newOp(nil).GetScan() != nil
	var tasks []shardTask
	rest := order.shards
	if isScan && j.mayMerge(keyname.Split(newOp(nil).GetScan().GetPrefix())) {
		var mergedRuns [][]uint32
		mergedRuns, rest = shardscan.SplitByGroup(m, rest)
		for _, run := range mergedRuns {
			tasks = append(tasks, shardTask{shards: run, merges: true})
		}
	}
	for ok && len(rest)+len(tasks) > 0 {
		for len(rest) > 0 && len(tasks) < requestsAtOnce {
			batch := rest[:1]
			if isScan {
				batch, _ = shardscan.CutRun(m, rest)
			}
			tasks = append(tasks, shardTask{shards: batch})
			rest = rest[len(batch):]
		}
		n := min(len(tasks), requestsAtOnce)
		var unfinished []shardTask
		unfinished, ok = j.runTasks(tasks[:n], newOp, visit)
		tasks = append(tasks[n:], unfinished...)
		// Each step gets the full timeout, because there may be many keys.
		j.c.pipe.arrival.ReceivedAt = time.Now()
	}
	return ok
}

// runTasks makes one request for each task, and returns the unfinished tasks.
func (j *job) runTasks(
	tasks []shardTask, newOp func(start []byte) *flotillav1.Op, visit func(*flotillav1.Result) bool,
) (unfinished []shardTask, ok bool) {
	requests := make([]*flotillav1.Request, len(tasks))
	for i, t := range tasks {
		request := &flotillav1.Request{Ops: []*flotillav1.Op{newOp(t.start)}}
		if t.merges {
			requests[i] = shardscan.AddMergedRun(request, t.shards, flotillav1.FurtherShards_MERGE_IF_ALL_FIT, shardscan.FewKeys(t.shards))
		} else {
			requests[i] = shardscan.AddRun(request, t.shards, int(request.Ops[0].GetScan().GetLimit()))
		}
	}
	responses, ok := j.runRequests(requests)
	for i, resp := range responses {
		batch := tasks[i].shards
		pages, shardsDone, err := shardscan.SplitResponse(batch, resp)
		if err != nil {
			return nil, j.failed(errBadResponse)
		}
		for _, page := range pages {
			if !visit(page.Result) {
				return nil, false
			}
			if db, next := keyname.Split(page.GetNext()); len(next) > 0 && j.skipHidden(next) != nil {
				unfinished = append(unfinished, shardTask{shards: batch[page.Index:][:1], start: keyname.InDatabase(db, j.skipHidden(next))})
			}
		}
		for _, run := range shardscan.Runs(j.c.server.backend.Map(), batch[shardsDone:]) {
			unfinished = append(unfinished, shardTask{shards: run})
		}
	}
	return unfinished, ok
}
