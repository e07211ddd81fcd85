package wire

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// fillDefault sets every field of a message, down to the given depth. The argument member is the index of the field
// that it sets in each oneof.
func fillDefault(m protoreflect.Message, member, depth int) {
	fillSized(m, member, depth, 3 /* listLength */, 100 /* patternRepeats */)
}

// fillSized is like fillDefault. Lists get listLength elements, and byte fields repeat a pattern of two bytes
// patternRepeats times.
func fillSized(m protoreflect.Message, member, depth, listLength, patternRepeats int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		if o := f.ContainingOneof(); o != nil && o.Fields().Get(member%o.Fields().Len()) != f {
			continue
		}
		switch {
		case f.IsMap():
			entries := m.Mutable(f).Map()
			key := sampleValue(protoreflect.Value{}, f.MapKey(), member, depth, listLength, patternRepeats).MapKey()
			if v := sampleValue(entries.NewValue(), f.MapValue(), member, depth, listLength, patternRepeats); v.IsValid() {
				entries.Set(key, v)
			}
		case f.IsList():
			elements := m.Mutable(f).List()
			for n := range listLength {
				if v := sampleValue(elements.NewElement(), f, member+n, depth, listLength, patternRepeats); v.IsValid() {
					elements.Append(v)
				}
			}
		default:
			if v := sampleValue(m.NewField(f), f, member, depth, listLength, patternRepeats); v.IsValid() {
				m.Set(f, v)
			}
		}
	}
}

func sampleValue(empty protoreflect.Value, f protoreflect.FieldDescriptor, member, depth, listLength, patternRepeats int) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(1)
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOfUint32(1 << 31)
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(1<<63 + 7)
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(-5)
	case protoreflect.StringKind:
		return protoreflect.ValueOfString("täxt")
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes(bytes.Repeat([]byte{0xfe, 0}, patternRepeats))
	case protoreflect.MessageKind:
		if depth == 0 {
			return protoreflect.Value{}
		}
		fillSized(empty.Message(), member, depth-1, listLength, patternRepeats)
		return empty
	}
	panic(f.Kind().String())
}

// TestCodecIsThatOfProtobuf encodes each message with our codec and decodes it with the
// standard one, and vice versa.
func TestCodecIsThatOfProtobuf(t *testing.T) {
	ourCodec := NewCodec()
	for _, m := range []proto.Message{
		new(flotillav1.BatchRequest), new(flotillav1.BatchResponse), new(flotillav1.Request), new(flotillav1.Response),
		new(flotillav1.RaftBatch), new(flotillav1.RaftClosed), new(flotillav1.LivenessPing),
		new(flotillav1.SnapshotChunk), new(flotillav1.SnapshotReply),
		new(grpc_health_v1.HealthCheckResponse),
	} {
		for member := range 9 {
			fillDefault(m.ProtoReflect(), member, 4 /* depth */)
			for _, direction := range []struct {
				name     string
				from, to interface {
					Marshal(any) (mem.BufferSlice, error)
					Unmarshal(mem.BufferSlice, any) error
				}
			}{{"ours to standard", ourCodec, ourCodec.standard}, {"standard to ours", ourCodec.standard, ourCodec}} {
				encoded, err := direction.from.Marshal(m)
				if err != nil {
					t.Fatalf("%s: %T: %v", direction.name, m, err)
				}
				got := m.ProtoReflect().New().Interface()
				if err := direction.to.Unmarshal(encoded, got); err != nil {
					t.Fatalf("%s: %T: %v", direction.name, m, err)
				}
				if !proto.Equal(got, m) {
					t.Errorf("%s: %T is\n%v\nwant\n%v", direction.name, m, got, m)
				}
				if err := direction.to.Unmarshal(encoded, got); err != nil || !proto.Equal(got, m) {
					t.Errorf("%s: %T decoded into a used message is\n%v, %v\nwant\n%v", direction.name, m, got, err, m)
				}
				encoded.Free()
			}
		}
	}
}

// TestDecodedResponsesDoNotAliasTheBuffer overwrites the buffer from which a response was decoded.
// The response must not change.
func TestDecodedResponsesDoNotAliasTheBuffer(t *testing.T) {
	m := &flotillav1.BatchResponse{Responses: []*flotillav1.Response{{Results: []*flotillav1.Result{{Value: []byte("value")}}}}}
	encoded, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	got := new(flotillav1.BatchResponse)
	if err := NewCodec().Unmarshal(mem.BufferSlice{mem.SliceBuffer(encoded)}, got); err != nil {
		t.Fatal(err)
	}
	clear(encoded)
	if !proto.Equal(got, m) {
		t.Errorf("the response has changed to %v", got)
	}
}

// FuzzUnmarshal checks that arbitrary bytes are either refused, or decoded to a message
// that can be encoded again.
func FuzzUnmarshal(f *testing.F) {
	for member := range 9 {
		for _, m := range []proto.Message{new(flotillav1.BatchRequest), new(flotillav1.RaftBatch), new(flotillav1.BatchResponse)} {
			// The fuzzer is slow with large messages.
			fillSized(m.ProtoReflect(), member, 4 /* depth */, 1 /* listLength */, 2 /* patternRepeats */)
			encoded, err := proto.Marshal(m)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(encoded)
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, m := range []proto.Message{
			new(flotillav1.BatchRequest), new(flotillav1.BatchResponse), new(flotillav1.RaftBatch), new(flotillav1.SnapshotChunk),
		} {
			if NewCodec().Unmarshal(mem.BufferSlice{mem.SliceBuffer(data)}, m) != nil {
				continue
			}
			if _, err := NewCodec().Marshal(m); err != nil {
				t.Errorf("%T cannot be encoded again: %v", m, err)
			}
		}
	})
}

// TestBorrowed decodes several messages into the same memory, alternately from one buffer
// and from two.
func TestBorrowed(t *testing.T) {
	b := Borrowed[*flotillav1.RaftBatch]{Message: new(flotillav1.RaftBatch)}
	defer b.Free()
	for term := range uint64(4) {
		sent := &flotillav1.RaftBatch{Messages: []*flotillav1.RaftMessage{{Group: 2, Term: term}, {Group: 3, Term: term}}}
		encodedPieces, err := NewCodec().Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		encoded := encodedPieces.Materialize()
		pieces := mem.BufferSlice{mem.SliceBuffer(encoded)}
		if term%2 == 1 {
			pieces = mem.BufferSlice{mem.SliceBuffer(encoded[:3]), mem.SliceBuffer(encoded[3:])}
		}
		if err := NewCodec().Unmarshal(pieces, &b); err != nil {
			t.Fatal(err)
		}
		if !proto.Equal(b.Message, sent) {
			t.Errorf("received %v instead of %v", b.Message, sent)
		}
	}
}
