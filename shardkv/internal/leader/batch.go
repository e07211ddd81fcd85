package leader

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Programs run in batches. A program is a list of Redis commands that run together, such as a MULTI or a script. The
// caller, which drives this Group, runs a batch in memory, and its changes become one log entry. A frame is a program of
// small, independent commands from many clients. A program is lengthy if it may hold its keys too long for frames to wait.
//
// Programs that declare the same keys run in one batch, one after another, in the order of arrival. Later ones wait
// until the batch is committed, and then run together. So all programs that wait for a hot key share one log write, and
// programs on other keys are not delayed.
//
// Batches lock their keys in a separate lock table. A program may use keys that it has not declared. If another batch
// holds such a key, the program waits for that batch and runs again. No program waits while its own batch runs, so
// there is no deadlock.

// Limits of a batch.
const (
	batchProgramsMax = limits.EntryProgramsMax
	// batchBytesMax may be exceeded by a batch with a single program.
	batchBytesMax = 1 << 20
)

// programs tracks the running and queued programs of a group.
type programs struct {
	lockTable table
	// homes remembers which other groups have recently run programs on this group's keys.
	homes      shardmap.Homes
	commitTime commitTime
	// lengthyBatches is the number of batches in flight that have Batch.isLengthy set.
	lengthyBatches int
	// lengthyMayWait is true if a lengthy program may be in a queue. It is set when one is queued, and cleared when
	// another program finds all queues empty.
	lengthyMayWait bool
}

// Batch is a set of programs that take effect together. While it runs, the caller owns its slices.
type Batch struct {
	// Caller is opaque data for the caller.
	Caller any
	// Programs lists the programs in the order in which they run.
	Programs []*Program
	// DonePrograms lists the programs that were refused, or that take effect with the batch's entry. The caller sets it.
	DonePrograms []*Program
	// Retries lists the programs that must run again in a later batch.
	Retries []*Program

	holder holder
	// startedAt is when the batch got its first program.
	startedAt time.Time
	// isLengthy is true if one of the programs has Program.IsLengthy set, or uses keys of other groups.
	isLengthy bool
	// entry is the result of running the batch. It is set by the input BatchRan.
	entry *machine.ProgramBatch
	// urgentRetry is the command to propose again as urgent if it is refused for lack of disk space. It is nil if that
	// is not allowed.
	urgentRetry []byte
	// checksInFlight counts the batch's unfinished duplicateChecks.
	checksInFlight int
}

func newBatch() *Batch {
	b := new(Batch)
	b.holder.Owner.batch = b
	return b
}

// addToBatch adds a program to a batch that has not begun. Adding the first program schedules the batch to run.
func (g *Group) addToBatch(b *Batch, r *Request) {
	r.state = running
	p := r.Program
	p.hasRun = p.runState.Swap(notBegun) == begun || p.hasRun
	if p.isTooSlowForFrames() && !b.isLengthy {
		b.isLengthy = true
		g.programs.lengthyBatches++
	}
	b.Programs = append(b.Programs, p)
	if len(b.Programs) == 1 {
		b.startedAt = g.now.Time
		g.out.BatchesToRun = append(g.out.BatchesToRun, b)
	}
}

// Programs of different classes never share a batch.
const (
	// frameClass is for frames, which take effect in another way than other programs.
	frameClass locks.Class = iota + 1
	// readerClass is for read-only programs across groups. Their batch records nothing, so any group can be its home.
	readerClass
)

// queueProgram requests the locks on a program's declared keys. The program gets a new batch, or joins one that has
// room. If isRetry is true, the program is a retry: it keeps its position in the queue, and is accepted even if the
// queue is full.
func (g *Group) queueProgram(r *Request, isRetry bool) {
	p := r.Program
	b := newBatch()
	if p.waiter == nil {
		p.waiter = newWaiter(r, locks.Lock)
	}
	if waiterCount, _ := g.programs.lockTable.Size(); p.isTooSlowForFrames() || waiterCount == 0 {
		g.programs.lengthyMayWait = p.isTooSlowForFrames()
	}
	if p.IsFrame() {
		g.skipParts(p)
	}
	w := p.waiter
	w.LockHolder = &b.holder
	w.IsExclusive = p.MustRunAlone
	w.Keys = locks.SortUnique(appendKeys(make([]locks.Key, 0, len(p.Keys)), p))
	b.holder.Keys = slices.Clone(w.Keys)
	switch {
	case p.IsFrame():
		w.Class = frameClass
	case p.IsReadOnly && p.CrossesGroups:
		w.Class = readerClass
	}
	b.holder.Class = w.Class
	if !p.MustRunAlone {
		b.holder.Vacancies = batchProgramsMax - 1
		b.holder.VacantBytes = batchBytesMax - r.Bytes
	}
	switch outcome, _ := g.programs.lockTable.Enter(&w.tableEntry, isRetry || hasRoom(&g.programs.lockTable, w)); outcome {
	case locks.Admitted:
		g.addToBatch(w.LockHolder.Owner.batch, r)
		w.LockHolder.Vacancies = 0
	case locks.Refused:
		g.fail(r, refusal(Busy, "too many commands wait for the same keys"))
	}
}

