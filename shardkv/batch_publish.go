package shardkv

import (
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// publisher sends the Pub/Sub messages of a group's batches, in the order of their commits.
//
// Only the node that has run a program sends its messages, and it answers the program only after they are delivered.
// So the client's next messages cannot overtake them. A retry of the program needs more care, because it gets the
// recorded reply without running:
//
//   - At this node, the reply waits for the messages of the first attempt.
//   - Another leader replies at once. If that may have happened, this node marks the messages as late, and a
//     subscriber's node drops those that were overtaken.
type publisher struct {
	// mu guards the fields below.
	mu sync.Mutex
	// queue holds the batches whose messages are not sent yet. They keep their reserved memory meanwhile, and wait only
	// for checks of the leadership, which time out.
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
}

// abandonedAgeMin is the age of a commit from which another leader may have answered its clients. It is less than the
// shortest election timeout. A group that replaces its leader faster has either lost its connections to the old leader,
// or is in a planned change, during which clients keep waiting.
const abandonedAgeMin = 400 * time.Millisecond

// mayBeAbandoned reports whether a program of the batch has messages, and its client may have stopped waiting for this
// node.
func (b *unsentBatch) mayBeAbandoned(p *leader.Program) bool {
	c := callOf(p.Request)
	return p.HasMessages && (b.age() >= abandonedAgeMin || c.answered.Load() || c.origin.hasEnded())
}

// age returns the time since the batch's commit began.
func (b *unsentBatch) age() time.Duration { return b.group.server.now().Sub(b.commitBegan.Time) }

// publish sends the messages of a batch that has taken effect.
func (p *publisher) publish(run *batchRun) {
	p.mu.Lock()
	p.queue = append(p.queue, &unsentBatch{batchRun: run})
	if p.retries == nil {
		p.retries = make(map[programID][]func())
	}
	for _, program := range run.leaderBatch.DonePrograms {
		id := idOf(program)
		if _, isKnown := p.retries[id]; !isKnown && program.HasMessages && id.seq != 0 {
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
		if !b.isChecked && slices.ContainsFunc(b.leaderBatch.DonePrograms, b.mayBeAbandoned) {
			p.checkLeadership(b.group)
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

// checkLeadership finds out for all queued batches whether this node still leads, and then continues the sending. It
// asks the followers, because a node that was paused or cut off may not know of the next leader yet.
func (p *publisher) checkLeadership(g *group) {
	p.mu.Lock()
	queued := slices.Clone(p.queue)
	p.mu.Unlock()
	g.host().ReadIndex(g.id, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		term, _ := g.leadership()
		for _, b := range queued {
			b.isChecked = true
			b.isDeposed = err != nil || term != b.commitBegan.Term
		}
		p.sendQueued()
	})
}

// send passes the messages of a batch to Options.Publish.
func (p *publisher) send(b *unsentBatch) {
	g := b.group
	for _, done := range b.leaderBatch.DonePrograms {
		program, id := programOf(done), idOf(done)
		if !program.HasMessages {
			continue
		}
		if b.isDeposed && b.mayBeAbandoned(done) {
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
