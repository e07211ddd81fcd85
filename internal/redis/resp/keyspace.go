package resp

import (
	"cmp"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of commands on all shards.
const (
	// requestsAtOnce limits the requests in flight for one command.
	requestsAtOnce = 64
	// keysPerRequest is the number of keys that KEYS reads with one request.
	keysPerRequest = 2 << 10
	// keyOverheadBytes is the memory overhead of each key in a reply.
	keyOverheadBytes = 32
)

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
	rule := j.coverage()
	scan := &flotillav1.Scan{Prefix: prefix, Limit: keysPerRequest, KeysOnly: true}
	ok := j.scanTogether(rule, scan, func() { keys, size, heldBytes = nil, 0, 0 }, func(page *flotillav1.Result) bool {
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

// runDBSize counts only keys that the client may read.
func runDBSize(j *job) {
	total := int64(0)
	dbPrefix := keyname.InDatabase(j.c.session.database, nil)
	u := j.c.mailbox.login.restrictedUser()
	needsNames := u != nil && !u.ReadsDatabase(j.c.session.database)
	scan := &flotillav1.Scan{Prefix: dbPrefix, KeysOnly: needsNames, CountOnly: !needsNames}
	ok := j.scanTogether(j.coverage(), scan, func() { total = 0 }, func(r *flotillav1.Result) bool {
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
	case j.c.session.database == 0:
		// Start at the lowest possible key, because a Clear without bounds would delete all databases.
		clearOp.Start = []byte{0}
	}
	user, host := j.c.sender()
	recorder := clearlog.RecorderOf(j.c.server.options.Clears)
	recorder.RecordWhole(clears.Source{User: user, Host: host, Range: clears.Flush(j.c.session.database, j.is("flushall"))}, recorder.Begin())
	j.mayHaveRun = false
	covered, ok := j.shareOf(allKeys)
	ok = ok && j.eachShard(covered, nil, func([]byte) *flotillav1.Op {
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

// errReplied ends a read whose job has its error reply.
var errReplied = errors.New("the command has failed")

// scanTogether scans the shards that c covers, as of one moment. It calls restart before each attempt.
func (j *job) scanTogether(c coverage, scan *flotillav1.Scan, restart func(), visit func(*flotillav1.Result) bool) bool {
	covered, ok := j.shareOf(c)
	if !ok || covered.first == covered.end {
		return ok
	}
	scope := snapshot.Scope{Prefix: scan.Prefix}
	for shard := covered.first; shard < covered.end && covered.end-covered.first < j.shards(); shard++ {
		scope.Shards = append(scope.Shards, uint32(shard))
	}
	newOp := func(start []byte) *flotillav1.Op {
		page := proto.CloneOf(scan)
		page.Start = start
		return &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: page}}
	}
	receivedAt := j.c.pipe.arrival.ReceivedAt
	defer func() { j.c.pipe.arrival.ReceivedAt = receivedAt }()
	err := j.c.pipe.lane.ReadTogether(max(j.c.pipe.timeLeft(nil /* shards */), stepTimeMin), scope, func(s *snapshot.Snapshot) error {
		restart()
		j.snapshotErr = nil
		if j.eachShard(covered, s, newOp, visit) {
			return nil
		}
		j.c.pipe.arrival.ReceivedAt = time.Now() // The next attempt gets the full timeout.
		return cmp.Or(j.snapshotErr, errReplied)
	})
	if err != nil && !errors.Is(err, errReplied) {
		j.c.pipe.recordOutcome(nil /* shards */, codeOf(err))
		j.fail(faultText(nil, err))
	}
	return err == nil
}

// eachShard runs an operation on every covered shard, several at a time. If an operation stops before the last key,
// eachShard resumes it from there. It ends early if the callback returns false. s may be nil.
func (j *job) eachShard(covered share, s *snapshot.Snapshot, newOp func(start []byte) *flotillav1.Op, visit func(*flotillav1.Result) bool) bool {
	receivedAt := j.c.pipe.arrival.ReceivedAt
	defer func() { j.c.pipe.arrival.ReceivedAt = receivedAt }()
	m, ok := j.mapOf(s), true
	isScan := newOp(nil).GetScan() != nil
	var tasks []shardTask
	rest := shardscan.SortByGroup(m, covered.first, covered.end)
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
		unfinished, ok = j.runTasks(tasks[:n], s, newOp, visit)
		tasks = append(tasks[n:], unfinished...)
		// Each step gets the full timeout, because there may be many keys.
		j.c.pipe.arrival.ReceivedAt = time.Now()
	}
	return ok
}

// mapOf returns the map by which the requests of a snapshot are formed, or the newest one if s is nil.
func (j *job) mapOf(s *snapshot.Snapshot) *shardmap.Map {
	if s == nil {
		return j.c.server.backend.Map()
	}
	return s.Map
}

// runTasks makes one request for each task, and returns the unfinished tasks.
func (j *job) runTasks(
	tasks []shardTask, s *snapshot.Snapshot, newOp func(start []byte) *flotillav1.Op, visit func(*flotillav1.Result) bool,
) (unfinished []shardTask, ok bool) {
	requests := make([]*flotillav1.Request, len(tasks))
	for i, t := range tasks {
		request := &flotillav1.Request{Ops: []*flotillav1.Op{newOp(t.start)}}
		if t.merges {
			requests[i] = shardscan.AddMergedRun(request, t.shards, flotillav1.FurtherShards_MERGE_IF_ALL_FIT, shardscan.FewKeys(t.shards))
		} else {
			requests[i] = shardscan.AddRun(request, t.shards, int(request.Ops[0].GetScan().GetLimit()))
		}
		if j.snapshotErr = s.Mark(request); j.snapshotErr != nil {
			return nil, false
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
		for _, run := range shardscan.Runs(j.mapOf(s), batch[shardsDone:]) {
			unfinished = append(unfinished, shardTask{shards: run})
		}
	}
	return unfinished, ok
}
