package frame

import (
	"encoding/binary"
	"iter"
	"slices"
)

// Limits of a frame. They keep one command from delaying the others.
const (
	CommandsMax = 1 << 10
	BytesMax    = 1 << 20
	// OpsMax limits the operations of a command.
	OpsMax = 16
	// CommandBytesMax limits a command's keys and values, and also the values that a write returns.
	CommandBytesMax = 16 << 10
)

// Kind says how the commands of a frame are carried out. 0 means operations that only read.
type Kind byte

// The bits of a kind.
const (
	Writes Kind = 1 << iota
	Programs

	// Kinds is the number of possible kinds.
	Kinds = 4
)

// Further flags of a command.
const (
	follows = 4
	skipped = 8
)

const commandHead = 1 + 4 + 2

// Head is the header of a command.
type Head struct {
	Kind  Kind
	Shard uint32
	// Follows is true if the previous command is from the same caller. If an earlier command of that caller for the
	// same shard is refused, this one is refused too, which keeps them in order.
	Follows bool
}

// Command is a decoded command. It aliases the memory of its frame.
type Command struct {
	Head
	Body  []byte
	flags *byte
}

// Skip changes the frame, so that the command is refused.
func (c Command) Skip() { *c.flags |= skipped }

// IsSkipped reports whether the command has to be refused.
func (c Command) IsSkipped() bool { return *c.flags&skipped != 0 }

// Begin appends the header of a command. The caller appends the body, and then calls End with the original len(to).
func Begin(to []byte, h Head) []byte {
	flags := byte(h.Kind)
	if h.Follows {
		flags |= follows
	}
	return append(binary.LittleEndian.AppendUint32(append(to, flags), h.Shard), 0, 0)
}

// End completes the command that begins at from.
func End(frame []byte, from int) []byte {
	binary.LittleEndian.PutUint16(frame[from+5:], uint16(len(frame)-from-commandHead))
	return frame
}

// Join appends the commands of another caller.
func Join(to, commands []byte) []byte {
	from := len(to)
	to = append(to, commands...)
	if len(commands) > 0 {
		to[from] &^= follows
	}
	return to
}

// All returns the commands of a frame, up to the first one that is truncated.
func All(frame []byte) iter.Seq2[int, Command] {
	return func(yield func(int, Command) bool) {
		for i, b := 0, frame; len(b) >= commandHead; i++ {
			end := commandHead + int(binary.LittleEndian.Uint16(b[5:]))
			if end > len(b) {
				return
			}
			head := Head{Kind: Kind(b[0] % Kinds), Shard: binary.LittleEndian.Uint32(b[1:]), Follows: b[0]&follows != 0}
			if !yield(i, Command{Head: head, Body: b[commandHead:end:end], flags: &b[0]}) {
				return
			}
			b = b[end:]
		}
	}
}

// Check returns the kind of a frame and the number of its commands. That is 0 if the frame is malformed or too large,
// or names a shard that does not exist. It does not look into the bodies.
func Check(frame []byte, shards int) (kind Kind, commands int) {
	size := 0
	for i, c := range All(frame) {
		if i > 0 && c.Kind != kind || uint64(c.Shard) >= uint64(shards) {
			return 0, 0
		}
		kind = c.Kind
		commands = i + 1
		size += commandHead + len(c.Body)
	}
	if size != len(frame) || size > BytesMax || commands > CommandsMax {
		return 0, 0
	}
	return kind, commands
}

// Order finds the commands that follow a refused one. The zero value is for the beginning of a frame.
type Order struct{ refused []uint32 }

// Allows reports whether the next command may run. It must be called for each one.
func (o *Order) Allows(h Head) bool {
	if !h.Follows {
		o.refused = o.refused[:0]
	}
	return !slices.Contains(o.refused, h.Shard)
}

// Refuse records that a command is refused, and appends the refusal to answers.
func (o *Order) Refuse(h Head, answers []byte) []byte {
	if !slices.Contains(o.refused, h.Shard) {
		o.refused = append(o.refused, h.Shard)
	}
	return BeginAnswer(answers)
}
