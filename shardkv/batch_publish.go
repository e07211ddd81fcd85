package shardkv

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
)

// Only the node that has run a program publishes its Pub/Sub messages, and it answers the program only after they are
// delivered. So the client's next messages cannot overtake them, unless another leader answers a retry of the program.
// If that may have happened, the messages are marked as late. A subscriber's node then drops those that were overtaken.

// takeoverTimeMin is less than the time that a group needs to replace a leader whose connections stay open. A planned
// change of leader is faster, but its clients keep waiting for the old leader.
const takeoverTimeMin = 250 * time.Millisecond

// publish sends the messages of a batch that has taken effect.
func (b *batchRun) publish() {
	if !b.mayHaveBeenRetried() {
		b.sendMessages(0 /* lateBy */)
		return
	}
	// A node that was paused still believes that it leads, so it has to ask.
	g := b.group
	g.host().ReadIndex(g.id, multiraft.ReadOptions{Lease: true}, func(_ raft.Index, err error) {
		if now := g.now(); err != nil || now.Term != b.began.Term {
			b.sendMessages(max(now.Time.Sub(b.began.Time), time.Nanosecond))
			return
		}
		b.sendMessages(0 /* lateBy */)
	})
}

// mayHaveBeenRetried reports whether a client of the batch may have stopped waiting for this node.
func (b *batchRun) mayHaveBeenRetried() bool {
	isSlow := b.group.server.now().Sub(b.began.Time) >= takeoverTimeMin
	return isSlow || slices.ContainsFunc(b.leaderBatch.DonePrograms, func(p *leader.Program) bool {
		c := callOf(p.Request)
		return c.answered.Load() || c.origin.hasEnded()
	})
}

// sendMessages passes the batch's messages to Options.Publish, with the given keyspace.Message.LateBy.
func (b *batchRun) sendMessages(lateBy time.Duration) {
	g := b.group
	for _, done := range b.leaderBatch.DonePrograms {
		p := programOf(done)
		if !p.HasMessages {
			continue
		}
		for i := range p.PublishedMessages {
			p.PublishedMessages[i].LateBy = lateBy
		}
		g.server.options.Publish(p.PublishedMessages, func(receivers []int) {
			p.SetPublishReplies(receivers)
			g.step(leader.PubSubDelivered{Request: p.Request})
		})
	}
	g.step(leader.PubSubSent{Batch: b.leaderBatch})
}
