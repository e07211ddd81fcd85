package resp

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// watchedMax is how many keys a transaction may watch.
const watchedMax = 4 << 10

// Short commands such as COMMAND and INFO have long replies, which a transaction must keep in memory. Replies longer
// than longReplyBytesMin may add up to longRepliesBytesMax.
const (
	longReplyBytesMin   = 256
	longRepliesBytesMax = 8 << 20
)

func transactionCommands() []*command {
	return []*command{
		newCommand("multi", "Begin a transaction", inMulti, runMulti),
		newCommand("exec", "Carry out a transaction", inMulti, runExec),
		newCommand("discard", "Drop a transaction", inMulti, runDiscard),
		newCommand("watch", "Let EXEC do nothing if a key is written before it", inMulti, runWatch),
		newCommand("unwatch", "Forget all watched keys", 0, runUnwatch),
	}
}

func runMulti(j *job) {
	if j.c.session.tx != nil {
		j.fail("ERR MULTI calls can not be nested")
		return
	}
	j.c.beginTransaction()
	j.reply(reply.OK())
}

func runDiscard(j *job) {
	if j.c.session.tx == nil {
		j.fail("ERR DISCARD without MULTI")
		return
	}
	j.c.endTransaction()
	j.reply(reply.OK())
}

func runUnwatch(j *job) {
	j.c.unwatch()
	j.reply(reply.OK())
}

// runWatch reads the versions of the keys. EXEC compares them in the same request as its operations.
func runWatch(j *job) {
	if j.c.session.tx != nil {
		j.fail("ERR WATCH inside MULTI is not allowed")
		return
	}
	keys := j.args[1:]
	if len(j.c.session.watched)+len(keys) > watchedMax {
		j.fail(unsupported + "too many watched keys")
		return
	}
	bytes := argsBytes(keys)
	for _, w := range j.c.session.watched {
		bytes += len(w.key) + opBytes
	}
	if !j.accepts(j.c.session.watchedMemory.fit(j.c.owner, bytes)) {
		return
	}
	keys = slices.DeleteFunc(j.storedKeys(keys), isImpossible) // Those never change.
	newWatches := make([]watchedKey, len(keys))
	requests := make([]*flotillav1.Request, len(keys))
	for i, key := range cloneArgs(keys) {
		shard, ok := j.shard(key)
		if !ok {
			return
		}
		newWatches[i] = watchedKey{key: key, shard: shard}
		requests[i] = &flotillav1.Request{Shard: uint64(shard), Ops: []*flotillav1.Op{newGetVersion(key)}}
	}
	if !j.waitForAnswers() {
		return
	}
	responses, ok := j.runRequests(requests)
	if !ok {
		return
	}
	watched := j.c.session.watched
	for i, resp := range responses {
		newWatches[i].version = resp.Results[0].GetVersion()
		if !hasKey(watched, newWatches[i].key) { // Watching a key again keeps the first version.
			watched = append(watched, newWatches[i])
		}
	}
	if j.trackAbsent(watched[len(j.c.session.watched):]) {
		j.c.session.watched = watched
		j.reply(reply.OK())
	}
}

func hasKey(watched []watchedKey, key []byte) bool {
	return slices.ContainsFunc(watched, func(w watchedKey) bool { return string(w.key) == string(key) })
}

// addWatches adds conditions for the watched keys. If there are no operations, it adds one without effect,
// because a request needs one.
func (e *execBuilder) addWatches(j *job, keys []watchedKey) {
	if len(keys) > 0 && e.transaction.PartCount() == 0 {
		p := pipeline.Part{Shard: keys[0].shard, Op: newGet(keys[0].key, true /* noValue */), Target: pipeline.Target{Slot: j.slot, Reply: j.dst, Shape: shapeNone}}
		p.IsOrdered = j.isOrdered(&p)
		if e.transaction.IsRun {
			db, name := keyname.Split(keys[0].key)
			p.IsWrite = true
			p.Op = newRun(db, [][]byte{[]byte("exists"), name}, []int{1} /* keys */, false /* isRead */)
		}
		e.add(&p)
	}
	for _, w := range keys {
		e.shards = append(e.shards, w.shard)
		e.bytes += len(w.key) + opBytes
		e.transaction.Compares = append(e.transaction.Compares,
			&flotillav1.Compare{Target: flotillav1.Compare_VERSION, Key: w.key, Version: w.version})
	}
	e.shards = pipeline.DistinctShards(e.shards)
}

