package compression

import (
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc/mem"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// A compressed gRPC message is the marker, the original length, and a length-prefixed zstd frame for each blockBytes of the
// original. A block that does not shrink is stored as it is. No protobuf message begins with the marker.
const (
	marker          = 0
	lengthBytes     = 4
	headerBytes     = 1 + lengthBytes
	blockBytes      = 128 << 10
	messageBytesMax = limits.MessageBytesMax
)

const (
	// messageBytesMin is the smallest message that is compressed. Smaller ones save little, and their latency matters.
	messageBytesMin = 2 << 10
	// A message is compressed only if that saves 1/savingDivisor of it.
	savingDivisor = 16
	// codersMax limits the blocks that are compressed at a time, and those that are expanded. Further callers wait.
	codersMax = 8
)

// Compressor holds the encoders and decoders that all connections of a node share. They take their memory when they are
// first used. It is safe for concurrent use, and needs no closing.
type Compressor struct {
	encoder *zstd.Encoder
	decoder *zstd.Decoder
}

// New returns a Compressor.
func New() (*Compressor, error) {
	coders := min(runtime.GOMAXPROCS(0), codersMax)
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(coders),
		zstd.WithWindowSize(blockBytes), zstd.WithLowerEncoderMem(true))
	if err != nil {
		return nil, err
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(coders), zstd.WithDecoderMaxMemory(blockBytes))
	return &Compressor{encoder, decoder}, err
}

// Compress returns a shorter form of a message, or false if there is none that is worth sending. The caller must free both.
func (c *Compressor) Compress(message mem.BufferSlice) (mem.BufferSlice, bool) {
	length := message.Len()
	if length < messageBytesMin || length > messageBytesMax {
		return nil, false
	}
	pool := wire.Buffers()
	original := message.MaterializeToBuffer(pool)
	defer original.Free()
	scratch := pool.Get(length + length/savingDivisor)
	defer pool.Put(scratch)
	out := binary.BigEndian.AppendUint32(append((*scratch)[:0], marker), uint32(length))
	for block := range slices.Chunk(original.ReadOnlyData(), blockBytes) {
		out = c.appendBlock(out, block)
	}
	if len(out) > length-length/savingDivisor {
		return nil, false
	}
	// gRPC bounds its queues by the lengths of messages, so a short one must not keep a large buffer.
	return mem.BufferSlice{mem.Copy(out, pool)}, true
}

func (c *Compressor) appendBlock(out, block []byte) []byte {
	start := len(out) + lengthBytes
	out = c.encoder.EncodeAll(block, binary.BigEndian.AppendUint32(out, 0))
	if len(out)-start >= len(block) {
		out = append(out[:start], block...)
	}
	binary.BigEndian.PutUint32(out[start-lengthBytes:], uint32(len(out)-start))
	return out
}

// IsCompressed reports whether a message must be expanded before it is decoded.
func IsCompressed(message mem.BufferSlice) bool {
	for _, piece := range message {
		if data := piece.ReadOnlyData(); len(data) > 0 {
			return data[0] == marker
		}
	}
	return false
}

var errLengths = errors.New("the lengths in a compressed message do not match its bytes")

// Expand returns the original of a compressed message. The caller must free both.
func (c *Compressor) Expand(message mem.BufferSlice) (mem.BufferSlice, error) {
	pool := wire.Buffers()
	compressed := message.MaterializeToBuffer(pool)
	defer compressed.Free()
	in := compressed.ReadOnlyData()
	if len(in) < headerBytes {
		return nil, errLengths
	}
	length := binary.BigEndian.Uint32(in[1:])
	if length > messageBytesMax {
		return nil, fmt.Errorf("a compressed message would expand to %d bytes, at most %d are allowed", length, messageBytesMax)
	}
	out := pool.Get(int(length))
	if err := c.expandBlocks(*out, in[headerBytes:]); err != nil {
		pool.Put(out)
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(out, pool)}, nil
}

// expandBlocks overwrites all of out, or fails.
func (c *Compressor) expandBlocks(out, in []byte) error {
	for block := range slices.Chunk(out, blockBytes) {
		if len(in) < lengthBytes {
			return errLengths
		}
		length, rest := binary.BigEndian.Uint32(in), in[lengthBytes:]
		if length > uint32(min(len(rest), len(block))) {
			return errLengths
		}
		if err := c.expandBlock(block, rest[:length]); err != nil {
			return err
		}
		in = rest[length:]
	}
	if len(in) > 0 {
		return errLengths
	}
	return nil
}

func (c *Compressor) expandBlock(out, in []byte) (err error) {
	if len(in) < len(out) {
		if in, err = c.decoder.DecodeAll(in, out[:0]); err != nil {
			return fmt.Errorf("expanding a message: %w", err)
		}
	}
	if len(in) != len(out) {
		return errLengths
	}
	copy(out, in) // This costs nothing if the decoder has written in place.
	return nil
}
