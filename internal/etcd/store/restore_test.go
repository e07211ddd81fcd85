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

func TestARestoreRaisesTheRevisionAndCompactsTheHistory(t *testing.T) {
	t.Cleanup(keyspace.SmallPages(400, 128))
	w := newWorld(t, Settings{})
	lease := must(w, Grant, &pb.LeaseGrantRequest{TTL: 600}).ID
	for i := range 100 {
		must(w, Put, &pb.PutRequest{Key: fmt.Append(nil, i%20), Value: make([]byte, 100), Lease: lease})
	}
	rangeAll := &pb.RangeRequest{Key: everything, RangeEnd: everything}
	infoBefore, want := w.info(), must(w, Range, rangeAll)
	w.commit()
	r := w.records[Key(testName)]
	kind, body := RestoredValue(byte(r.Kind), r.Body, 0, RestoreIncrement)
	if _, secondBody := RestoredValue(byte(r.Kind), r.Body, 0, RestoreIncrement); string(secondBody) != string(body) {
		t.Error("a repeated restore writes a different value")
	}
	r.Kind, r.Body = keyspace.Kind(kind), body
	w.records[Key(testName)] = r

	for revisionsAhead, want := range map[int64]bool{0: false, 1000: false, RestoreIncrement: true} {
		if info := w.info(); info.IsLostHistory(info.Revision+revisionsAhead, info.Revision) != want {
			t.Errorf("a watcher that is %d revisions ahead is canceled: %v, want %v", revisionsAhead, !want, want)
		}
	}
	want.Header.Revision += RestoreIncrement
	a := must(w, ReadEvents, &EventsQuery{End: everything, From: infoBefore.Revision + 5})
	if a.Compacted != want.Header.Revision {
		t.Errorf("a watcher that resumes after the backup gets %+v, want a compaction at the raised revision", a)
	}
	_, err := do(w, Range, &pb.RangeRequest{Key: everything, Revision: 50})
	if !errors.Is(err, rpctypes.ErrGRPCCompacted) {
		t.Errorf("a read of an old revision returned %v, want ErrGRPCCompacted", err)
	}
	w.advance(0)
	if got := must(w, Range, rangeAll); !proto.Equal(got, want) || w.info().Bytes > infoBefore.Bytes/2 || w.info().Leases != 1 ||
		w.lostPages() != 0 {
		t.Errorf("after the restore and a sweep: header %v, %d keys, info %+v; want the same keys and lease, half the bytes and no lost pages (before: %+v)", got.Header, len(got.Kvs), w.info(), infoBefore)
	}
	if kind, body := RestoredValue(byte(keyspace.KindHash), []byte("x"), 0, 1); kind != byte(keyspace.KindHash) ||
		string(body) != "x" {
		t.Errorf("a hash is restored as kind %d with the value %q, want it unchanged", kind, body)
	}
}
