package pipeline

// A message is a PUBLISH outside a transaction. It needs no request, so the caller keeps and sends it. The pipeline only
// knows its position: it waits for all earlier commands, and later wake-ups may wait for it.

// Message identifies a message.
type Message uint64

// AddMessage adds a message, which counts as one operation until EndMessage.
func (p *Pipeline) AddMessage() Message { return Message(p.begin(classMessage, 1)) }

// IsDue reports whether all commands and messages before m have ended, so that the caller may send it.
func (p *Pipeline) IsDue(m Message) bool { return p.progress.allEnded+1 == uint64(m) }

// EndMessage records that a message was sent.
func (p *Pipeline) EndMessage(m Message, out *Output) {
	p.ops--
	p.progress.end(uint64(m), 1)
	p.finishStep(len(out.ToSubmit), out)
}
