package pipeline

// A message is a PUBLISH outside a transaction. It needs no request, so the caller keeps and sends it. The pipeline only
// knows its position: it waits for all earlier commands, and some later ones wait for it.

// deepOps is the number of operations in progress from which only commands that publish wait for earlier messages. Otherwise a
// long pipeline would take a round trip for each message.
const deepOps = 64

// Message identifies a message until EndMessage.
type Message struct{ command *command }

// AddMessage adds a message, which counts as one operation until EndMessage.
func (p *Pipeline) AddMessage(arrival Arrival) Message {
	c := p.newCommand()
	c.kind, c.ops = kindMessage, 1
	p.add(c, arrival)
	p.messageCount++
	return Message{c}
}

// IsDue reports whether all commands and messages before m have ended, so that the caller may send it.
func (p *Pipeline) IsDue(m Message) bool { return p.commands[0] == m.command }

// IsSkipped reports whether a message that is due must fail instead, because an earlier write has.
func (m Message) IsSkipped() bool { return m.command.isSkipped }

// EndMessage records that a message was sent or skipped.
func (p *Pipeline) EndMessage(m Message, out *Output) {
	m.command.state = commandEnded
	p.messageCount--
	p.removeEnded(1)
	p.Flush(out)
}

// waitsForMessages reports whether a command could cause a message that overtakes earlier ones. It may publish itself, or wake
// a client that does.
func (p *Pipeline) waitsForMessages(c *command) bool {
	return c.MayPublish || (c.IsOrdered && c.kind == kindWriteRun && p.ops < deepOps)
}
