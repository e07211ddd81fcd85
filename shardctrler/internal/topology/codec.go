package topology

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"reflect"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// errMalformed is the error for bytes that no release can have written. Bytes that only a newer release can read
// yield raft.ErrNewerVersion.
var errMalformed = errors.New("malformed")

// codec encodes or decodes commands and records. The flag reading selects the direction. Each type has a single method
// that lists its fields in the order of the format, so the two directions always agree. Encoding never modifies a
// field, because other goroutines may be reading the state.
//
// After the first error everything reads as zero, so callers check once, at the end. The codec never allocates more
// than the input can hold.
type codec struct {
	// b holds the output so far, or the remaining input.
	b       []byte
	reading bool
	// err is the first decoding error.
	err error
}

func (c *codec) fail(format string, args ...any) {
	c.failAs(errMalformed, format, args...)
}

// failNewer is like fail, for input that a newer release has written. Such input is not damaged.
func (c *codec) failNewer(format string, args ...any) {
	c.failAs(raft.ErrNewerVersion, format, args...)
}

// failTag records the error for an unknown tag. Tags begin at 1, so tag 0 is malformed. Any other tag must come from a
// newer release.
func (c *codec) failTag(what string, tag byte) {
	if tag == 0 {
		c.fail("%s without a tag", what)
	}
	c.failNewer("%s with tag %d", what, tag)
}

func (c *codec) failAs(sentinel error, format string, args ...any) {
	if c.err == nil {
		c.err = fmt.Errorf("%w: %w", sentinel, fmt.Errorf(format, args...))
	}
	c.b = nil
}

// end returns the decoding error. Leftover bytes are an error too.
func (c *codec) end() error {
	if c.err == nil && len(c.b) > 0 {
		c.fail("%d bytes too many", len(c.b))
	}
	return c.err
}

// fields writes or reads the fields that its arguments point to.
func (c *codec) fields(fields ...any) {
	for _, field := range fields {
		switch v := field.(type) {
		case *bool:
			c.bool(v)
		case *string:
			c.text(v)
		case *[]byte:
			c.bytes(v)
		case *int64:
			c.int(v)
		case *time.Duration:
			c.int((*int64)(v))
		case *uint64:
			c.uint(v)
		case *raft.NodeID:
			c.uint((*uint64)(v))
		case *raft.GroupID:
			c.uint((*uint64)(v))
		case *raft.ReplicaID:
			c.uint((*uint64)(v))
		case *raft.Index:
			c.uint((*uint64)(v))
		case *raft.Term:
			c.uint((*uint64)(v))
		case *shardmap.ShardID:
			c.uint((*uint64)(v))
		case *shardmap.Generation:
			c.uint((*uint64)(v))
		case *shardmap.ConfigNum:
			c.uint((*uint64)(v))
		case *OperationID:
			c.uint((*uint64)(v))
		case *EventID:
			c.uint((*uint64)(v))
		case *DecisionID:
			c.uint((*uint64)(v))
		case *[]uint64:
			codeNumbers(c, v)
		case *[]raft.NodeID:
			codeNumbers(c, v)
		case *[]raft.GroupID:
			codeNumbers(c, v)
		case *[]shardmap.ShardID:
			codeNumbers(c, v)
		case *[]shardmap.Member:
			codeList(c, v, c.member)
		case *shardmap.NodeState:
			c.state("node", (*byte)(v), byte(shardmap.NodeRemoved))
		case *shardmap.Hash:
			c.state("hash", (*byte)(v), byte(shardmap.Slots))
		case *MoveState:
			c.state("move", (*byte)(v), byte(MoveFailed))
		default:
			panic("topology: no format for " + reflect.TypeOf(field).String())
		}
	}
}

// codeList writes or reads a count and that many elements.
func codeList[T any](c *codec, s *[]T, element func(*T)) {
	for i := range c.count(len(*s)) {
		if c.reading {
			*s = append(*s, *new(T))
		}
		element(&(*s)[i])
	}
}

