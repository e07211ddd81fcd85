package wire

import (
	"fmt"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// An empty nested message takes two bytes on the wire, but up to several hundred in memory. So a limit on the encoded
// size does not protect a server. Before decoding a large message, the server estimates the memory of its parts: its
// nested messages and list elements.
const (
	// Messages smaller than guardedBytesMin are not checked. For client requests the threshold is clientBytesMin.
	guardedBytesMin = 256 << 10
	clientBytesMin  = 64 << 10
	// PartsBytesMax is the limit at a node's gRPC port. It has room for the largest transaction.
	PartsBytesMax = 512 << 20
	nestingMax    = 32
)

// guard protects the memory of a server from messages with very many parts. The zero value checks nothing.
type guard struct {
	partsBytesMax int
	// allow decides whether the parts may take that much memory. It is nil unless the message is from a client.
	allow func(partsBytes int) error
}

// shouldCheck reports whether the guard checks a message.
func (g guard) shouldCheck(data mem.BufferSlice) bool {
	if g.allow != nil {
		return data.Len() >= clientBytesMin
	}
	return g.partsBytesMax > 0 && data.Len() >= guardedBytesMin
}

// decode calls the function unmarshal with a copy of the data, unless the parts of the message would take too much
// memory.
func (g guard) decode(data mem.BufferSlice, target any, unmarshal func([]byte) error) error {
	b := data.Materialize()
	m, ok := target.(proto.Message)
	if !ok || !g.shouldCheck(data) {
		return unmarshal(b)
	}
	bytes, err := PartsBytes(b, m, g.partsBytesMax)
	if err == nil && g.allow != nil {
		err = g.allow(bytes)
	}
	if err != nil {
		return err
	}
	return unmarshal(b)
}

// PartsBytes estimates the memory that the parts of an encoded message would take in m. It returns an error if that is
// more than limit.
func PartsBytes(encoded []byte, m proto.Message, limit int) (int, error) {
	remainingBytes := limit
	subtractPartsBytes(encoded, m.ProtoReflect().Descriptor(), nestingMax, &remainingBytes)
	if remainingBytes < 0 {
		return 0, fmt.Errorf("the message has too many parts: they would take more than %d MiB", limit>>20)
	}
	return limit - remainingBytes, nil
}

// subtractPartsBytes subtracts the decoded size of a message's parts from *remainingBytes. Like the decoder, it stops
// at malformed input.
func subtractPartsBytes(b []byte, message protoreflect.MessageDescriptor, levelsLeft int, remainingBytes *int) {
	if levelsLeft == 0 {
		*remainingBytes = -1
	}
	fields := message.Fields()
	for len(b) > 0 && *remainingBytes >= 0 {
		number, kind, tagBytes := protowire.ConsumeTag(b)
		if tagBytes < 0 {
			return
		}
		size := protowire.ConsumeFieldValue(number, kind, b[tagBytes:])
		if size < 0 {
			return
		}
		switch f := fields.ByNumber(number); {
		case f == nil:
		case f.Message() != nil && kind == protowire.BytesType:
			part, _ := protowire.ConsumeBytes(b[tagBytes:])
			*remainingBytes -= structBytes(f.Message())
			subtractPartsBytes(part, f.Message(), levelsLeft-1, remainingBytes)
		case !f.IsList():
		case f.Kind() == protoreflect.BytesKind || f.Kind() == protoreflect.StringKind:
			*remainingBytes -= 24 // This is the size of a slice header.
		default:
			// Assume the worst case: each byte decodes to an 8-byte number.
			*remainingBytes -= 8 * size
		}
		b = b[tagBytes+size:]
	}
}

// structBytes is about the size of a decoded message without its parts.
func structBytes(message protoreflect.MessageDescriptor) int {
	n := message.Fields().Len()
	for i := range message.Oneofs().Len() {
		n -= message.Oneofs().Get(i).Fields().Len() - 1
	}
	return 56 + 12*n
}
