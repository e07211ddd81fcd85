package door

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

func TestARequestWithVeryManyPartsIsNotDecoded(t *testing.T) {
	for parts, fits := range map[int]bool{20_000: true, 200_000: false} {
		sent := &pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{{Key: []byte("a key")}}, parts)}
		encoded, err := proto.Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		var fromGRPC, fromHTTP pb.TxnRequest
		err = newOutbox().Unmarshal(mem.BufferSlice{mem.SliceBuffer(encoded)}, &fromGRPC)
		if (err == nil) != fits || (len(fromGRPC.Compare) == parts) != fits {
			t.Errorf("%d parts: %d are decoded, %v", parts, len(fromGRPC.Compare), err)
		}
		x := new(exchange)
		x.body.R = strings.NewReader(`{"compare":[{}` + strings.Repeat(",{}", parts-1) + "]}")
		x.requests = json.NewDecoder(&x.body)
		if err := x.RecvMsg(&fromHTTP); (err == nil) != fits || (len(fromHTTP.Compare) == parts) != fits {
			t.Errorf("%d parts as JSON: %d are decoded, %v", parts, len(fromHTTP.Compare), err)
		}
	}
}
