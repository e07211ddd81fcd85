package shardkv

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// publisher sends the Pub/Sub messages of a group's batches, in the order of their commits. A batch is a set of programs
// that are committed together, and a program is a client's Redis command, MULTI or script.
//
// Only the node that has run a program sends its messages, and it answers the program only after they are delivered.
// So the client's next messages cannot overtake them. A retry of the program needs more care, because it gets the
// recorded reply without running:
//
//   - At this node, the reply waits for the messages of the first attempt.
//   - Another leader replies at once. So a node that no longer leads asks the client whether it still waits. Without a
//     confirmation, it marks the messages as late, and a subscriber's node drops those that were overtaken.
type publisher struct {
	// mu guards the fields below.
	mu sync.Mutex
	// queue holds the batches whose messages are not sent yet. They keep their reserved memory meanwhile, and wait only
	// for checks of the leadership and of clients, which time out.
	queue []*unsentBatch
	// isSending is true while sendQueued runs, or waits for a check. Only that run uses the queued batches.
	isSending bool
	// retries has an entry for each program with a session whose messages are not delivered yet. It holds the functions
	// that answer the program's retries.
	retries map[programID][]func()
}

// programID is the same for all attempts of a program.
type programID struct {
	shard   shardmap.ShardID
	session machine.SessionID
	seq     uint64
}

func idOf(p *leader.Program) programID {
	return programID{shard: p.Request.Shard, session: p.Session.ID, seq: p.Session.Seq}
}

// unsentBatch is a batch that has taken effect, and whose messages are not sent yet.
type unsentBatch struct {
	*batchRun
	// isChecked is true once the node has asked its followers whether it has led the group since the commit began.
	isChecked bool
	// isDeposed is true if they have not confirmed that.
	isDeposed bool
	// programs holds those of its programs that have messages.
	programs []*unsentProgram
}

// unsentProgram is a program of an unsentBatch.
type unsentProgram struct {
	*leader.Program
	// awaitedAt is when the commit began, or else the last check of its client.
	awaitedAt time.Time
	// isLate is true if the client has not confirmed a check.
	isLate bool
}

// abandonedAgeMin is the age of a commit from which another leader may have answered its clients. It is less than the
// shortest election timeout. A group that replaces its leader faster has either lost its connections to the old leader,
// or is in a planned change, during which clients keep waiting. It also limits how long a check of a client may take,
// and how long its result holds.
const abandonedAgeMin = 400 * time.Millisecond

// isInDoubt reports whether the client of a program may have stopped waiting, and the program is not marked as late.
func (b *unsentBatch) isInDoubt(p *unsentProgram) bool {
	isOld := b.group.server.now().Sub(p.awaitedAt) >= abandonedAgeMin
	return !p.isLate && (isOld || callOf(p.Request).hasEnded())
}

// age returns the time since the batch's commit began.
func (b *unsentBatch) age() time.Duration { return b.group.server.now().Sub(b.commitBegan.Time) }

// publish sends the messages of a batch that has taken effect.
func (p *publisher) publish(run *batchRun) {
	p.mu.Lock()
	b := &unsentBatch{batchRun: run}
	p.queue = append(p.queue, b)
	if p.retries == nil {
		p.retries = make(map[programID][]func())
	}
	for _, program := range run.leaderBatch.DonePrograms {
		if !program.HasMessages {
			continue
		}
		b.programs = append(b.programs, &unsentProgram{Program: program, awaitedAt: run.commitBegan.Time})
		id := idOf(program)
		if _, isKnown := p.retries[id]; !isKnown && id.seq != 0 {
			p.retries[id] = nil
		}
	}
	wasSending := p.isSending
	p.isSending = true
	p.mu.Unlock()
	if !wasSending {
		p.sendQueued()
	}
}

