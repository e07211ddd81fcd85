package shardkv

import (
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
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
	// queue holds the batches whose messages are not sent yet.
	queue []*unsentBatch
	// isSending is true while a goroutine takes batches from the queue.
	isSending bool
	// retries has an entry for each program with a session whose messages are not delivered yet. It holds the functions
	// that answer the program's retries.
	retries map[programID][]func()
}

// programID is the same for all attempts of a program.
type programID struct {
	session machine.SessionID
	seq     uint64
}

func idOf(p *leader.Program) programID {
	session := programOf(p).Session
	return programID{session: session.ID, seq: session.Seq}
}

// unsentBatch is a batch that has taken effect, and whose messages are not sent yet.
type unsentBatch struct {
	*batchRun
	// abandoned lists the programs with messages whose clients may have stopped waiting for this node.
	abandoned []*leader.Program
	// isChecking is true while the node finds out whether it is still the leader. The publisher's lock guards it.
	isChecking bool
	// isDeposed is true if that check has failed. The publisher's lock guards it.
	isDeposed bool
}

// takeoverTimeMin is less than the shortest election timeout. A group that replaces its leader faster has either closed
// the old leader's connections, or is in a planned change, during which clients keep waiting.
const takeoverTimeMin = 400 * time.Millisecond

// publish sends the messages of a batch that has taken effect.
func (p *publisher) publish(run *batchRun) {
	g := run.group
	b := &unsentBatch{batchRun: run}
	isSlow := g.server.now().Sub(run.commitBegan.Time) >= takeoverTimeMin
	for _, program := range run.leaderBatch.DonePrograms {
		if c := callOf(program.Request); program.HasMessages && (isSlow || c.answered.Load() || c.origin.hasEnded()) {
			b.abandoned = append(b.abandoned, program)
		}
	}
	b.isChecking = len(b.abandoned) > 0
	p.enqueue(b)
	if len(b.abandoned) == 0 {
		p.sendQueued()
		return
	}
	// A node that was paused or cut off may still believe that it leads, so it asks its followers.
	g.host().ReadIndex(g.id, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		term, _ := g.leadership()
		p.mu.Lock()
		b.isChecking = false
		b.isDeposed = err != nil || term != run.commitBegan.Term
		p.mu.Unlock()
		p.sendQueued()
	})
}

func (p *publisher) enqueue(b *unsentBatch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue = append(p.queue, b)
	if p.retries == nil {
		p.retries = make(map[programID][]func())
	}
	for _, program := range b.leaderBatch.DonePrograms {
		if id := idOf(program); program.HasMessages && id.seq != 0 {
			p.retries[id] = nil
		}
	}
}

// sendQueued sends the messages of the queued batches, up to the first batch whose check has not ended.
func (p *publisher) sendQueued() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isSending {
		return
	}
	p.isSending = true
	for len(p.queue) > 0 && !p.queue[0].isChecking {
		b := p.queue[0]
		p.queue[0] = nil
		p.queue = p.queue[1:]
		p.mu.Unlock()
		p.send(b)
		p.mu.Lock()
	}
	p.isSending = false
}

// send passes the messages of a batch to Options.Publish.
func (p *publisher) send(b *unsentBatch) {
	g := b.group
	for _, done := range b.leaderBatch.DonePrograms {
		program, id := programOf(done), idOf(done)
		if !program.HasMessages {
			continue
		}
		if b.isDeposed && slices.Contains(b.abandoned, done) {
			lateBy := max(g.server.now().Sub(b.commitBegan.Time), time.Nanosecond)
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
