package pubsub

import (
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// programQueue queues the messages of committed programs (commands, transactions and scripts) until a goroutine
// publishes them. Each program's client waits until they are published, so the node's limit on requests in flight also
// bounds this queue.
type programQueue struct {
	mu      sync.Mutex
	waiting []programMessages
	// running is true while the publishing goroutine exists.
	running bool
}

type programMessages struct {
	messages []keyspace.Message
	done     func(receivers []int)
	// queuedAt is the time of the call of PublishAll.
	queuedAt time.Time
}

// PublishAll publishes the messages of a committed program, after those of earlier calls. It does not block. When all
// responsive nodes have the messages, it calls the function done with the number of receivers of each message. The
// program's client must not get its reply before then, or its next message could overtake these.
func (h *Hub) PublishAll(messages []keyspace.Message, done func(receivers []int)) {
	p := &h.committedMessages
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = append(p.waiting, programMessages{messages, done, time.Now()})
	if !p.running {
		p.running = true
		go h.publishPrograms()
	}
}

// publishPrograms publishes queued messages until the queue is empty.
func (h *Hub) publishPrograms() {
	for {
		p := &h.committedMessages
		p.mu.Lock()
		batch := p.waiting
		p.waiting = nil
		p.running = len(batch) > 0
		p.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		for _, program := range batch {
			h.publishProgram(program)
		}
	}
}

func (h *Hub) publishProgram(p programMessages) {
	var remaining atomic.Int32
	remaining.Store(int32(len(p.messages)))
	receivers := make([]int, len(p.messages))
	for i, m := range p.messages {
		space := flotillav1.SubscriptionSpace(spaceOf(&m))
		publication := &flotillav1.Publication{
			Space: space, Channel: m.Channel, Payload: m.Payload,
			PublishedAt: h.clock.at(p.queuedAt.Add(-m.LateBy)), FromLeader: true, FromFormerLeader: m.LateBy > 0,
		}
		h.publish(publication, func(n int) {
			receivers[i] = n
			if remaining.Add(-1) == 0 {
				p.done(receivers)
			}
		})
	}
}
