package door

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// Each watcher of a key has its own copy of a response until its client reads it.
func TestAResponseTakesAtMostTwiceItsSize(t *testing.T) {
	for _, size := range []int{100, 5_000, 34_000, 1_100_000} {
		sent := &pb.WatchResponse{Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Value: make([]byte, size)}}}}
		encoded, err := newOutbox().Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		if taken := cap(encoded[0].ReadOnlyData()); taken > 2*size {
			t.Errorf("a value of %d bytes takes %d", size, taken)
		}
		got := new(pb.WatchResponse)
		if err := newOutbox().Unmarshal(encoded, got); err != nil || !proto.Equal(got, sent) {
			t.Errorf("a value of %d bytes has changed: %v", size, err)
		}
	}
}