// codeNumbers is like codeList, specialised for numbers, of which there may be one for each shard.
func codeNumbers[T ~uint64](c *codec, s *[]T) {
	codeList(c, s, func(v *T) {
		number := uint64(*v)
		c.uint(&number)
		if c.reading {
			*v = T(number)
		}
	})
}

func (c *codec) byte(v *byte) {
	switch {
	case !c.reading:
		c.b = append(c.b, *v)
	case len(c.b) == 0:
		c.fail("cut off")
	default:
		*v, c.b = c.b[0], c.b[1:]
	}
}

func (c *codec) uint(v *uint64) { varint(c, v, binary.AppendUvarint, binary.Uvarint) }
func (c *codec) int(v *int64)   { varint(c, v, binary.AppendVarint, binary.Varint) }

func varint[T any](c *codec, v *T, write func([]byte, T) []byte, read func([]byte) (T, int)) {
	if !c.reading {
		c.b = write(c.b, *v)
		return
	}
	number, n := read(c.b)
	if n <= 0 {
		c.fail("bad number")
		return
	}
	*v, c.b = number, c.b[n:]
}

// text writes or reads a length and that many bytes.
func (c *codec) text(v *string) {
	n := c.length("a string of %d bytes in %d", len(*v))
	if !c.reading {
		c.b = append(c.b, *v...)
		return
	}
	*v, c.b = string(c.b[:n]), c.b[n:]
}

// bytes is like text, for a byte slice. A decoded slice does not alias the input, and is nil if it is empty.
func (c *codec) bytes(v *[]byte) {
	text := string(*v)
	c.text(&text)
	if c.reading && text != "" {
		*v = []byte(text)
	}
}

// count writes or reads the number of elements that follow.
func (c *codec) count(n int) int { return c.length("%d elements in %d bytes", n) }

// length writes or reads the number of items that follow. Each item takes at least one byte, so the number must not
// exceed the remaining input.
func (c *codec) length(errFormat string, n int) int {
	length := uint64(n)
	c.uint(&length)
	if c.reading && length > uint64(len(c.b)) {
		c.fail(errFormat, length, len(c.b))
		return 0
	}
	return int(length)
}

func (c *codec) bool(v *bool) {
	var b byte
	if *v {
		b = 1
	}
	c.byte(&b)
	if b > 1 {
		c.fail("%d is no boolean", b)
	}
	if c.reading {
		*v = b == 1
	}
}

// flags writes or reads up to eight booleans as one byte. The first boolean is the lowest bit.
func (c *codec) flags(values ...*bool) {
	var b byte
	for i, v := range values {
		if *v {
			b |= 1 << i
		}
	}
	c.byte(&b)
	if b>>len(values) != 0 {
		c.fail("flags %#x", b)
	}
	if c.reading {
		for i, v := range values {
			*v = b>>i&1 == 1
		}
	}
}

// state writes or reads an enum as one byte. A value above the given highest one is malformed.
func (c *codec) state(what string, v *byte, highest byte) {
	c.byte(v)
	if c.reading && *v > highest {
		c.fail("%s state %d", what, *v)
	}
}

// version writes or checks the first byte of a command or record.
func (c *codec) version(current byte) {
	v := current
	c.byte(&v)
	switch {
	case c.err != nil:
	case v > current:
		c.failNewer("version %d, this program knows %d", v, current)
	case v < current:
		c.fail("version %d, and no release has written one below %d", v, current)
	}
}

// level writes or reads a feature level, which must be at least the given lowest level.
func (c *codec) level(v *uint32, lowest uint32) {
	level := uint64(*v)
	c.uint(&level)
	if !c.reading {
		return
	}
	if level < uint64(lowest) || level > math.MaxUint32 {
		c.fail("feature level %d", level)
	}
	*v = uint32(level)
}

// reason is like text, but truncates the text to reasonMax when writing.
func (c *codec) reason(v *string) {
	if c.reading {
		c.text(v)
		return
	}
	truncated := Clip(*v)
	c.text(&truncated)
}
