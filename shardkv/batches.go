package shardkv

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// Programs run at the leader in batches. A batch is one log command.
//
// Programs that name the same keys run in one batch, one after another, in the order of arrival. Later ones
// wait until the batch is committed, and then run together. So a key that all programs use costs one log
// write for all that wait, and programs on other keys do not wait for it. Quick programs on different keys that
// arrive together run in one batch too; see batch_shared.go.
//
// A batch holds its keys in a lock table that has no other holders. A script may use keys that its request
// does not name. If another batch holds one of them, the script waits for that batch and runs again. No
// program waits while its own batch runs, so there is no deadlock.

// Limits of a batch.
const (
	programsAtOnce     = limits.EntryProgramsMax
	programBytesAtOnce = 1 << 20 // of commands; a single program may have more
)

// triesMax is how often a program may fail because others have written its keys. After that their writes wait
// for it.
const triesMax = 2

// batch is a set of programs that take effect together. Its holder has the keys that they use.
type batch struct {
	locks.Holder
	batches.Batch
	group  *group
	shared bool // see batch_shared.go
	// despiteRoom says that it was refused for lack of disk space, but must take effect; see batches.AllTidy.
	despiteRoom bool
}

type program = batches.Program

// callOf is the call of a program.
func callOf(p *program) *call { return p.Owner.(*call) }

// runProgram runs a program when the keys that it names are free.
func (s *Server) runProgram(host Host, g *group, p *program) {
	if s.mayRun(host, g, p) {
		s.wait(programWaiter(g, p))
	}
}

// mayRun reports whether this replica can run a program. If not, it sees to it that the program is answered.
func (s *Server) mayRun(host Host, g *group, p *program) bool {
	c := callOf(p)
	if !c.phase.CompareAndSwap(0, callWaits) {
		c.phase.CompareAndSwap(callRuns, callWaits) // it has had no effect so far
	}
	switch {
	case !s.leads(host, g.id):
		s.answer(c, s.failure(host, g.id, multiraft.ErrNotLeader))
		return false
	case g.machine.level.Load() < protocol.Level2:
		s.answer(c, busy("this command needs feature level %d: upgrade all nodes, and then run flotilla upgrade finish", protocol.Level2))
		return false
	case !g.machine.owned.serves(p.Shard):
		s.sendAway(host, g, p)
		return false
	}
	if !p.Crosses && slices.ContainsFunc(p.Keys, func(key []byte) bool {
		owner := s.owner(s.shardOf(key))
		return owner != 0 && owner != g.id
	}) {
		p.Crosses = true
		return s.canBeHome(host, g, p)
	}
	return true
}

// programWaiter is a program as a request that locks the keys that it names, for a batch of its own or for one
// that can take it. A program that runs again keeps its position.
func programWaiter(g *group, p *program) *waiter {
	c := callOf(p)
	w := c.batchWaiter
	if w == nil {
		w = &waiter{group: g, call: c, program: p}
		w.Mode, w.Bytes, w.Owner = locks.Lock, p.WaitingBytes(), w
		c.batchWaiter = w
	}
	b := &batch{group: g}
	b.Owner, b.Seats, b.SeatBytes = b, programsAtOnce-1, programBytesAtOnce-p.Bytes
	if p.Alone {
		b.Seats = 0
	}
	w.Locks, w.Alone, w.Keys = &b.Holder, p.Alone, make([]locks.Key, len(p.Keys))
	for i, key := range p.Keys {
		w.Keys[i].Name = string(key)
	}
	w.Keys = locks.Once(w.Keys)
	b.Keys = slices.Clone(w.Keys)
	return w
}

// joinBatch adds an admitted program to its batch. It returns true for the first one, which starts the batch.
func (w *waiter) joinBatch() (first bool) {
	b := w.Locks.Owner.(*batch)
	b.Programs = append(b.Programs, w.program)
	return len(b.Programs) == 1
}

// endBatch releases the keys of a batch. The programs in again wait for their keys once more.
func (s *Server) endBatch(b *batch, again []*program) {
	b.Memory.Release()
	t := &b.group.txns
	t.mu.Lock()
	closed := t.closed
	for _, p := range again {
		callOf(p).phase.CompareAndSwap(callRuns, callWaits)
		w := programWaiter(b.group, p)
		if w.leave == nil { // it has shared a batch, and never waited
			s.attach(w)
		}
		if closed != nil || w.isOver() {
			continue
		}
		if p.Tries >= triesMax {
			t.fence(p, s.options.Shards())
		}
		if o, _ := t.batches.Enter(&w.Waiter, true); o == locks.Admitted {
			t.resume([]*locks.Waiter{&w.Waiter})
		}
	}
	t.resume(t.batches.Release(&b.Holder))
	t.updateBusy()
	t.mu.Unlock()
	if closed != nil {
		for _, p := range again {
			s.answer(callOf(p), closed())
		}
	}
	s.continueRequests(b.group)
}

