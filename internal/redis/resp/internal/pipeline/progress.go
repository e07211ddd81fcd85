package pipeline

import "slices"

// class divides commands by who has to wait for them.
type class uint8

const (
	classRead class = iota
	// classWrite is a write that is not a wake-up. A wake-up can unblock or notify other clients, as LPUSH can.
	classWrite
	classWakeup
	classMessage
	classCount
)

// progress numbers the commands of a pipeline from 1, and knows which of them have ended. A whole transaction counts as one
// command, and so does a published message. All methods take constant time on average.
type progress struct {
	// commands[i] has the number dropped+i+1.
	commands []openCommand
	dropped  uint64
	// allEnded is the number up to which all commands have ended.
	allEnded uint64
	// classEnded is a number up to which all commands of a class have ended. It advances only on demand.
	classEnded [classCount]uint64
}

type openCommand struct {
	// ops counts the operations that have not ended.
	ops   int32
	class class
}

// openCommandsKept is the largest capacity of progress.commands that an idle pipeline keeps.
const openCommandsKept = 256

// last returns the number of the latest command.
func (p *progress) last() uint64 { return p.dropped + uint64(len(p.commands)) }

func (p *progress) at(number uint64) *openCommand { return &p.commands[number-p.dropped-1] }

// begin adds a command, and returns its number.
func (p *progress) begin(c class, ops int) uint64 {
	p.commands = append(p.commands, openCommand{int32(ops), c})
	return p.last()
}

// end records that some operations of a command have ended.
func (p *progress) end(number uint64, ops int32) {
	p.at(number).ops -= ops
	for p.allEnded < p.last() && p.at(p.allEnded+1).ops == 0 {
		p.allEnded++
	}
	if ended := int(p.allEnded - p.dropped); ended > len(p.commands)/2 {
		p.commands = slices.Delete(p.commands, 0, ended)
		p.dropped = p.allEnded
	}
	if len(p.commands) == 0 && cap(p.commands) > openCommandsKept {
		p.commands = nil
	}
}

// hasEnded reports whether all commands of a class up to the given number have ended.
func (p *progress) hasEnded(c class, upTo uint64) bool {
	ended := &p.classEnded[c]
	for *ended = max(*ended, p.allEnded); *ended < upTo; *ended++ {
		if next := p.at(*ended + 1); next.class == c && next.ops > 0 {
			return false
		}
	}
	return true
}
