package shardkv

import (
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// programOf returns the batches.Program that contains a program of the leader.
func programOf(p *leader.Program) *batches.Program { return callOf(p.Request).program }

// batchRun runs the programs of a batch in memory, and tells the leader what they have changed.
type batchRun struct {
	batches.Batch
	group       *group
	leaderBatch *leader.Batch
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

// takePrograms takes over the programs of the batch, before its first run.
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
	if b.Frames.Names(key) {
		return true
	}
	g := b.group
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.leader.Extend(b.leaderBatch, key)
}

func (b *batchRun) run() {
	g := b.group
	b.takePrograms()
	if err := b.awaitMemory(); err != nil {
		b.fail(g.server.notAdmitted(err))
		return
	}
	b.Replays = g.machine.closure().Why == machine.ForImport
	if b.Replays && b.Crosses() && b.Fetched == nil {
		b.catchUp()
	}
	if b.Crosses() && b.Fetched == nil && b.fetch() {
		return
	}
	endTurn := b.awaitTurn()
	keys := &batchKeys{server: g.server, batch: b, time: g.programTime(), own: g.replica.NewReader()}
	keys.basis = machine.NewBasis(g.machine.owned.applied())
	b.LeadsSince = g.leadsSince(keys.time)
	for _, p := range b.Programs {
		if len(p.Parts) > 1 {
			g.prefetchProgram(p)
		}
	}
	r := b.Run(g.server.interpreter, keys, keys.time)
	keys.own.Close()
	endTurn()
	b.interrupt(r.Unfinished)
	switch {
	case r.LacksKeys && b.CanGoOn(&r, b.withRetries(r.Done), keys, b.lock):
		b.Programs = b.takeBack(r.Done)
		if !b.fetch() {
			b.start()
		}
	case b.isPermanentlyRefused(r.Done):
		b.commitHere(new(machine.ProgramBatch), r.Done) // A closed group refuses entries that have no session of the import.
	case len(r.Done) > 0 && b.Fetched != nil:
		b.commitAcross(r.Entry, r.Done)
	default:
		if keys.Level() >= protocol.Level4 {
			r.Entry.Basis = keys.basis
		}
		b.commitHere(r.Entry, r.Done)
	}
}

// withRetries returns the programs in done, followed by those that have to run again.
func (b *batchRun) withRetries(done []*batches.Program) []*batches.Program {
	all := slices.Clone(done)
	for _, p := range b.leaderBatch.Again {
		all = append(all, programOf(p))
	}
	return all
}

// takeBack rewinds and returns all programs that are still in the batch, for another run.
func (b *batchRun) takeBack(done []*batches.Program) []*batches.Program {
	all := b.withRetries(done)
	b.leaderBatch.Again = nil
	for _, p := range all {
		p.Rewind()
	}
	return all
}

// interruptions maps the reasons why a program is unfinished to the leader's terms.
var interruptions = map[batches.Reason]leader.Interruption{
	batches.NextBatch:       leader.NextBatch,
	batches.UsesOtherGroups: leader.UsesOtherGroups,
	batches.ShardAway:       leader.ShardAway,
	batches.NeedsListing:    leader.Suspended,
	batches.NeedsReceivers:  leader.Suspended,
	batches.NeedsRoom:       leader.Suspended,
	batches.ReadFailed:      leader.Suspended,
}

// interrupt returns unfinished programs to the leader, and starts to obtain what each of
// them needs.
func (b *batchRun) interrupt(all []batches.Unfinished) {
	if len(all) == 0 {
		return
	}
	g, in := b.group, leader.Interrupted{Batch: b.leaderBatch}
	for _, u := range all {
		in.Programs = append(in.Programs, leader.Unfinished{Program: &u.Program.Program, Why: interruptions[u.Why]})
	}
	g.step(in)
	for _, u := range all {
		switch c := callOf(u.Request); u.Why {
		case batches.NeedsListing:
			c.listKeys(u.Prefix)
		case batches.NeedsReceivers:
			c.countReceivers(u.Messages)
		case batches.NeedsRoom:
			// Do not wait after a conflict, because the program may be blocking other writes
			// to its keys.
			c.awaitRoom(roomWanted{length: u.AnswerBytes, promise: true, atOnce: u.Tries > 0}, c.resume)
		case batches.ReadFailed:
			c.answer(g.readFailed(u.Shard, u.Err))
		}
	}
}

// commitHere commits a batch that concerns only this group. If nothing was read or written, it needs no entry.
func (b *batchRun) commitHere(entry *machine.ProgramBatch, done []*batches.Program) {
	ran := leader.Ran{Entry: entry}
	if len(done) > 0 && len(entry.Parts)+len(entry.Programs) > 0 {
		ran.Command = machine.EncodeCommand(entry)
		ran.Urgent = batches.AllRunOnFullDisk(done)
	}
	b.end(done, ran)
}

// fail ends a batch that cannot run. INVALID is reported as permanent, because one program
// may have asked for too much.
func (b *batchRun) fail(why *flotillav1.Response) {
	b.end(b.Programs, leader.Ran{Err: responseError{why}, Permanent: why.Code == flotillav1.Code_INVALID})
}

// waitForMemory ends a batch that has no memory for the keys that it fetches. Its programs
// wait for memory and run again.
func (b *batchRun) waitForMemory() {
	for _, p := range b.Programs {
		p.LacksMemory = b.Memory.Lacks()
		b.leaderBatch.Again = append(b.leaderBatch.Again, &p.Program)
	}
	b.end(nil, leader.Ran{})
}

// end hands the batch back to the leader.
func (b *batchRun) end(done []*batches.Program, ran leader.Ran) {
	ran.Batch = b.leaderBatch
	b.leaderBatch.Done = b.leaderBatch.Programs[:0] // Reuse the list, which is no longer needed.
	for _, p := range done {
		p.Publishes = ran.Err == nil && !p.Refused() && len(p.Published) > 0 && b.group.server.options.Publish != nil
		b.leaderBatch.Done = append(b.leaderBatch.Done, &p.Program)
	}
	b.group.step(ran)
}

// publish sends the messages of a batch that has taken effect. A program is answered only
// after its messages are delivered, so that its client's next messages cannot overtake
// them.
func (g *group) publish(b *leader.Batch) {
	for _, p := range b.Done {
		if p := programOf(p); p.Publishes {
			g.server.options.Publish(p.Published, func(receivers []int) {
				p.CountReceivers(receivers)
				g.step(leader.Published{Request: p.Request})
			})
		}
	}
	g.step(leader.Sent{Batch: b})
}

// resume lets a program run again.
func (c *call) resume() {
	c.stepped = true
	c.group.step(leader.Resumed{Request: &c.Request})
}

// countReceivers counts the subscribers for the messages of a program that uses those
// counts, and then resumes the program.
func (c *call) countReceivers(messages []keyspace.Message) {
	counted := func(receivers []int) {
		c.program.Count(messages, receivers)
		c.resume()
	}
	if count := c.group.server.options.Receivers; count != nil {
		count(messages, counted)
		return
	}
	counted(make([]int, len(messages)))
}

// listKeys lists the keys with a prefix for a program, and then resumes it.
func (c *call) listKeys(prefix []byte) {
	s, p := c.group.server, c.program
	switch {
	case s.options.Send == nil:
		c.answer(cannotSend())
		return
	case len(p.Listed) >= batches.ListingsMax:
		c.answer(invalid("a script can only list keys with %d prefixes", batches.ListingsMax))
		return
	}
	batches.List(s.options.Send, s.options.Shards(), prefix, func(names [][]byte, why *flotillav1.Response) {
		if why != nil {
			c.answer(why)
			return
		}
		if p.Listed == nil {
			p.Listed = make(map[string][][]byte)
		}
		p.Listed[string(prefix)] = names
		c.group.raiseMoment(s.latestMoment.Load())
		c.resume()
	})
}

// batchRunners tracks the goroutines of batches and slow reads. A manual server has no
// goroutines, and RunOnce runs its batches.
type batchRunners struct {
	mu sync.Mutex // mu guards the fields below.
	// ready holds the batches that wait for RunOnce.
	ready   []*batchRun
	closed  bool
	running sync.WaitGroup
}

// run calls do in a goroutine of its own. It returns false if the server is stopping.
func (q *batchRunners) run(do func()) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.closed {
		q.running.Go(do)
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
