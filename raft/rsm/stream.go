package rsm

import "sync"

// stream carries this node's requests to another node.
type stream struct {
	out *outbox[request]

	// mu guards the following fields.
	mu sync.Mutex
	// lastID is the ID of the latest request.
	lastID uint64
	// waiting maps request IDs to their response channels. It is nil once the stream has ended.
	waiting map[uint64]chan<- answer
}

// send queues a request, and returns its id, or 0 if the stream is full or has ended. The channel must have room for
// the answer.
func (s *stream) send(r request, answers chan<- answer) (id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastID++
	r.id = s.lastID
	if s.waiting == nil || !s.out.push(r) {
		return 0
	}
	s.waiting[r.id] = answers
	return r.id
}

// removeWaiter stops waiting for the answer to a request. It returns the channel for that answer, or nil if nobody
// waits for it.
func (s *stream) removeWaiter(id uint64) chan<- answer {
	s.mu.Lock()
	defer s.mu.Unlock()
	answers := s.waiting[id]
	delete(s.waiting, id)
	return answers
}

// receiveAll delivers answers until the stream breaks.
func (s *stream) receiveAll(conn messageStream) error {
	for {
		message, err := receive(conn)
		if err != nil {
			return err
		}
		err = eachAnswer(message, func(a answer) {
			if answers := s.removeWaiter(a.id); answers != nil {
				answers <- a
			}
		})
		if err != nil {
			return err
		}
	}
}

// end gives all waiting requests the same answer.
func (s *stream) end(a answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, answers := range s.waiting {
		answers <- a
	}
	s.waiting = nil
}
