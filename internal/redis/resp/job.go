package resp

import (
	"fmt"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Errors of several commands.
const (
	errSyntax        = "ERR syntax error"
	errNoShards      = notApplied + "the cluster has no shards yet; flotilla status says why"
	errReserved      = unsupported + "no key can begin with the bytes ff fe 66 6c 6f 74 00 ff"
	errValueTooLarge = errTooLarge
)

var errKeyLength = fmt.Sprintf(unsupported+"a key has 1 to %d bytes", limits.KeyBytesMax)

// job is the command that a connection's reading goroutine is working on, and the argument of every command handler. A
// handler either sets the reply, or adds a part: operations that are sent to the cluster, and whose results become the
// reply. The reply waits in a slot, which is its place in the connection's queue of replies.
type job struct {
	c    *conn
	cmd  *command
	args [][]byte
	// once is nil unless the command has the prefix ONCE.
	once *once
	slot *slot
	// dst points to the reply in slot, or to an element of EXEC's reply.
	dst *reply.Reply
	// exec is set while EXEC runs its commands.
	exec *execBuilder
	// part is what the command sends outside EXEC. Its Op is nil if it sends nothing.
	part pipeline.Part
	// isQuestion is true if a script has called the command. There is then no connection and no slot; see questions.go.
	isQuestion bool
	// mayHaveRun is set by runRequests, unless all its requests were refused.
	mayHaveRun bool
	// hasMetOutage is true if the last call of runRequests has failed only because shards are unavailable for now.
	hasMetOutage bool
	// snapshotErr is set if a step has failed because of its snapshot; see scanTogether.
	snapshotErr error

	// pendingExec is the transaction to push. EXEC sets it and the following fields.
	pendingExec *execBuilder
	// selectedDB is the database that is selected once the transaction has taken effect.
	selectedDB int
	// isBarrier is true if later commands must wait for the transaction, because it may use keys that it does not name.
	isBarrier bool
}

func (j *job) reply(r reply.Reply) { *j.dst = r }
func (j *job) fail(text string)    { *j.dst = reply.Error(text) }
func (j *job) arg(i int) []byte    { return j.args[i] }
func (j *job) is(name string) bool { return j.cmd.Name == name }

// accepts reports whether fault is empty. If not, fault becomes the error reply.
func (j *job) accepts(fault string) bool { return fault == "" || j.failed(fault) }

// failed sets an error reply. It always returns false, so that a caller can fail and return in one statement.
func (j *job) failed(text string) bool { j.fail(text); return false }

// key returns argument i as a stored key, which includes the database prefix.
func (j *job) key(i int) []byte { return keyname.InDatabase(j.c.session.database, j.args[i]) }

// storedKeys adds the prefix of the selected database to keys.
func (j *job) storedKeys(keys [][]byte) [][]byte {
	names := make([][]byte, len(keys))
	for i, key := range keys {
		names[i] = keyname.InDatabase(j.c.session.database, key)
	}
	return names
}

// integer parses an argument. If it is not an integer, the reply is an error.
func (j *job) integer(arg []byte) (int64, bool) {
	n, ok := syntax.ParseInt(arg)
	if !ok {
		j.fail(errNotInteger)
	}
	return n, ok
}

// shard returns the shard of a stored key, and counts the command as one on that key. If it returns false, the reply is an error.
func (j *job) shard(key []byte) (shardmap.ShardID, bool) {
	if fault := faultOfKey(key); fault != "" {
		return 0, j.failed(fault)
	}
	sharding := j.sharding()
	if sharding.Shards == 0 {
		return 0, j.failed(errNoShards)
	}
	shard := sharding.Shard(key)
	j.c.forwarding.addKey(shard)
	return shard, true
}

// shardsPause is the time between two attempts to learn the number of shards.
const shardsPause = 20 * time.Millisecond

// shards returns the number of shards, as sharding does.
func (j *job) shards() int { return j.sharding().Shards }

// sharding returns how keys are assigned to shards. A node that has just started may not know it yet. In that case
// sharding waits, and returns zero after the request timeout.
func (j *job) sharding() shardmap.Sharding {
	deadline := j.c.pipe.arrival.ReceivedAt.Add(j.c.server.options.RequestTimeout)
	for {
		if s := j.c.server.sharding(); s.Shards > 0 || time.Now().After(deadline) {
			return s
		}
		select {
		case <-time.After(shardsPause):
		case <-j.c.gone:
			return shardmap.Sharding{}
		}
	}
}

// shardsOf returns the shards of several keys, each once. If it returns false, the reply is an error.
func (j *job) shardsOf(keys [][]byte) ([]shardmap.ShardID, bool) {
	shards := make([]shardmap.ShardID, len(keys))
	for i, key := range keys {
		var ok bool
		shards[i], ok = j.shard(key)
		if !ok {
			return nil, false
		}
	}
	return pipeline.DistinctShards(shards), true
}

// fitsRequest checks the size of a request. If it returns false, the reply is an error that names the limit.
func (j *job) fitsRequest(ops, bytes int) bool {
	switch {
	case bytes > limits.RequestBytesMax:
		return j.failed(fmt.Sprintf(unsupported+"the request is larger than %d MiB", limits.RequestBytesMax>>20))
	case ops > limits.RequestOpsMax:
		return j.failed(fmt.Sprintf(unsupported+"the request has more than %d operations and conditions", limits.RequestOpsMax))
	}
	return true
}

// anyShard chooses a shard for a command without keys: always the same one for a connection, which keeps
// such commands in order. If it returns false, the reply is an error.
func (j *job) anyShard() ([]shardmap.ShardID, bool) {
	n := j.shards()
	if n == 0 {
		return nil, j.failed(errNoShards)
	}
	return []shardmap.ShardID{shardmap.ShardID(j.c.id % uint64(n))}, true
}

// partOn returns an empty part for the given shards.
func partOn(shards []shardmap.ShardID) pipeline.Part {
	return pipeline.Part{Shard: shards[0], OtherShards: shards[1:]}
}

// addPerKey adds one operation per key. They take effect together, or the command is refused. The reply starts as the
// value initial, and the results fill it in.
func (j *job) addPerKey(keys [][]byte, s shape, isWrite bool, initial reply.Reply, newOp func(key []byte) *flotillav1.Op) {
	keys = j.storedKeys(keys)
	shards, ok := j.shardsOf(keys)
	if !ok {
		return
	}
	bytes := argsBytes(keys)
	// EXEC checks the size of its whole request.
	if j.exec == nil && !j.fitsRequest(len(keys), bytes) {
		return
	}
	j.reply(initial)
	ops := make([]*flotillav1.Op, len(keys))
	for i, key := range keys {
		ops[i] = newOp(key)
	}
	p := partOn(shards)
	p.IsWrite = isWrite
	p.Bytes = bytes
	p.Op = ops[0]
	p.MoreOps = ops[1:]
	p.Target.Shape = s
	j.add(p)
}

// read adds a read of one key, whose reply has the given shape.
func (j *job) read(key []byte, s shape) { j.readInto(key, pipeline.Target{Shape: s}) }

// readExpiry is read for TTL and its variants. Their reply depends on the key's name, which the result does not have.
func (j *job) readExpiry(key []byte, s shape) {
	j.readInto(key, pipeline.Target{Shape: s, Index: int32(ownership.CheckOf(key))})
}

func (j *job) readInto(key []byte, target pipeline.Target) {
	if shard, ok := j.shard(key); ok {
		op := newGet(key, !hasValue(target.Shape))
		j.add(pipeline.Part{Shard: shard, Bytes: len(key) + opBytes, Op: op, Target: target})
	}
}

// write adds operations on one key. size is the total size of the key and the value.
func (j *job) write(key []byte, size int, s shape, op *flotillav1.Op, moreOps ...*flotillav1.Op) {
	shard, ok := j.shard(key)
	if !ok {
		return
	}
	if size > limits.StringBytesMax+limits.KeyBytesMax {
		j.fail(errValueTooLarge)
		return
	}
	j.add(pipeline.Part{Shard: shard, IsWrite: true, Bytes: size + opBytes*(1+len(moreOps)), Op: op, MoreOps: moreOps, Target: pipeline.Target{Shape: s}})
}

// runAtLeader sends the command as it is to the leader of its keys, which runs it (see package commands)
// and answers with the encoded reply.
func runAtLeader(j *job) {
	var buf [2]int
	// If the arguments are invalid, the leader returns the error.
	keyPositions, _ := j.cmd.AppendKeysOf(buf[:0], j.args)
	j.sendToLeader(j.args, keyPositions, j.cmd.Reads())
}

// sendToLeader adds a Run: an operation that holds a whole Redis command, which the leader of its keys executes.
// keyPositions locates the keys in args.
func (j *job) sendToLeader(args [][]byte, keyPositions []int, isRead bool) {
	if j.exec != nil {
		// Only this command must fail. The leader would refuse the whole transaction.
		if fault := j.cmd.faultOfCreatedKeys(j.c.session.database, args, keyPositions); fault != "" {
			j.fail(fault)
			return
		}
	}
	if len(keyPositions) > 0 && keyPositions[0] != 1 {
		j.slot.call.key = args[keyPositions[0]]
	}
	var receipt *flotillav1.Once
	if !isRead {
		receipt = j.receipt()
	}
	// With WATCH, send even a read as a write, because only writes may have conditions on keys in several shards.
	isRead = isRead && (j.exec == nil || !j.exec.hasWatches)
	op := newRun(j.c.session.database, args, keyPositions, isRead)
	j.c.mailbox.login.attachUser(op)
	if run := op.GetRun(); !isRead && (j.cmd.Group == "scripting" || j.is("flushdb") || j.is("flushall")) {
		run.Sender, run.SenderHost = j.c.sender()
	}
	op.GetRun().Others = slices.DeleteFunc(j.cmd.Others(args), isImpossible)
	op.GetRun().Once = receipt
	op.GetRun().Quick = j.cmd.IsQuick()
	isTrial := j.cmd.Group == "scripting" && j.describeScript(op.GetRun())
	p, ok := j.partFor(op)
	if !ok {
		return
	}
	p.IsRun = true
	p.IsWrite = !isRead
	p.IsTrial = isTrial
	p.MayPublish = !isRead && (j.cmd.Group == "scripting" || j.cmd.Group == "pubsub")
	p.Bytes = argsBytes(args) + receipt.SizeVT()
	p.Op = op
	p.Target.Shape = shapeRun
	if j.cmd.Group == "scripting" {
		// A script's source is counted separately, because it is neither written data nor memory owned by this command.
		p.SourceBytes = len(args[1])
		p.Bytes -= p.SourceBytes
	}
	j.add(p)
}

// describeScript says in a Run how the job's script is sent. It reports whether the call is a trial: a script that may
// write, and is first sent as a read.
func (j *job) describeScript(run *flotillav1.Run) (isTrial bool) {
	s := j.slot.script
	// A leader takes EVAL for a write, unless it has the flag. A script that has declared no-writes never ends early.
	run.IsTrial = run.Reads && !j.cmd.Reads()
	if j.exec != nil {
		return false
	}
	mayBeTried := !run.Reads && run.Once == nil
	trials := script.TrialsOf(s)
	isTrial = mayBeTried && trials.Next()
	if isTrial {
		run.Reads, run.IsTrial = true, true
	}
	// A Quick call may join a frame, a batch of small commands. A frame refuses reads more often than writes, and a refusal
	// would keep the script's writes out of frames too.
	isProbe := isTrial && trials.AreDoubtful()
	run.Quick = run.Quick || (!isProbe && s.MayShare())
	return isTrial
}

// partFor returns a part without operations for the shards of a Run. If it returns false, the reply is an error.
func (j *job) partFor(run *flotillav1.Op) (p pipeline.Part, ok bool) {
	if key := pipeline.OnlyKey(run); key != nil {
		p.Shard, ok = j.shard(key)
		return p, ok
	}
	shards, ok := j.shardsOfRun(run)
	if !ok {
		return p, false
	}
	return partOn(shards), true
}

// shardsOfRun returns the shards to which a Run is sent: at least one. If it returns false, the reply is an error.
func (j *job) shardsOfRun(run *flotillav1.Op) ([]shardmap.ShardID, bool) {
	shards, ok := j.shardsOf(pipeline.Keys(run))
	if ok && len(shards) == 0 {
		shards, ok = j.anyShard()
	}
	return shards, ok
}

// receipt returns what the leader needs to store or find the command's receipt: the saved reply by which it detects a
// duplicate. It returns nil if the command lacks the prefix ONCE.
func (j *job) receipt() *flotillav1.Once {
	if j.once == nil {
		return nil
	}
	keyPositions, _ := j.cmd.KeysOf(j.args)
	key := slices.Clone(j.key(possibleKeys(j.c.session.database, j.args, keyPositions)[0]))
	return &flotillav1.Once{Key: key, Id: j.once.id, Digest: j.once.digest, KeepMs: j.once.keepMs, KeepsErrors: j.exec != nil || j.cmd.Group == "scripting"}
}

// add adds the only part of a command. Inside EXEC it goes into the transaction's request.
func (j *job) add(p pipeline.Part) {
	p.Target.Slot = j.slot
	p.Target.Reply = j.dst
	// A key that one request creates and deletes leaves no trace. So a read between the two must not be cached, and WATCH
	// would miss it.
	p.StaysApart = p.StaysApart || j.slot.isCached || len(j.c.session.watched) > 0
	p.IsOrdered = j.isOrdered(&p)
	if j.exec != nil {
		j.exec.add(&p)
		return
	}
	if p.FitsFrame() {
		p.FrameGroup = j.c.server.frameGroup(p.Shard)
	}
	j.part = p
}

// isOrdered reports whether a part keeps its order with all commands of the connection. Below feature level 9, writes across
// groups queue on common keys. So there it holds only for what could wake other clients, or use undeclared keys.
func (j *job) isOrdered(p *pipeline.Part) bool {
	return j.c.pipe.keepsOrder && ((p.IsRun && p.IsWrite) || j.cmd.Group == "scripting" || j.c.server.level() >= protocol.Level9)
}

// execBuilder collects the operations of a transaction in one request.
type execBuilder struct {
	transaction *pipeline.Transaction
	// shards lists the shards of the keys added so far.
	shards []shardmap.ShardID
	bytes  int
	// localReplyBytes is the total size of the long replies that this node has generated locally.
	localReplyBytes int
	// hasWatches is true if the request has conditions from WATCH.
	hasWatches bool
	// scripts holds the SHA1 of each script whose source is already in the request; see runEval.
	scripts map[string]struct{}
}

func (e *execBuilder) add(p *pipeline.Part) {
	if !p.IsRun || len(p.Op.GetRun().Keys) > 0 {
		e.shards = append(append(e.shards, p.Shard), p.OtherShards...)
	}
	e.bytes += p.Bytes
	e.transaction.Append(p)
}

// push passes the command to the pipe, which sends its operations and keeps its reply in order.
func (j *job) push() {
	if e := j.pendingExec; e != nil {
		j.pendingExec = nil
		j.c.pipe.pushTransaction(j.slot, e.transaction, e.shards)
		changesDatabase := j.selectedDB != j.c.session.database
		if (changesDatabase || j.isBarrier) && j.c.pipe.waitForAnswers() && changesDatabase && e.transaction.Applied() {
			j.c.session.database = j.selectedDB
		}
		return
	}
	if j.part.Op == nil {
		j.c.pipe.push(j.slot, nil)
		return
	}
	j.c.pipe.push(j.slot, &j.part)
	j.part = pipeline.Part{}
}

// always returns a handler that replies with r.
func always(r reply.Reply) func(*job) { return func(j *job) { j.reply(r) } }

// help returns the handler of a HELP subcommand.
func help(lines ...string) func(*job) {
	return func(j *job) {
		name, _, _ := strings.Cut(j.cmd.Name, "|")
		elems := []reply.Reply{reply.Status(strings.ToUpper(name) + " <subcommand> [<argument> ...]")}
		for _, l := range append(lines, "HELP", "    Show this list.") {
			elems = append(elems, reply.Status(l))
		}
		j.reply(reply.Array(elems...))
	}
}
