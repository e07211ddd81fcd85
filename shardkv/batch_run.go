package shardkv

import (
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// programOf returns the batches.Program in which the given leader.Program is embedded.
func programOf(p *leader.Program) *batches.Program { return callOf(p.Request).program }

// batchRun runs a batch: a set of programs (Redis commands, MULTIs or scripts) that are committed together. It fetches the
// keys that they need from other groups, and runs them in memory. Then it commits their changes, as one log entry or, if
// other groups are involved, as a transaction. "The leader" is the group's leader.Group, which forms the batches, and gets
// back the results and the programs that must run again.
type batchRun struct {
	batches.Batch
	group       *group
	leaderBatch *leader.Batch
	// commitBegan is the time and the term at which the batch's entry was proposed, or its transaction was sent.
	commitBegan leader.Now
	fences      batchFences
}

// start runs the batch in a goroutine of its own, because a script may take long.
func (b *batchRun) start() {
	switch s := b.group.server; {
	case s.options.Manual:
		s.runners.push(b)
	case !s.runners.run(b.run):
		b.takePrograms()
		b.fail(stopping())
	}
}

// takePrograms fills b.Programs from the leader's batch. It does nothing after the first run.
func (b *batchRun) takePrograms() {
	if b.Programs != nil {
		return
	}
	b.Programs = make([]*batches.Program, len(b.leaderBatch.Programs))
	for i, p := range b.leaderBatch.Programs {
		b.Programs[i] = programOf(p)
	}
}

// lock adds a key to the batch's locks. It returns false if another batch holds the key.
func (b *batchRun) lock(key []byte) bool {
	if b.Frames.IsDeclared(key) {
		return true
	}
	g := b.group
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.leader.ExtendLocks(b.leaderBatch, key)
}

func (b *batchRun) run() {
	g := b.group
	b.takePrograms()
	if err := b.awaitMemory(); err != nil {
		b.fail(g.server.notAdmitted(err))
		return
	}
	b.IsImport = g.machine.closedState().Reason == machine.ForImport
	if len(b.Programs) == 1 && b.Programs[0].ReadsSnapshot {
		b.runOnSnapshot()
		return
	}
	if b.IsImport && b.CrossesGroups() && b.Fetched == nil {
		b.catchUp()
	}
	if b.CrossesGroups() && b.Fetched == nil && b.fetch() {
		return
	}
	result, keys := b.compute(g.programTime)
	b.interrupt(result.Unfinished)
	if !result.LacksKeys || !b.ShouldFetchAndRerun(&result, b.withRetries(result.DonePrograms), keys, b.lock) {
		b.commit(result, keys.basis)
		return
	}
	b.Programs = b.rewindPrograms(result.DonePrograms)
	if !b.fetch() {
		b.start()
	}
}

// compute runs the programs once, at the time that the function now returns.
func (b *batchRun) compute(now func() int64) (batches.Result, *batchKeys) {
	g := b.group
	endTurn := b.awaitTurn()
	keys := &batchKeys{server: g.server, batch: b, now: now(), reader: g.replica.NewReader()}
	keys.basis = machine.NewBasis(g.machine.owned.applied())
	b.FirstBatchAt = g.firstBatchTime(keys.now)
	for _, p := range b.Programs {
		if len(p.Parts) > 1 {
			prefetcher := g.replica.NewPrefetcher()
			g.reads.PrefetchPrograms(&prefetcher, p)
			prefetcher.Flush()
		}
	}
	result := b.Run(g.server.interpreter, keys, keys.now)
	keys.reader.Close()
	endTurn()
	return result, keys
}

// commit ends the batch with the programs that are done.
func (b *batchRun) commit(result batches.Result, basis machine.Basis) {
	switch {
	case b.isPermanentlyRefused(result.DonePrograms):
		b.commitLocally(new(machine.ProgramBatch), result.DonePrograms) // Propose nothing. During an import the group would refuse an entry without one of the import's sessions.
	case len(result.DonePrograms) > 0 && (b.Fetched != nil || len(rangesOf(result.DonePrograms)) > 0):
		b.commitAcross(result.Entry, result.DonePrograms)
	default:
		result.Entry.Basis = basis
		b.commitLocally(result.Entry, result.DonePrograms)
	}
}

// withRetries returns the finished programs, followed by those that have to run again.
func (b *batchRun) withRetries(finished []*batches.Program) []*batches.Program {
	all := slices.Clone(finished)
	for _, p := range b.leaderBatch.Retries {
		all = append(all, programOf(p))
	}
	return all
}

// rewindPrograms rewinds and returns all programs that are still in the batch, for another run.
func (b *batchRun) rewindPrograms(finished []*batches.Program) []*batches.Program {
	all := b.withRetries(finished)
	b.leaderBatch.Retries = nil
	for _, p := range all {
		p.Rewind()
	}
	return all
}

// interruptions maps the reasons why a program is unfinished to the corresponding values of package leader.
var interruptions = map[batches.Reason]leader.Interruption{
	batches.NextBatch:         leader.NextBatch,
	batches.UsesOtherGroups:   leader.UsesOtherGroups,
	batches.ShardNotServed:    leader.ShardNotServed,
	batches.NeedsListing:      leader.Suspended,
	batches.NeedsReceivers:    leader.Suspended,
	batches.NeedsAnswers:      leader.Suspended,
	batches.NeedsAnswerMemory: leader.Suspended,
	batches.ReadFailed:        leader.Suspended,
	batches.PageMissing:       leader.Suspended,
}

// interrupt returns unfinished programs to the leader, and starts to obtain what each of
// them needs.
func (b *batchRun) interrupt(unfinished []batches.UnfinishedProgram) {
	if len(unfinished) == 0 {
		return
	}
	g, input := b.group, leader.BatchInterrupted{Batch: b.leaderBatch}
	for _, u := range unfinished {
		input.Programs = append(input.Programs, leader.UnfinishedProgram{Program: &u.Program.Program, Reason: interruptions[u.Reason]})
	}
	g.step(input)
	for _, u := range unfinished {
		switch c := callOf(u.Request); u.Reason {
		case batches.NeedsListing:
			c.listKeys(u.Prefix, u.Step)
		case batches.NeedsReceivers:
			c.countReceivers(u.Messages)
		case batches.NeedsAnswers:
			c.resolveQuestions()
		case batches.NeedsAnswerMemory:
			// Do not wait after a conflict, because the program may be blocking other writes
			// to its keys.
			c.awaitMemory(writeNeeds{responseBytes: u.AnswerBytes, mustReserve: true, mustNotWait: u.ConflictCount > 0}, c.resume)
		case batches.ReadFailed:
			c.answer(g.readFailed(u.Shard, u.Err))
		case batches.PageMissing:
			g.broken.suspect(u.TornName)
			c.answer(requests.EncodeAnswer(u.Refusal, 0))
		}
	}
}

// beginCommit records that the commit of some programs begins.
func (b *batchRun) beginCommit(finished []*batches.Program) {
	b.commitBegan = b.group.now()
	for _, p := range finished {
		if cleared := p.Cleared(); len(cleared) > 0 && !b.IsImport { // An import only repeats what its source has done.
			callOf(p.Request).recordCleared(cleared)
		}
		if len(p.PublishedMessages) > 0 {
			callOf(p.Request).commitsMessages.Store(true)
		}
	}
}

// commitLocally commits a batch that concerns only this group. It proposes no log entry if there is nothing to record:
// no key to compare or write, and no result of a program.
func (b *batchRun) commitLocally(entry *machine.ProgramBatch, finished []*batches.Program) {
	b.beginCommit(finished)
	ran := leader.BatchRan{Entry: entry}
	if len(finished) > 0 && len(entry.Parts)+len(entry.Programs) > 0 {
		ran.Command = machine.EncodeCommand(entry)
		ran.Urgent = batches.AllRunOnFullDisk(finished)
	}
	b.end(finished, ran)
}

// fail ends a batch that cannot run. An INVALID refusal is marked as permanent, because the same batch would fail
// again. The cause may be a single program that has asked for too much.
func (b *batchRun) fail(refusal *flotillav1.Response) {
	b.end(b.Programs, leader.BatchRan{Err: responseError{refusal}, IsPermanent: refusal.Code == flotillav1.Code_INVALID})
}

// waitForMemory ends a batch that has no memory for the keys that it fetches. Its programs
// return to the leader, and wait for memory when they run again.
func (b *batchRun) waitForMemory() {
	for _, p := range b.Programs {
		p.MissingMemoryBytes = b.Memory.RefusedBytes()
		b.leaderBatch.Retries = append(b.leaderBatch.Retries, &p.Program)
	}
	b.end(nil, leader.BatchRan{})
}

// end hands the batch back to the leader.
func (b *batchRun) end(finished []*batches.Program, ran leader.BatchRan) {
	b.fences.lift(b.group.server)
	if ran.IsPermanent && len(finished) == 1 && finished[0].ShrinkScans() {
		b.leaderBatch.Retries = append(b.leaderBatch.Retries, &finished[0].Program)
		finished, ran = nil, leader.BatchRan{}
	}
	ran.Batch = b.leaderBatch
	b.leaderBatch.DonePrograms = b.leaderBatch.Programs[:0] // Reuse the list, which is no longer needed.
	for _, p := range finished {
		p.HasMessages = ran.Err == nil && !p.IsRefused() && len(p.PublishedMessages) > 0 && b.group.server.options.Publish != nil
		b.leaderBatch.DonePrograms = append(b.leaderBatch.DonePrograms, &p.Program)
	}
	b.group.step(ran)
}

// resume lets a program run again.
func (c *call) resume() {
	c.isKnownToLeader = true
	c.group.step(leader.RequestResumed{Request: &c.Request})
}

// countReceivers counts the subscribers of each message, for a program that uses the replies of its PUBLISH commands.
// Then it resumes the program.
func (c *call) countReceivers(messages []keyspace.Message) {
	onCounts := func(receivers []int) {
		c.program.SetSubscriberCounts(messages, receivers)
		c.resume()
	}
	if count := c.group.server.options.Receivers; count != nil {
		count(messages, onCounts)
		return
	}
	onCounts(make([]int, len(messages)))
}

// resolveQuestions has the node's Redis port answer the commands about the server that a program's scripts call. Then it
// resumes the program.
func (c *call) resolveQuestions() {
	s := c.group.server
	resolve := func() {
		c.program.Questions.Resolve(s.interpreter.Scripts)
		c.resume()
	}
	switch {
	case s.options.Manual:
		resolve()
	case !s.runners.run(resolve):
		c.answer(stopping())
	}
}

// batchRunners tracks the goroutines of batches and detached reads. A manual server has no
// goroutines, and RunOnce runs its batches.
type batchRunners struct {
	mu sync.Mutex // mu guards the fields below.
	// ready holds the batches that wait for RunOnce.
	ready   []*batchRun
	closed  bool
	running sync.WaitGroup
}

// run runs a task in a goroutine of its own. It returns false if the server is stopping.
func (q *batchRunners) run(task func()) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.closed {
		q.running.Go(task)
	}
	return !q.closed
}

func (q *batchRunners) push(b *batchRun) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ready = append(q.ready, b)
}

func (q *batchRunners) pop() *batchRun {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ready) == 0 {
		return nil
	}
	b := q.ready[0]
	q.ready = q.ready[1:]
	return b
}

// close waits for the running goroutines.
func (q *batchRunners) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.running.Wait()
}
