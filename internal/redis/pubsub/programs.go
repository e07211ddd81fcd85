package pubsub

import (
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// publications has the messages of programs that were committed, until a goroutine publishes them. Their clients wait
// for that, so the limit of requests in progress limits them too.
type publications struct {
	mu      sync.Mutex
	waiting []publication
	running bool // the goroutine
}

type publication struct {
	messages []keyspace.Message
	done     func(receivers []int)
}

// PublishAll publishes the messages of a program that was committed, after those of earlier calls. It does not
// block. When all nodes that answer have the messages, it calls done with the number of receivers of each. The
// program's client must not get its reply earlier. Otherwise, what it publishes next could arrive first.
func (h *Hub) PublishAll(messages []keyspace.Message, done func(receivers []int)) {
	p := &h.programs
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = append(p.waiting, publication{messages, done})
	if !p.running {
		p.running = true
		go h.publishPrograms()
	}
}

// publishPrograms publishes all that waits, and ends.
func (h *Hub) publishPrograms() {
	for {
		p := &h.programs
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

func (h *Hub) publishProgram(p publication) {
	var left atomic.Int32
	left.Store(int32(len(p.messages)))
	receivers := make([]int, len(p.messages))
	for i, m := range p.messages {
		h.Publish(spaceOf(&m), m.Channel, m.Payload, func(n int) {
			receivers[i] = n
			if left.Add(-1) == 0 {
				p.done(receivers)
			}
		})
	}
}
