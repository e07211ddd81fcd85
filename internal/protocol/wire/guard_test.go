package wire

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

func TestAServerRefusesTooManyParts(t *testing.T) {
	encodeRepeated := func(n int, m proto.Message) mem.BufferSlice {
		b, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		return mem.BufferSlice{mem.SliceBuffer(bytes.Repeat(b, n))}
	}
	emptyRequest := &flotillav1.BatchRequest{Requests: []*flotillav1.Request{{}}}
	got := new(flotillav1.BatchRequest)
	if err := NewServerCodec(PartsBytesMax).Unmarshal(encodeRepeated(3_000_000, emptyRequest), got); err == nil || len(got.Requests) > 0 {
		t.Errorf("%d of 3,000,000 empty requests are decoded (error %v), want none and an error", len(got.Requests), err)
	}
	if err := NewServerCodec(PartsBytesMax).Unmarshal(encodeRepeated(150_000, emptyRequest), got); err != nil || len(got.Requests) != 150_000 {
		t.Errorf("%d of 150,000 empty requests are decoded (error %v), want all", len(got.Requests), err)
	}
}

// The transaction that commits Redis commands compares and writes each of their keys, and may use twice as many keys
// as a request.
func TestTheLargestTransactionPassesTheGuard(t *testing.T) {
	put := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}}
	part := &flotillav1.TxnPart{Compares: []*flotillav1.Compare{{}}, Ops: []*flotillav1.Op{put}}
	b, _ := part.MarshalVT()
	remainingBytes := PartsBytesMax
	subtractPartsBytes(b, part.ProtoReflect().Descriptor(), nestingMax, &remainingBytes)
	if bytesPerKey := PartsBytesMax - remainingBytes; bytesPerKey*(2*limits.RequestOpsMax+1<<17) > PartsBytesMax {
		t.Errorf("a key takes %d bytes when decoded, so the largest transaction exceeds PartsBytesMax", bytesPerKey)
	}
}