func appendKeys(keys []locks.Key, p *Program) []locks.Key {
	for _, key := range p.Keys {
		keys = append(keys, locks.Key{Name: string(key)})
	}
	return keys
}

// startBatches starts the batches of programs that the table has admitted together.
func (g *Group) startBatches(admitted []*tableEntry) {
	for _, w := range admitted {
		g.addToBatch(w.LockHolder.Owner.batch, w.Owner.request)
	}
	for _, w := range admitted {
		w.LockHolder.Vacancies = 0
	}
}

// ExtendLocks locks another key for a running batch. It returns false if another batch holds the key. The pages of a large
// collection need no lock, because the lock on their collection's key covers them.
func (g *Group) ExtendLocks(b *Batch, key []byte) bool {
	return keyname.IsPage(key) || g.programs.lockTable.TryAddKey(&b.holder, locks.Key{Name: string(key)})
}

// UnfinishedProgram is a program that its batch cannot commit.
type UnfinishedProgram struct {
	Program *Program
	Reason  Interruption
}

// Interruption is why a batch cannot commit a program.
type Interruption byte

// The interruptions.
const (
	// NextBatch means that the program must run again.
	NextBatch Interruption = iota
	// UsesOtherGroups means that the program must run again as a transaction, provided that this group can be its home.
	UsesOtherGroups
	// ShardNotServed means that the group does not seem to serve the program's shard.
	ShardNotServed
	// Suspended means that the caller is fetching something that the program needs. RequestResumed or RequestEnded
	// follows.
	Suspended
)

func (g *Group) onInterrupted(b *Batch, unfinished []UnfinishedProgram) {
	for _, u := range unfinished {
		switch r := u.Program.Request; {
		case r.state == answered:
		case u.Reason == Suspended:
			r.state = waiting
		case u.Reason == ShardNotServed, u.Reason == UsesOtherGroups && !g.servesShard(r.Shard):
			// If the program's own shard has left, its sequence number must stay open for the shard's next group.
			g.requestReadIndex(r)
		case u.Reason == NextBatch || g.becomeHome(r):
			b.Retries = append(b.Retries, u.Program)
		}
	}
}

// onRan proposes the entry of a batch that has run, or ends the batch if there is nothing to propose.
func (g *Group) onRan(in BatchRan) {
	b := in.Batch
	b.entry = in.Entry
	for _, p := range b.DonePrograms {
		p.Request.setState(proposed)
	}
	if in.Err == nil && slices.ContainsFunc(b.DonePrograms, func(p *Program) bool { return p.CrossesGroups && !p.IsReadOnly }) && in.Command == nil {
		g.programs.commitTime.record(g.now.Time, g.now.Time.Sub(b.startedAt))
	}
	switch {
	case in.IsPermanent && len(b.DonePrograms) > 1:
		g.retrySeparately(b)
	case in.Err != nil || len(b.DonePrograms) == 0:
		g.failBatch(b, in.Err)
	case in.HasConflict:
		g.onRemoteConflict(b)
	case in.Command != nil && g.closeErr != nil:
		// Do not propose. The node may have a new replica by now, and the batch has read from the old one.
		g.failBatch(b, g.closeErr)
	case in.Command != nil && !g.lockTable.IsIdle() && slices.ContainsFunc(b.entry.Parts, g.fences.blocks):
		b.onFenced(g)
	case in.Command != nil:
		if in.Urgent {
			b.urgentRetry = in.Command
		}
		g.out.Proposals = append(g.out.Proposals, Proposal{Command: in.Command, Subject: b})
	default:
		g.onBatchSucceeded(b)
	}
}

// applied handles the result of the batch's entry.
func (b *Batch) applied(g *Group, a *machine.Answer, err error) {
	if err != nil {
		g.failBatch(b, err)
		return
	}
	isRefused := a.Refused != machine.CodeOK || a.Replayed
	g.programs.commitTime.record(g.now.Time, g.now.Time.Sub(b.startedAt))
	firstRequest := b.DonePrograms[0].Request
	hasConflict := !isRefused && !a.Compared
	switch hasSeveral := len(b.DonePrograms) > 1; {
	case a.Locked:
		b.waitForKeys(g)
	case a.NoSpace && b.urgentRetry != nil:
		g.out.Proposals = append(g.out.Proposals, Proposal{Command: b.urgentRetry, Urgent: true, Subject: b})
		b.urgentRetry = nil
	case a.MustSplit, isRefused && hasSeveral:
		// The refusal may concern only one of the programs.
		g.retrySeparately(b)
	case a.Refused == machine.CodeMoved && a.Shard != firstRequest.Shard:
		// One of the keys has moved to another group.
		g.retry(b)
	case isRefused:
		g.answer(Answer{Request: firstRequest, Result: a})
		g.endBatch(b)
	case hasConflict:
		b.noteConflict()
		g.retry(b)
	default:
		// Use the state machine's results for frames, because it may have refused more of their commands.
		for i := 0; b.entry.IsFrameBatch && i < len(b.DonePrograms); i++ {
			b.DonePrograms[i].Answer.Results[0] = a.Results[i]
		}
		g.onBatchSucceeded(b)
	}
}