// fence makes writes of a program's keys wait until the program is answered.
func (t *transactions) fence(p *program, shards int) {
	c := callOf(p)
	if c.fence == nil {
		c.fence = &locks.Holder{Owner: p, Fence: true}
		t.Hold(c.fence)
	}
	for _, key := range p.Keys {
		if !keyname.IsPage(key) {
			t.Widen(c.fence, locks.Key{Shard: shardmap.Shard(key, shards), Name: string(key)})
		}
	}
}

// lock gives a batch another key. It returns false if another batch has it. A batch that has locked a
// collection's key may also use its pages.
func (b *batch) lock(key []byte) bool {
	if keyname.IsPage(key) {
		return true
	}
	t := &b.group.txns
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.batches.Extend(&b.Holder, locks.Key{Name: string(key)})
}

// runBatch runs the programs of a batch in memory, and commits what they have changed.
func (s *Server) runBatch(b *batch) {
	host := *s.host.Load()
	b.seal()
	if b.Memory.Of = s.memory; b.IsLarge() {
		b.Memory.WaitForTurn(s.ctx)
	}
	if b.Crosses() && b.Fetched == nil && s.fetch(b) {
		return
	}
	keys := &batchKeys{server: s, batch: b, time: s.programTime(host, b.group), own: b.group.replica.NewReader()}
	b.LeadsSince = b.group.leadsSince(host, keys.time)
	r := b.Run(s.interpreter, keys, keys.time, start)
	keys.own.Close()
	var again []*program
	for i := range r.Unfinished {
		if s.canRunAgain(host, b.group, &r.Unfinished[i]) {
			again = append(again, r.Unfinished[i].Program)
		}
	}
	if programs := slices.Concat(r.Done, again); b.CanGoOn(&r, programs, keys, b.lock) {
		b.Programs = programs
		s.restartBatch(b)
		return
	}
	s.commitBatch(host, b, r.Entry, r.Done, again)
}

// start notes that a program begins. It returns false if its time is up.
func start(p *program) bool {
	c := callOf(p)
	c.begun.Store(true)
	return c.phase.CompareAndSwap(callWaits, callRuns)
}

// restartBatch runs a batch once more, after fetching the keys that it lacks.
func (s *Server) restartBatch(b *batch) {
	for _, p := range b.Programs {
		callOf(p).phase.CompareAndSwap(callRuns, callWaits)
	}
	if !s.fetch(b) {
		s.startBatch(b)
	}
}

// canRunAgain does what a program needs before it can run again. It returns false if that takes time, or if the
// program is answered.
func (s *Server) canRunAgain(host Host, g *group, u *batches.Unfinished) bool {
	switch u.Why {
	case batches.UsesOtherGroups:
		return s.canBeHome(host, g, u.Program)
	case batches.ShardAway:
		s.sendAway(host, g, u.Program)
	case batches.NeedsListing:
		s.listFor(host, g, u.Program, u.Prefix)
	case batches.NeedsReceivers:
		s.countReceivers(host, g, u.Program, u.Messages)
	case batches.ReadFailed:
		s.answer(callOf(u.Program), s.readFailed(g.id, u.Shard, u.Err))
	default:
		return true
	}
	return false
}

// commitBatch commits the changes of programs, and then answers the programs. Those in again run once more
// afterwards.
func (s *Server) commitBatch(host Host, b *batch, entry *machine.ProgramBatch, done, again []*program) {
	switch {
	case len(done) == 0:
		s.endBatch(b, again)
	case b.Fetched != nil:
		s.commitAcross(host, b, entry, done, again)
	case len(entry.Parts) == 0 && len(entry.Programs) == 0: // nothing was read or written, so nothing can have gone wrong
		s.committed(host, b, done)
		s.endBatch(b, again)
	default:
		s.commitHere(host, b, entry, done, again)
	}
}

// commitHere commits a batch that concerns only this group.
func (s *Server) commitHere(host Host, b *batch, entry *machine.ProgramBatch, done, again []*program) {
	propose := host.Propose
	if b.despiteRoom {
		propose = host.ProposeUrgent
	}
	propose(b.group.id, machine.EncodeCommand(entry), func(res multiraft.Result) {
		if res.Err != nil {
			s.answerFailed(b, done, again, s.failure(host, b.group.id, res.Err))
			return
		}
		for _, p := range done {
			callOf(p).wasLogged(res)
		}
		a := res.Value.(*machine.Answer)
		refused := a.Refused != machine.CodeOK || a.Replayed
		switch {
		case b.shared && len(done) > 1 && (a.Locked || !refused && !a.Compared):
			s.unshare(b, append(done, again...))
			return
		case a.Locked:
			s.waitForLocks(b, entry, done)
		case a.NoSpace && !b.despiteRoom && batches.AllTidy(done):
			b.despiteRoom = true
			s.commitHere(host, b, entry, done, again)
			return
		case a.Split || refused && len(done) > 1: // what is said of one does not hold for the others
			for _, p := range done {
				p.Alone = true
			}
			again = append(done, again...)
		case a.Refused == machine.CodeMoved && a.Shard != done[0].Shard: // a key has gone to another group
			again = append(done, again...)
		case refused:
			s.answer(callOf(done[0]), requests.EncodeAnswer(a, callOf(done[0]).id))
		case !a.Compared:
			batches.Failed(entry, done)
			again = append(done, again...)
		default:
			s.committed(host, b, done)
		}
		s.endBatch(b, again)
	})
}

