package keyspace

import "time"

// Message is a message that a program has published.
type Message struct {
	Channel, Payload []byte
	// Shard is true if the message was sent with SPUBLISH.
	Shard bool
	// LateBy is 0 unless another leader may have answered the program's client before the message is sent. It is then
	// the time since the program's commit began.
	LateBy time.Duration
}

// messageBytes estimates the memory of a message, excluding its channel and payload.
const messageBytes = 64

// Publish queues a message, which is published when the program's changes are committed. It retains the slices in m.
func (s *Space) Publish(m Message) {
	s.publishedMessages = append(s.publishedMessages, m)
	s.workBytes += messageBytes + len(m.Channel) + len(m.Payload)
}

// Published is how many messages the program has published so far.
func (s *Space) Published() int { return len(s.publishedMessages) }

// Audience is a Source that can tell how many subscribers would get a message.
type Audience interface {
	// Receivers returns the number of subscribers of m, as of some time after the program was sent. known is false if
	// the source has not counted them yet.
	Receivers(m *Message) (n int, known bool)
}

// Receivers returns how many subscribers would get m now, for programs that use the reply of PUBLISH. The message
// itself is delivered only after the changes are committed.
func (s *Space) Receivers(m *Message) int {
	audience, ok := s.source.(Audience)
	if !ok {
		return 0
	}
	n, known := audience.Receivers(m)
	if !known {
		s.uncountedMessages = append(s.uncountedMessages, *m)
	}
	return n
}

// Uncounted returns the messages whose number of receivers the program needs, but the source does not know yet. If
// there are any, all results since the last Take are invalid.
func (s *Space) Uncounted() []Message { return s.uncountedMessages }
