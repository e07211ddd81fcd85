package store

import (
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

func TestARestoreRaisesAndCompacts(t *testing.T) {
	t.Cleanup(keyspace.SmallPages(400, 128))
	w := newWorld(t, Settings{})
	lease := must(w, Grant, &pb.LeaseGrantRequest{TTL: 600}).ID
	for i := range 100 {
		must(w, Put, &pb.PutRequest{Key: fmt.Append(nil, i%20), Value: make([]byte, 100), Lease: lease})
	}
	all := &pb.RangeRequest{Key: everything, RangeEnd: everything}
	infoBefore, want := w.info(), must(w, Range, all)
	w.commit()
	r := w.records[Key(testName)]
	kind, body := Restored(byte(r.Kind), r.Body, 0, RestoreRaises)
	if _, again := Restored(byte(r.Kind), r.Body, 0, RestoreRaises); string(again) != string(body) {
		t.Error("a repeated restore writes a different value")
	}
	r.Kind, r.Body = keyspace.Kind(kind), body
	w.records[Key(testName)] = r

	for ahead, want := range map[int64]bool{0: false, 1000: false, RestoreRaises: true} {
		if info := w.info(); info.IsLostHistory(info.Revision+ahead, info.Revision) != want {
			t.Errorf("a watcher that is %d revisions ahead is canceled: %v, want %v", ahead, !want, want)
		}
	}
	want.Header.Revision += RestoreRaises
	a := must(w, ReadEvents, &EventsQuery{End: everything, From: infoBefore.Revision + 5})
	if a.Compacted != want.Header.Revision {
		t.Errorf("a watcher that resumes after the backup gets %+v", a)
	}
	_, err := do(w, Range, &pb.RangeRequest{Key: everything, Revision: 50})
	if !errors.Is(err, rpctypes.ErrGRPCCompacted) {
		t.Errorf("a read of an old revision: %v", err)
	}
	w.advance(0)
	if got := must(w, Range, all); !proto.Equal(got, want) || w.info().Bytes > infoBefore.Bytes/2 || w.info().Leases != 1 ||
		w.lostPages() != 0 {
		t.Errorf("%v, %d keys, %+v; before %+v", got.Header, len(got.Kvs), w.info(), infoBefore)
	}
	if kind, body := Restored(byte(keyspace.KindHash), []byte("x"), 0, 1); kind != byte(keyspace.KindHash) ||
		string(body) != "x" {
		t.Errorf("a hash is restored as %d %q", kind, body)
	}
}