// runExec turns the transaction into one request with the versions of watched keys as
// conditions. So it takes effect as a whole or not at all.
func runExec(j *job) {
	tx := j.c.session.tx
	keys := j.c.session.watched
	if tx == nil {
		j.fail("ERR EXEC without MULTI")
		return
	}
	defer j.c.endTransaction()
	if tx.broken {
		j.fail("EXECABORT Transaction discarded because of previous errors.")
		return
	}
	if !j.checkStayedAbsent(keys) {
		return
	}
	isBarrier := slices.ContainsFunc(tx.queued, func(q queued) bool { return q.cmd.is(afterAnswers) })
	if isBarrier && !j.waitForAnswers() {
		return
	}
	previousDB := j.c.session.database
	e := j.collect(tx.queued, keys)
	// A queued SELECT applies only after the transaction has taken effect.
	j.selectedDB = j.c.session.database
	j.c.session.database = previousDB
	if len(e.shards) == 0 && e.transaction.PartCount() > 0 {
		e.shards, _ = j.anyShard()
	}
	switch {
	case e.localReplyBytes > longRepliesBytesMax:
		j.fail(unsupported + "the replies of commands about the server are too large for one transaction")
	case len(e.shards) == 0:
		j.c.session.database = j.selectedDB
	case !j.fitsRequest(e.transaction.Ops+len(keys), e.bytes):
	default:
		j.pendingExec = e
		j.isBarrier = isBarrier
	}
}

// needsLeader reports whether a transaction's commands on keys must be sent whole, for the Raft leader to execute, instead
// of as key-value operations. That is the case if one of them cannot be expressed as such operations, or if a read-only
// transaction with WATCH spans shards, because such reads cannot have conditions.
func (j *job) needsLeader(queued []queued, keys []watchedKey) bool {
	if onlyPublishes(queued, keys) {
		return false
	}
	isWatchedRead := len(keys) > 0
	var shards []shardmap.ShardID
	db := j.c.session.database
	for _, w := range keys {
		shards = append(shards, w.shard)
	}
	for _, q := range queued {
		switch keyPositions, _ := q.cmd.KeysOf(q.args); {
		case q.cmd.is(atLeaderInMulti) || q.once != nil, q.cmd.Name == "set" && catalog.SetHasComparison(q.args):
			return true
		case j.needsLeaderForKeys(q.cmd, q.args, db):
			return true
		case q.cmd.Name == "select":
			if n, fault := databaseOf(q.args[1]); fault == "" {
				db = n
			}
		case !isWatchedRead || !q.cmd.Runs:
		case !q.cmd.Reads():
			isWatchedRead = false
		default:
			for _, key := range argsAt(q.args, keyPositions) {
				shards = append(shards, j.sharding().Shard(keyname.InDatabase(db, key)))
			}
		}
	}
	return isWatchedRead && len(pipeline.DistinctShards(shards)) > 1
}

// needsLeaderForKeys reports whether a command cannot be expressed as operations, because it uses a name that no key can
// have, or may write keys that belong to the etcd-compatible API.
func (j *job) needsLeaderForKeys(cmd *command, args [][]byte, db int) bool {
	// As operations, the writes of its other keys would take effect.
	mayWriteEtcd := db == 0 && slices.ContainsFunc(args, keyname.MayBeEtcd) && cmd.Has("write")
	return (mayWriteEtcd || cmd.namesImpossibleKey(db, args)) && j.shards() > 0
}

// start runs the handler of the job's command. If atLeader is true, the command is sent to the leader even if it could
// be expressed as operations.
func (j *job) start(atLeader bool) {
	j.track()
	if atLeader && j.cmd.Runs {
		runAtLeader(j)
	} else {
		j.cmd.run(j)
	}
}

// collect runs the handlers of the queued commands. Commands on keys add operations to the request, the
// others set their reply at once.
func (j *job) collect(queued []queued, keys []watchedKey) *execBuilder {
	atLeader := j.needsLeader(queued, keys)
	e := &execBuilder{transaction: &pipeline.Transaction{IsRun: atLeader}, hasWatches: len(keys) > 0, scripts: make(map[string]struct{})}
	elems := make([]reply.Reply, len(queued))
	cmd, args, dst := j.cmd, j.args, j.dst
	j.exec = e
	for i, q := range queued {
		j.cmd, j.args, j.once, j.dst = q.cmd, q.args, q.once, &elems[i]
		if r := j.c.checkPermission(q.cmd, q.args, j.c.session.database); r != nil {
			j.fail("NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. " +
				"This command is no longer allowed for the following reason: " + r.Explain())
			continue
		}
		j.start(atLeader)
		if r := &elems[i]; !q.cmd.Runs && r.Kind != reply.KindBulk && r.Bytes() > longReplyBytesMin {
			e.localReplyBytes += r.Bytes()
		}
		if e.localReplyBytes > longRepliesBytesMax {
			break
		}
	}
	j.exec = nil
	j.cmd, j.args, j.dst = cmd, args, dst
	j.reply(reply.Array(elems...))
	e.addWatches(j, keys)
	return e
}
