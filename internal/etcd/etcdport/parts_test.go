package etcdport

import (
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestARequestWithVeryManyPartsIsNotDecoded(t *testing.T) {
	for parts, fits := range map[int]bool{20_000: true, 200_000: false} {
		withPort(t, func(c *fakeCluster) {
			q := &pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{{Key: []byte("a key")}}, parts)}
			_, grpcErr := pb.NewKVClient(c.dial(0 /* pause */)).Txn(c.Context(), q)
			jsonErr := c.post("kv/txn", `{"compare":[{}`+strings.Repeat(",{}", parts-1)+"]}")
			for _, err := range []error{grpcErr, jsonErr} {
				if (err == nil) != fits || (!fits && !strings.Contains(err.Error(), "too many parts")) {
					c.Errorf("a request with %d compares returned %v, want it accepted: %v", parts, err, fits)
				}
			}
		})
	}
}
