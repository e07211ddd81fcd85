package keyspace

// Message is a message that a program has published.
type Message struct {
	Channel, Payload []byte
	Shard            bool // by SPUBLISH, for SSUBSCRIBE
}

const messageBytes = 64 // of a message, without its channel and payload

// Publish has a message published when the program's changes are committed. It keeps both slices.
func (s *Space) Publish(m Message) {
	s.published = append(s.published, m)
	s.work += messageBytes + len(m.Channel) + len(m.Payload)
}

// Published is how many messages the program has published so far.
func (s *Space) Published() int { return len(s.published) }

// Audience is a Source that can tell how many subscribers would get a message.
type Audience interface {
	// Receivers returns their number at some time since the program was sent. If the source does not have it yet,
	// known is false.
	Receivers(m *Message) (n int, known bool)
}

// Receivers is how many subscribers would get a message now, for programs that look at the reply of PUBLISH. No
// subscriber gets it before the changes are committed.
func (s *Space) Receivers(m *Message) int {
	a, can := s.source.(Audience)
	if !can {
		return 0
	}
	n, known := a.Receivers(m)
	if !known {
		s.uncounted = append(s.uncounted, *m)
	}
	return n
}

// Uncounted returns the messages of which the program needs the number of receivers, and the source does not have it
// yet. If there are any, no results since the last Take count.
func (s *Space) Uncounted() []Message { return s.uncounted }
