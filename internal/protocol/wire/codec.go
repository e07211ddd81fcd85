package wire

import (
	"fmt"

	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/proto" // Registers the standard codec.
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Codec produces the same bytes as protobuf's own codec. It encodes and decodes frequent
// messages without reflection.
//
// A decoded message shares the memory that it was received in, which saves several allocations
// for each request of a batch. Responses of the KV service are copied, because callers may keep a
// value for a long time.
type Codec struct {
	standard encoding.CodecV2
	// partsBytesMax limits the decoded size of a message's parts: its nested messages and list elements. It is zero in
	// the codec of a client.
	partsBytesMax int
}

// NewCodec returns the codec of a client.
func NewCodec() Codec { return Codec{standard: encoding.GetCodecV2("proto")} }

// NewServerCodec returns a codec that refuses a message whose parts would take more than partsBytesMax.
func NewServerCodec(partsBytesMax int) Codec {
	return Codec{standard: encoding.GetCodecV2("proto"), partsBytesMax: partsBytesMax}
}

// Name returns the name of the standard codec, so that the other end of a connection can use either codec.
func (Codec) Name() string { return "proto" }

type fastMarshaler interface {
	SizeVT() int
	MarshalToSizedBufferVT(to []byte) (int, error)
}

type fastUnmarshaler interface {
	Reset()
	UnmarshalVTUnsafe(from []byte) error
}

// Encoded is a message that is encoded already. Its pieces are sent without a copy, so many streams can share them.
// They must never change.
type Encoded mem.BufferSlice

// Append adds a piece.
func (e Encoded) Append(piece []byte) Encoded { return append(e, mem.SliceBuffer(piece)) }

// Marshal encodes a message.
func (c Codec) Marshal(v any) (mem.BufferSlice, error) {
	if pieces, ok := v.(Encoded); ok {
		return mem.BufferSlice(pieces), nil
	}
	m, ok := v.(fastMarshaler)
	if !ok {
		return Marshal(v)
	}
	size := m.SizeVT()
	if mem.IsBelowBufferPoolingThreshold(size) {
		b := make([]byte, size)
		if err := marshalInto(m, b); err != nil {
			return nil, err
		}
		return mem.BufferSlice{mem.SliceBuffer(b)}, nil
	}
	b := pool.Get(size)
	if err := marshalInto(m, (*b)[:size]); err != nil {
		pool.Put(b)
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(b, &pool)}, nil
}

// Marshal encodes any protobuf message like gRPC's own codec, but into a buffer of at most twice its size.
func Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(proto.Message)
	if !ok {
		return encoding.GetCodecV2("proto").Marshal(v)
	}
	size := proto.Size(m)
	options := proto.MarshalOptions{UseCachedSize: true}
	if mem.IsBelowBufferPoolingThreshold(size) {
		b, err := options.Marshal(m)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	b := pool.Get(size)
	encoded, err := options.MarshalAppend((*b)[:0], m)
	if err != nil {
		pool.Put(b)
		return nil, err
	}
	*b = encoded
	return mem.BufferSlice{mem.NewBuffer(b, &pool)}, nil
}

func marshalInto(m fastMarshaler, buf []byte) error {
	n, err := m.MarshalToSizedBufferVT(buf)
	if err == nil && n != len(buf) {
		err = fmt.Errorf("%T took %d bytes instead of %d", m, n, len(buf))
	}
	return err
}

// reusable is a message whose memory can be used for the next one.
type reusable interface {
	fastUnmarshaler
	ResetVT()
}

// Borrowed receives one message after another into the same memory, which belongs to a pool.
// Receiving a message invalidates everything taken from the previous one.
type Borrowed[M reusable] struct {
	Message M
	memory  mem.Buffer
}

func (b *Borrowed[M]) receive(data mem.BufferSlice) error {
	b.Free()
	b.memory = data.MaterializeToBuffer(&pool)
	b.Message.ResetVT()
	return b.Message.UnmarshalVTUnsafe(b.memory.ReadOnlyData())
}

// Free returns the memory to its pool. The Borrowed can be used again.
func (b *Borrowed[M]) Free() {
	if b.memory != nil {
		b.memory.Free()
		b.memory = nil
	}
}

// Unmarshal decodes a message into v and overwrites it.
func (c Codec) Unmarshal(data mem.BufferSlice, v any) error {
	return c.UnmarshalIfAllowed(data, v, nil)
}

// UnmarshalIfAllowed is Unmarshal for the request of a client. Before it decodes a large message, it calls the
// function allow with the memory that the message's parts will take. If allow returns an error, UnmarshalIfAllowed
// returns that error without decoding.
func (c Codec) UnmarshalIfAllowed(data mem.BufferSlice, v any, allow func(partsBytes int) error) error {
	g := guard{partsBytesMax: c.partsBytesMax, allow: allow}
	switch m := v.(type) {
	case interface {
		receive(data mem.BufferSlice) error
	}:
		return m.receive(data)
	case *flotillav1.BatchResponse:
		return unmarshalCopying(data, m)
	case *flotillav1.Response:
		return unmarshalCopying(data, m)
	case fastUnmarshaler:
		return g.decode(data, v, func(b []byte) error {
			m.Reset()
			return m.UnmarshalVTUnsafe(b)
		})
	case proto.Message:
		if g.shouldCheck(data) {
			return g.decode(data, v, func(b []byte) error { return proto.Unmarshal(b, m) })
		}
	}
	return c.standard.Unmarshal(data, v)
}

func unmarshalCopying(data mem.BufferSlice, m interface {
	Reset()
	UnmarshalVT(from []byte) error
}) error {
	b := data.MaterializeToBuffer(&pool)
	defer b.Free()
	m.Reset()
	return m.UnmarshalVT(b.ReadOnlyData())
}
