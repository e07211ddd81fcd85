package virtual

import (
	"errors"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// frameRecorder records for each request whether it fits in a frame. A frame combines the small commands of many
// callers into one request to a group.
type frameRecorder []bool

func (f *frameRecorder) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	*f = append(*f, wire.FitsFrame(q.Ops...))
	EmptyCluster{}.Submit(q, done)
}

func TestWritesFitFramesButRangesDoNot(t *testing.T) {
	var fits frameRecorder
	e, key := Etcd{Cluster: &fits, Name: "a"}, []byte("key")
	_, putErr := Call(t.Context(), e, store.Put, &pb.PutRequest{Key: key})
	_, txnErr := Call(t.Context(), e, store.Txn, &pb.TxnRequest{})
	_, rangeErr := Call(t.Context(), e, store.Range, &pb.RangeRequest{Key: key, RangeEnd: []byte{0}})
	if err := errors.Join(putErr, txnErr, rangeErr); err != nil || !slices.Equal(fits, frameRecorder{true, true, false}) {
		t.Errorf("whether a put, a transaction and a range fit in a frame: got %v (%v), want true, true, false", fits, err)
	}
}