// waitForKeys ends a batch that has had no effect because a key is held. Its programs run again when the keys are free.
func (b *Batch) waitForKeys(g *Group) {
	keys := new(waiter).addKeys(b.entry.Parts).Keys
	for _, p := range b.DonePrograms {
		g.endBarrier(p.Request)
		p.Request.waiter = newWaiter(p.Request, locks.Barrier)
		p.Request.waiter.Keys = keys
		g.onHeld(p.Request, nil)
	}
	g.endBatch(b)
}

// noteConflict records that a concurrent write has changed a key that the batch read. It adds the keys that were read
// to each program's declared keys, so that a fence can hold back other writes to them.
func (b *Batch) noteConflict() {
	for _, p := range b.DonePrograms {
		p.ConflictCount++
		p.Listings = nil
		p.AddKeysReadBy(b.entry)
	}
}

// onRemoteConflict handles a batch whose transaction across groups was refused. Either another client has written one
// of its keys, or one of its programs is a duplicate. Duplicates get their recorded answers, and the other programs run
// again, unless they are divisible.
func (g *Group) onRemoteConflict(b *Batch) {
	isSlow := g.programs.commitTime.isSlow()
	b.DonePrograms = slices.DeleteFunc(b.DonePrograms, func(p *Program) bool {
		if isSlow && p.IsDivisible && p.Request.state != answered {
			g.closeAndRefuse(p.Request, &Refusal{Reason: SendSeparately, Text: "other clients write the same keys", HasConflict: true})
		}
		return isSlow && p.IsDivisible
	})
	if len(b.DonePrograms) == 0 {
		g.endBatch(b)
		return
	}
	b.noteConflict()
	b.checksInFlight = len(b.DonePrograms)
	for _, p := range b.DonePrograms {
		// Isolate a program that keeps failing. The batch may contain both the program and the client's retry of it,
		// which can never commit together.
		p.MustRunAlone = p.MustRunAlone || p.ConflictCount > conflictsBeforeFence
		g.checkDuplicate(&duplicateCheck{request: p.Request, batch: b})
	}
}

// onBatchSucceeded answers the programs of a batch that has taken effect.
func (g *Group) onBatchSucceeded(b *Batch) {
	hasMessages := false
	for _, p := range b.DonePrograms {
		switch r := p.Request; {
		case p.IsRefused():
			// Before refusing the program, check whether an earlier attempt has taken effect.
			g.checkDuplicate(&duplicateCheck{request: r, fallback: Answer{Request: r, Result: p.Answer, IsFromRun: true}})
		case p.HasMessages:
			hasMessages = true
		default:
			g.answerRun(r)
		}
	}
	if hasMessages {
		// The batch keeps its locks until the input PubSubSent, so that messages about a key stay in order.
		g.out.BatchesToPublish = append(g.out.BatchesToPublish, b)
		return
	}
	g.endBatch(b)
}

// failBatch answers programs whose commit has failed, or has an unknown outcome.
func (g *Group) failBatch(b *Batch, err error) {
	for _, p := range b.DonePrograms {
		g.fail(p.Request, err)
	}
	g.endBatch(b)
}

// retrySeparately is like retry, but each program in b.DonePrograms runs in a batch of its own.
func (g *Group) retrySeparately(b *Batch) {
	for _, p := range b.DonePrograms {
		p.MustRunAlone = true
	}
	g.retry(b)
}

// retry ends a batch that has had no effect. All its programs run again.
func (g *Group) retry(b *Batch) {
	b.Retries = slices.Concat(b.DonePrograms, b.Retries)
	g.endBatch(b)
}

// endBatch releases the keys of a batch. It first queues the programs that must run again, so that they keep their
// turn.
func (g *Group) endBatch(b *Batch) {
	for _, p := range b.Retries {
		if g.closeErr != nil {
			g.fail(p.Request, g.closeErr)
		}
		if !p.Request.setState(waiting) {
			continue
		}
		if p.ConflictCount >= conflictsBeforeFence && !p.ReadsSnapshot {
			g.addFence(p)
		}
		g.queueProgram(p.Request, true /* isRetry */)
	}
	if b.isLengthy {
		g.programs.lengthyBatches--
	}
	g.out.EndedBatches = append(g.out.EndedBatches, b)
	g.startBatches(g.programs.lockTable.Release(&b.holder))
}
