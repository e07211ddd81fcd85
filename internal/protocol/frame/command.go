package frame

import (
	"encoding/binary"
	"iter"
	"slices"
)

// A frame packs small commands of many callers for one group into one request. A command that is refused has no effect, and
// its caller resends it separately. These limits keep one command from delaying the others.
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

	// KindCount is the number of possible kinds.
	KindCount = 4
)

// The flags of a command besides its Kind. followsFlag stands for Head.HasSameCaller, and Skip sets skippedFlag.
const (
	followsFlag = 4
	skippedFlag = 8
)

const commandHeaderBytes = 1 + 4 + 2

// Head is the header of a command.
type Head struct {
	Kind  Kind
	Shard uint32
	// HasSameCaller is true if the previous command is from the same caller. If an earlier command of that caller for the
	// same shard is refused, this one is refused too, which keeps them in order.
	HasSameCaller bool
}

// Command is a decoded command. It aliases the memory of its frame.
type Command struct {
	Head
	Body  []byte
	flags *byte
}

// Skip changes the frame, so that the command is refused.
func (c Command) Skip() { *c.flags |= skippedFlag }

// IsSkipped reports whether the command has to be refused.
func (c Command) IsSkipped() bool { return *c.flags&skippedFlag != 0 }

// Begin appends the header of a command. The caller appends the body, and then calls End with the original len(buf).
func Begin(buf []byte, h Head) []byte {
	flags := byte(h.Kind)
	if h.HasSameCaller {
		flags |= followsFlag
	}
	return append(binary.LittleEndian.AppendUint32(append(buf, flags), h.Shard), 0, 0)
}

// End completes the command that begins at the offset start.
func End(frame []byte, start int) []byte {
	binary.LittleEndian.PutUint16(frame[start+5:], uint16(len(frame)-start-commandHeaderBytes))
	return frame
}

// Join appends the commands of another caller to the frame in buf, and marks where they begin.
func Join(buf, commands []byte) []byte {
	start := len(buf)
	buf = append(buf, commands...)
	if len(commands) > 0 {
		buf[start] &^= followsFlag
	}
	return buf
}

// Commands returns the commands of a frame, up to the first one that is truncated.
func Commands(frame []byte) iter.Seq2[int, Command] {
	return func(yield func(int, Command) bool) {
		for i, b := 0, frame; len(b) >= commandHeaderBytes; i++ {
			end := commandHeaderBytes + int(binary.LittleEndian.Uint16(b[5:]))
			if end > len(b) {
				return
			}
			head := Head{Kind: Kind(b[0] % KindCount), Shard: binary.LittleEndian.Uint32(b[1:]), HasSameCaller: b[0]&followsFlag != 0}
			if !yield(i, Command{Head: head, Body: b[commandHeaderBytes:end:end], flags: &b[0]}) {
				return
			}
			b = b[end:]
		}
	}
}

// Check returns the kind of a frame and the number of its commands. The number is 0 if the frame is malformed or too
// large, or names a shard that does not exist. Check does not look into the bodies.
func Check(frame []byte, shards int) (kind Kind, commands int) {
	size := 0
	for i, c := range Commands(frame) {
		isOfOtherKind := i > 0 && c.Kind != kind
		if isOfOtherKind || uint64(c.Shard) >= uint64(shards) {
			return 0, 0
		}
		kind = c.Kind
		commands = i + 1
		size += commandHeaderBytes + len(c.Body)
	}
	if size != len(frame) || size > BytesMax || commands > CommandsMax {
		return 0, 0
	}
	return kind, commands
}

// RefusalTracker finds the commands that must be refused because an earlier command of their caller for the same shard was
// refused. The zero value is for the beginning of a frame.
type RefusalTracker struct{ refusedShards []uint32 }

// Allows reports whether the next command may run. It must be called for each command of the frame, in order.
func (o *RefusalTracker) Allows(h Head) bool {
	if !h.HasSameCaller {
		o.refusedShards = o.refusedShards[:0]
	}
	return !slices.Contains(o.refusedShards, h.Shard)
}

// Refuse records that a command is refused, and appends the refusal to answers.
func (o *RefusalTracker) Refuse(h Head, answers []byte) []byte {
	if !slices.Contains(o.refusedShards, h.Shard) {
		o.refusedShards = append(o.refusedShards, h.Shard)
	}
	return BeginAnswer(answers)
}