// sendQueued sends the messages of the queued batches. If a batch needs a check, it starts one and returns.
func (p *publisher) sendQueued() {
	for b := p.first(); b != nil; b = p.first() {
		switch {
		case !slices.ContainsFunc(b.programs, b.isInDoubt):
		case !b.isChecked:
			p.checkLeadership(b.group)
			return
		case b.isDeposed:
			p.checkClients(b.group.server)
			return
		}
		p.mu.Lock()
		p.queue[0] = nil
		p.queue = p.queue[1:]
		p.mu.Unlock()
		p.send(b)
	}
}

// first returns the oldest queued batch. If there is none, it returns nil and ends the sending.
func (p *publisher) first() *unsentBatch {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.queue) == 0 {
		p.isSending = false
		return nil
	}
	return p.queue[0]
}

func (p *publisher) queued() []*unsentBatch {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.queue)
}

// checkLeadership finds out for all queued batches whether this node still leads, and then continues the sending. It
// asks the followers, because a node that was paused or cut off may not know of the next leader yet.
func (p *publisher) checkLeadership(g *group) {
	queued := p.queued()
	g.host().ReadIndex(g.id, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		term, _ := g.leadership()
		for _, b := range queued {
			b.isChecked = true
			b.isDeposed = err != nil || term != b.commitBegan.Term
		}
		p.sendQueued()
	})
}

// checkClients finds out for the queued batches of a former leader which clients still wait, and then continues the
// sending.
func (p *publisher) checkClients(s *Server) {
	// openChecks counts one more until all checks have begun.
	var openChecks atomic.Int64
	openChecks.Store(1)
	endCheck := func() {
		if openChecks.Add(-1) == 0 {
			p.sendQueued()
		}
	}
	for _, b := range p.queued() {
		for _, program := range b.programs {
			if !b.isDeposed || !b.isInDoubt(program) {
				continue
			}
			openChecks.Add(1)
			program.awaitedAt = s.now()
			s.waitChecks.start(callOf(program.Request), abandonedAgeMin, func(isWaiting bool) {
				program.isLate = !isWaiting
				endCheck()
			})
		}
	}
	endCheck()
}

// send passes the messages of a batch to Options.Publish.
func (p *publisher) send(b *unsentBatch) {
	g := b.group
	for _, unsent := range b.programs {
		program, id := programOf(unsent.Program), idOf(unsent.Program)
		if unsent.isLate {
			lateBy := max(b.age(), time.Nanosecond)
			for i := range program.PublishedMessages {
				program.PublishedMessages[i].LateBy = lateBy
			}
		}
		g.server.options.Publish(program.PublishedMessages, func(receivers []int) {
			program.SetPublishReplies(receivers)
			g.step(leader.PubSubDelivered{Request: program.Request})
			p.answerRetries(id)
		})
	}
	g.step(leader.PubSubSent{Batch: b.leaderBatch})
}

// afterMessages calls answer as soon as no other attempt of a program has undelivered messages at this node.
func (p *publisher) afterMessages(retry *leader.Program, answer func()) {
	id := idOf(retry)
	p.mu.Lock()
	waiting, isUndelivered := p.retries[id]
	if isUndelivered {
		p.retries[id] = append(waiting, answer)
	}
	p.mu.Unlock()
	if !isUndelivered {
		answer()
	}
}

func (p *publisher) answerRetries(id programID) {
	p.mu.Lock()
	waiting := p.retries[id]
	delete(p.retries, id)
	p.mu.Unlock()
	for _, answer := range waiting {
		answer()
	}
}

// AwaitMessages waits until the requests that are in progress now, and that may publish messages, have ended. Call it
// between the transfer of a node's leaderships and Close, because no other node sends the messages of its last commits.
// It returns the context's error if that ends first.
func (s *Server) AwaitMessages(ctx context.Context) error {
	for _, c := range s.wheel.find(func(c *call) bool { return c.program != nil && c.program.MayPublish }) {
		for !c.answered.Load() {
			if err := tick.Sleep(ctx, wheelTick); err != nil {
				return err
			}
		}
	}
	return nil
}