// committed answers programs that have taken effect, or were refused.
func (s *Server) committed(host Host, b *batch, done []*program) {
	for _, p := range done {
		moment := s.latestMoment.Load()
		answer := func() {
			w := requests.EncodeAnswer(p.Answer, callOf(p).id)
			w.Moment = moment
			if !p.Refused() {
				w.Group = uint64(b.group.goesTo(p.Shard))
			}
			s.answer(callOf(p), w)
		}
		switch {
		case p.Refused(): // an earlier attempt may have taken effect
			s.answerRecorded(host, b.group, p, func(answered bool) {
				if !answered {
					answer()
				}
			})
		case len(p.Published) > 0 && s.options.Publish != nil: // what the client publishes next must not overtake this
			s.options.Publish(p.Published, func(receivers []int) {
				p.CountReceivers(receivers)
				answer()
			})
		default:
			answer()
		}
	}
}

// answerFailed answers programs whose commit has failed or has an unknown outcome, and ends their batch.
func (s *Server) answerFailed(b *batch, programs, again []*program, why *flotillav1.Response) {
	for _, p := range programs {
		s.answer(callOf(p), proto.CloneOf(why))
	}
	s.endBatch(b, again)
}

// waitForLocks runs programs again when the transactions that hold keys of the batch have ended.
func (s *Server) waitForLocks(b *batch, entry *machine.ProgramBatch, locked []*program) {
	host, keys := *s.host.Load(), keysOfParts(entry.Parts)
	for _, p := range locked {
		callOf(p).begun.Store(false)
		if p.Spread {
			s.refuseSpread(host, b.group, callOf(p), p.Shard, p.Session, nil)
			continue
		}
		w := &waiter{group: b.group, call: callOf(p), run: func() { s.runProgram(host, b.group, p) }}
		w.Mode, w.Bytes, w.Keys = locks.Read, p.WaitingBytes(), keys
		s.wait(w)
	}
}

// sendAway answers a program whose shard the group does not serve. Another replica may have applied more, so
// the group confirms its index first.
func (s *Server) sendAway(host Host, g *group, p *program) {
	host.ReadIndex(g.id, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		owner, _, _, known := g.machine.owned.now(p.Shard)
		switch {
		case err != nil:
			s.answer(callOf(p), s.failure(host, g.id, err))
		case known && owner.state.Serves():
			s.runProgram(host, g, p)
		default:
			s.answer(callOf(p), requests.EncodeAnswer(machine.NotServed(g.id, p.Shard, machine.ShardRecord{Peer: owner.peer}), callOf(p).id))
		}
	})
}

// batchRunners run batches. Each batch has a goroutine of its own, because a script may take long. Manual
// servers have no goroutines, and RunOnce runs the batches.
type batchRunners struct {
	mu      sync.Mutex // guards what follows
	ready   []*batch   // of a manual server
	closed  bool
	running sync.WaitGroup
}

func (s *Server) startBatch(b *batch) {
	if s.options.Manual {
		s.runners.push(b)
		return
	}
	if !s.runners.run(func() { s.runBatch(b) }) {
		b.seal()
		for _, p := range b.Programs {
			s.answer(callOf(p), stopping())
		}
	}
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

func (q *batchRunners) push(b *batch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ready = append(q.ready, b)
}

func (q *batchRunners) pop() *batch {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ready) == 0 {
		return nil
	}
	b := q.ready[0]
	q.ready = q.ready[1:]
	return b
}

// close waits for the batches that run.
func (q *batchRunners) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.running.Wait()
}

// countReceivers counts who would get the messages of a program that looks at these numbers, and then runs it again.
func (s *Server) countReceivers(host Host, g *group, p *program, messages []keyspace.Message) {
	callOf(p).phase.CompareAndSwap(callRuns, callWaits) // it has had no effect so far
	again := func(receivers []int) {
		p.Count(messages, receivers)
		s.runProgram(host, g, p)
	}
	if s.options.Receivers == nil {
		again(make([]int, len(messages)))
		return
	}
	s.options.Receivers(messages, again)
}

// listFor lists the keys with a prefix for a program, and then runs it again.
func (s *Server) listFor(host Host, g *group, p *program, prefix []byte) {
	callOf(p).phase.CompareAndSwap(callRuns, callWaits) // it has had no effect so far
	switch {
	case s.options.Send == nil:
		s.answer(callOf(p), busy("this node cannot reach the groups of other shards"))
		return
	case len(p.Listed) >= batches.ListingsMax:
		s.answer(callOf(p), invalid("a script can only list keys with %d prefixes", batches.ListingsMax))
		return
	}
	batches.List(s.options.Send, s.options.Shards(), prefix, func(names [][]byte, why *flotillav1.Response) {
		if why != nil {
			s.answer(callOf(p), why)
			return
		}
		if p.Listed == nil {
			p.Listed = make(map[string][][]byte)
		}
		p.Listed[string(prefix)] = names
		g.raiseMoment(host, s.latestMoment.Load())
		s.runProgram(host, g, p)
	})
}
