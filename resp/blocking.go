package resp

import (
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// A blocking command, such as BLPOP, runs like any other. If it finds nothing, the client waits in the queues of its
// keys until its timeout; see waitqueue.go. Meanwhile the reader runs no later commands, as in Redis.

// waitingKeyBytes is the memory of a wait queue with one client.
const waitingKeyBytes = 768

func runBlocking(j *job) {
	keys, timeout := j.cmd.Wait(j.args)
	if len(keys) == 0 { // this call does not wait
		runAtLeader(j)
		return
	}
	if j.failIfClosed() {
		return
	}
	var reserved reservation
	defer reserved.release(j.c.owner)
	if !j.accepts(reserved.fit(j.c.owner, 3*argsBytes(j.args)+len(keys)*waitingKeyBytes)) {
		return
	}
	args := cloneArgs(j.args)
	names := j.stored(argsAt(args, keys))
	if _, ok := j.shardsOf(names); !ok {
		return
	}
	args, failed := catalog.FixLastIDs(args, func(args [][]byte) reply.Reply {
		r, _ := j.runAndWait(args, nil, false)
		return r
	})
	if failed != nil {
		j.reply(*failed)
		return
	}
	w := newWaiter(j.c, j.cmd.Entry, args, keys, names)
	if j.once != nil {
		j.replyOrDisconnect(j.blockOnce(w, timeout))
	} else {
		j.replyOrDisconnect(j.block(w, timeout))
	}
}

// block returns the reply to a command that waits for up to timeout, 0 for ever.
func (j *job) block(w *waiter, timeout time.Duration) reply.Reply {
	if j.c.server.blocked.enter(w) {
		r, ok := j.runAndWait(w.call.args, w.call.receipt, true)
		w.newcomer = !ok && strings.HasPrefix(r.Text, notApplied)
		w.failed = w.newcomer
		if !w.newcomer && (!ok || !r.IsNull()) {
			return r
		}
	}
	j.c.pipe.endGrants()
	var stop func()
	w.lost, stop = j.c.input.watch()
	j.c.server.blocked.join(w)
	j.c.follow()
	r := j.wait(w, timeout)
	stop()
	// One large entry of a stream may wake a crowd of readers.
	if size := r.Bytes(); w.call.cmd.Reads() && size > j.c.owner.Allowance() && !j.c.owner.Fits(size) {
		r, _ = j.runAndWait(w.call.args, w.call.receipt, true)
	}
	j.c.pipe.arrival.received = time.Now() // the client wanted to wait, so this is no latency
	return r
}

// receiptPause is the longest time for which a client waits without looking for its receipt.
const receiptPause = time.Second

// blockOnce is block for a command with ONCE. The same command may also wait on a connection that the client has given up, and get
// an element there. Wait queues do not notice that, so the command runs again from time to time. At the end it runs once more, which keeps
// the null, so that the other one gets nothing after this reply.
func (j *job) blockOnce(w *waiter, timeout time.Duration) (r reply.Reply) {
	call, began := w.call, time.Now()
	call.receipt = j.receipt()
	call.receipt.Waits = true
	for over := false; !over; {
		pause := min(receiptPause, time.Duration(j.once.keepMs)*time.Millisecond/4)
		if left := timeout - time.Since(began); timeout > 0 && left <= pause {
			pause, over = max(left, 1), true
		}
		w = w.again(call)
		r = j.block(w, pause)
		over = over || !r.IsNull() || w.unblocked || isClosed(j.c.gone) || isClosed(j.c.server.closed)
	}
	if keptNull := r.Kind == reply.KindStatus; !keptNull && !r.IsNull() || isClosed(j.c.gone) {
		return r
	}
	r, ok := j.runAndWait(call.args, j.receipt(), true)
	if !ok {
		return reply.Error(errUnknownOutcome)
	}
	return r
}

// replyOrDisconnect replies to a blocking command. If the outcome is unknown, it closes the connection: programs with
// job queues reconnect then, but end at an error.
func (j *job) replyOrDisconnect(r reply.Reply) {
	j.reply(r)
	if r.IsError() && strings.HasPrefix(r.Text, errUnknownOutcome) {
		j.c.giveUp()
	}
}

// wait returns the reply to a client that waits for keys, null if it gets nothing.
func (j *job) wait(w *waiter, timeout time.Duration) reply.Reply {
	var over <-chan time.Time
	if timeout > 0 {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		over = timer.C
	}
	fault := ""
	select {
	case r := <-w.answer:
		return r
	case fault = <-w.unblock:
		w.unblocked = true
	case <-w.lost:
		j.c.giveUp()
	case <-over:
	case <-j.c.gone:
	case <-j.c.server.closed:
	}
	r := j.c.server.blocked.leave(w)
	if r.IsNull() && fault != "" {
		if strings.HasPrefix(fault, notApplied) { // The cluster is closed; see followClosure.
			j.c.quits = true
		}
		return reply.Error(fault)
	}
	return r
}

// runAndWait runs a command at the leader of its keys and returns its reply. If that fails, ok is false, and the reply
// is the error. receipt may be nil. signed is false for a question that the node asks by itself.
func (j *job) runAndWait(args [][]byte, receipt *flotillav1.Once, signed bool) (r reply.Reply, ok bool) {
	c := catalog.FindAtLeader(args)
	at, _ := c.KeysOf(args)
	op := newRun(j.c.session.database, args, at, c.Reads())
	op.GetRun().Once = receipt
	if signed {
		j.c.mailbox.login.sign(op)
	}
	shards, ok := j.shardsOf(opKeys(op))
	if !ok || !j.mayCross(shards) {
		return *j.dst, false
	}
	j.c.pipe.arrival.received = time.Now()
	responses, ok := j.runRequests([]*flotillav1.Request{{Shard: uint64(shards[0]), Ops: []*flotillav1.Op{op}}})
	if !ok {
		return *j.dst, false
	}
	r, err := reply.Decode(responses[0].Results[0].GetValue())
	if err != nil {
		return reply.Error(errMisfit), false
	}
	return r, true
}

// runClientUnblock ends the wait of a client that a blocking command has blocked.
func runClientUnblock(j *job) {
	id, ok := j.integer(j.arg(2))
	if !ok {
		return
	}
	fault := ""
	switch {
	case len(j.args) == 4 && syntax.IsWord(j.arg(3), "error"):
		fault = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
	case len(j.args) > 4 || len(j.args) == 4 && !syntax.IsWord(j.arg(3), "timeout"):
		j.fail("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
		return
	}
	j.reply(reply.Bool(j.c.server.blocked.unblock(uint64(id), fault)))
}
