package wire

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Thousands of streams may each have a response that waits for its client.
func TestAResponseTakesAtMostTwiceItsSize(t *testing.T) {
	codec := NewServerCodec(PartsBytesMax)
	for _, size := range []int{100, 5_000, 34_000, 1_100_000} {
		sent := wrapperspb.Bytes(make([]byte, size))
		encoded, err := codec.Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		if capacity := cap(encoded[0].ReadOnlyData()); capacity > 2*size {
			t.Errorf("a value of %d bytes takes %d", size, capacity)
		}
		got := new(wrapperspb.BytesValue)
		if err := codec.Unmarshal(encoded, got); err != nil || !proto.Equal(got, sent) {
			t.Errorf("a value of %d bytes has changed: %v", size, err)
		}
	}
}
