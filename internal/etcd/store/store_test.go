package store

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
)

// callOf returns a function that runs an operation.
func callOf[Q, A any](op Op[Q, A], q *Q) func(*world) error {
	return func(w *world) error {
		_, err := do(w, op, q)
		return err
	}
}

// redis runs a Redis command.
func (w *world) redis(words ...string) (r reply.Reply) {
	var args [][]byte
	for _, word := range words {
		args = append(args, []byte(word))
	}
	w.attempt(func(env *commands.Env) { r = commands.Run(env, args) })
	w.keep()
	return r
}

// TestErrors checks that each invalid request changes nothing, and fails with etcd's own error if there is one. Each case
// starts at revision 4 with the key "k" and lease 7, after a compaction at revision 3.
func TestErrors(t *testing.T) {
	k, absentKey := []byte("k"), []byte("absent")
	put, get := putOp(&pb.PutRequest{Key: k}), rangeOp(&pb.RangeRequest{Key: k})
	gets := func(n int) []*pb.RequestOp { return slices.Repeat([]*pb.RequestOp{get}, n) }
	code := func(c codes.Code) error { return status.Error(c, "") }
	withSetup := func(setUp func(*world), call func(*world) error) func(*world) error {
		return func(w *world) error { setUp(w); w.commit(); return call(w) }
	}
	makeFull := func(w *world) { must(w, Configure, &Settings{MaxBytes: 1}) }
	drop := func(w *world) { must(w, Drop, new(Nothing)) }
	startImport := func(w *world) { drop(w); must(w, Create, &Creation{Loading: true}) }
	for _, c := range []struct {
		name string
		call func(*world) error
		// If want has no message, only its code is compared.
		want error
	}{
		{"range without a key", callOf(Range, &pb.RangeRequest{}), rpctypes.ErrGRPCEmptyKey},
		{"unknown order", callOf(Range, &pb.RangeRequest{Key: k, SortOrder: 9}), rpctypes.ErrGRPCInvalidSortOption},
		{"unknown sort target", callOf(Range, &pb.RangeRequest{Key: k, SortTarget: 9}), rpctypes.ErrGRPCInvalidSortOption},
		{"future range", callOf(Range, &pb.RangeRequest{Key: k, Revision: 5}), rpctypes.ErrGRPCFutureRev},
		{"compacted range", callOf(Range, &pb.RangeRequest{Key: k, Revision: 2}), rpctypes.ErrGRPCCompacted},
		{"range at the compacted revision", callOf(Range, &pb.RangeRequest{Key: k, Revision: 3}), nil},
		{"put without a key", callOf(Put, &pb.PutRequest{}), rpctypes.ErrGRPCEmptyKey},
		{"ignored value is given", callOf(Put, &pb.PutRequest{Key: k, Value: k, IgnoreValue: true}), rpctypes.ErrGRPCValueProvided},
		{"ignored lease is given", callOf(Put, &pb.PutRequest{Key: k, Lease: 7, IgnoreLease: true}), rpctypes.ErrGRPCLeaseProvided},
		{"no value to keep", callOf(Put, &pb.PutRequest{Key: absentKey, IgnoreValue: true}), rpctypes.ErrGRPCKeyNotFound},
		{"no lease to keep", callOf(Put, &pb.PutRequest{Key: absentKey, IgnoreLease: true}), rpctypes.ErrGRPCKeyNotFound},
		{"the lease is checked before the key", callOf(Put, &pb.PutRequest{Key: absentKey, IgnoreValue: true, Lease: 8}), rpctypes.ErrGRPCLeaseNotFound},
		{"large put", callOf(Put, &pb.PutRequest{Key: k, Value: make([]byte, Defaults.MaxRequestBytes)}), rpctypes.ErrGRPCRequestTooLarge},
		{"delete without a key", callOf(Delete, &pb.DeleteRangeRequest{}), rpctypes.ErrGRPCEmptyKey},

		{"128 operations", callOf(Txn, txnOf(gets(128)...)), nil},
		{"129 operations", callOf(Txn, txnOf(gets(129)...)), rpctypes.ErrGRPCTooManyOps},
		{"129 with nested ones", callOf(Txn, txnOf(txnOp(txnOf(gets(128)...)))), rpctypes.ErrGRPCTooManyOps},
		{"compare without a key", callOf(Txn, &pb.TxnRequest{Compare: []*pb.Compare{{}}}), rpctypes.ErrGRPCEmptyKey},
		{"empty operation", callOf(Txn, txnOf(put, &pb.RequestOp{})), rpctypes.ErrGRPCKeyNotFound},
		{"two puts", callOf(Txn, txnOf(put, txnOp(txnOf(put)))), rpctypes.ErrGRPCDuplicateKey},
		{"put and delete", callOf(Txn, txnOf(put, deleteOp(&pb.DeleteRangeRequest{Key: absentKey, RangeEnd: []byte("z")}))), rpctypes.ErrGRPCDuplicateKey},
		{"a put in each branch", callOf(Txn, &pb.TxnRequest{Success: []*pb.RequestOp{put}, Failure: []*pb.RequestOp{put}}), nil},
		{"invalid put in the branch that does not run", callOf(Txn, &pb.TxnRequest{Failure: []*pb.RequestOp{putOp(&pb.PutRequest{})}}), rpctypes.ErrGRPCEmptyKey},
		{"compacted range after a put", callOf(Txn, txnOf(put, rangeOp(&pb.RangeRequest{Key: k, Revision: 2}))), rpctypes.ErrGRPCCompacted},

		{"second compaction", callOf(Compact, &pb.CompactionRequest{Revision: 3}), rpctypes.ErrGRPCCompacted},
		{"future compaction", callOf(Compact, &pb.CompactionRequest{Revision: 5}), rpctypes.ErrGRPCFutureRev},
		{"second grant", callOf(Grant, &pb.LeaseGrantRequest{ID: 7}), rpctypes.ErrGRPCLeaseExist},
		{"long lease", callOf(Grant, &pb.LeaseGrantRequest{TTL: ttlMax + 1}), rpctypes.ErrGRPCLeaseTTLTooLarge},
		{"revoke of an unknown lease", callOf(Revoke, &pb.LeaseRevokeRequest{ID: 8}), rpctypes.ErrGRPCLeaseNotFound},

		{"put when full", withSetup(makeFull, callOf(Put, &pb.PutRequest{Key: k})), rpctypes.ErrGRPCNoSpace},
		{"transaction when full", withSetup(makeFull, callOf(Txn, txnOf(put))), rpctypes.ErrGRPCNoSpace},
		{"grant when full", withSetup(makeFull, callOf(Grant, &pb.LeaseGrantRequest{})), rpctypes.ErrGRPCNoSpace},
		{"delete when full", withSetup(makeFull, callOf(Delete, &pb.DeleteRangeRequest{Key: k})), nil},
		{"keep-alive when full", withSetup(makeFull, callOf(KeepAlive, &pb.LeaseKeepAliveRequest{ID: 7})), nil},

		{"second creation", callOf(Create, &Creation{}), code(codes.AlreadyExists)},
		{"creation with a bad limit", withSetup(drop, callOf(Create, &Creation{Settings: Settings{MaxRate: -1}})), code(codes.InvalidArgument)},
		{"request limit", callOf(Configure, &Settings{MaxRequestBytes: RequestBytesMax + 1}), code(codes.InvalidArgument)},
		{"short interval", callOf(Configure, &Settings{ProgressInterval: time.Millisecond}), code(codes.InvalidArgument)},
		{"dropped", withSetup(drop, callOf(Put, &pb.PutRequest{Key: k})), ErrMissing(testName)},
		{"the key holds a string", withSetup(func(w *world) { w.redis("set", Key(testName), "x") }, callOf(Drop, new(Nothing))), code(codes.FailedPrecondition)},
		{"unknown operation", callOf(Op[Nothing, Nothing]{name: "later"}, new(Nothing)), code(codes.Unimplemented)},
		{"malformed request", callOf(Op[Nothing, Nothing]{name: "put"}, new(Nothing)), code(codes.InvalidArgument)},
		{"range during an import", withSetup(startImport, callOf(Range, &pb.RangeRequest{Key: k})), code(codes.FailedPrecondition)},
		{"part of another import", withSetup(startImport, callOf(Load, &Part{ID: 2})), code(codes.FailedPrecondition)},
		{"part without an import", func(w *world) error { return callOf(Load, &Part{ID: w.info().ID})(w) }, code(codes.FailedPrecondition)},
		{"part with a bad key", withSetup(startImport, func(w *world) error {
			return callOf(Load, &Part{ID: w.info().ID, Keys: []*mvccpb.KeyValue{nil}})(w)
		}), code(codes.InvalidArgument)},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t, Settings{})
			for range 3 {
				w.put("k", k)
			}
			must(w, Grant, &pb.LeaseGrantRequest{ID: 7})
			must(w, Compact, &pb.CompactionRequest{Revision: 3})
			err := c.call(w)
			isOtherError := status.Convert(c.want).Message() != "" && !errors.Is(err, c.want)
			if status.Code(err) != status.Code(c.want) || isOtherError {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

// TestNames checks that CheckName and NameOf agree on which names a virtual etcd may have.
func TestNames(t *testing.T) {
	for name, want := range map[string]bool{
		"a": true, "team-7": true, Default: true, strings.Repeat("a", 63): true,
		"": false, "-a": false, "a-": false, "A": false, "a.b": false, "a}": false, "*": false, "localhost": false, strings.Repeat("a", 64): false,
	} {
		if parsedName, ok := NameOf(Key(name)); ok != want || (ok && parsedName != name) || (CheckName(name) == nil) != want {
			t.Errorf("%q: NameOf returns %q, %v, and CheckName %v", name, parsedName, ok, CheckName(name))
		}
	}
}

// TestManyLeasesEndAtOnce expires more leases than one sweep handles. Each lease must get its own revision.
func TestManyLeasesEndAtOnce(t *testing.T) {
	const n = 3 * leasesAtOnce
	w := newWorld(t, Settings{})
	for i := range n {
		must(w, Put, &pb.PutRequest{Key: fmt.Append(nil, i), Lease: must(w, Grant, &pb.LeaseGrantRequest{TTL: 5}).ID})
	}
	w.leaderSinceMs = w.now + 1000
	w.advance(5999)
	if w.info().Leases != n {
		t.Fatalf("leases have ended before the new leader has led for their time to live: %+v", w.info())
	}
	w.advance(1)
	if w.info().Leases != 0 || w.info().Keys != 0 || w.info().Revision != 1+2*n || w.nextSweepAt() != 0 {
		t.Fatalf("want all leases and keys gone after the grace period, got %+v", w.info())
	}
}

func TestAHugeLeaseEndsInSeveralRevisions(t *testing.T) {
	defer func(n int) { leasedKeysAtOnce = n }(leasedKeysAtOnce)
	leasedKeysAtOnce = 4
	w := newWorld(t, Settings{})
	id := must(w, Grant, &pb.LeaseGrantRequest{TTL: 5}).ID
	for i := range 10 {
		must(w, Put, &pb.PutRequest{Key: fmt.Append(nil, i), Lease: id})
	}
	w.advance(5000)
	if w.info().Leases != 0 || w.info().Keys != 0 || w.info().Revision != 11+3 {
		t.Fatalf("want the lease and its keys gone in three revisions, got %+v", w.info())
	}
}

func TestALeaseThatHasLostKeysCannotBeRenewed(t *testing.T) {
	w := newWorld(t, Settings{})
	id := must(w, Grant, &pb.LeaseGrantRequest{TTL: 5}).ID
	for i := range 2 {
		must(w, Put, &pb.PutRequest{Key: fmt.Append(nil, i), Lease: id})
	}
	must(w, revokeOneKey, &pb.LeaseRevokeRequest{ID: id})
	if a := must(w, KeepAlive, &pb.LeaseKeepAliveRequest{ID: id}); a.TTL != 0 || w.info().Keys != 1 {
		t.Fatalf("the keep-alive got %v, and the etcd is %+v; want a TTL of 0 and one key left", a, w.info())
	}
}

// revokeOneKey simulates the first of several sweeps that revoke a large lease.
var revokeOneKey = define("revokeonekey", 0, func(e *etcd, q *pb.LeaseRevokeRequest) (*Nothing, error) {
	e.revoke(e.lease(q.ID), 1)
	return new(Nothing), nil
})

// TestSweepsAreSmall checks that one sweep removes at most about sweptBytesMax. A deletion is a small change, but
// sweeping it also removes the key's old value, which may be large and must count too.
func TestSweepsAreSmall(t *testing.T) {
	const values, size = 40, 200 << 10
	w := newWorld(t, Settings{})
	for i := range values {
		w.put(fmt.Sprint(i), make([]byte, size))
	}
	revision := must(w, Delete, &pb.DeleteRangeRequest{Key: everything, RangeEnd: everything}).Header.Revision
	w.put("z", nil)
	must(w, Compact, &pb.CompactionRequest{Revision: revision + 1})
	for w.nextSweepAt() != 0 {
		bytesBefore := w.info().Bytes
		w.advance(sweepAfterMs)
		if bytesBefore-w.info().Bytes > sweptBytesMax+2*size {
			t.Fatalf("one sweep has removed %d bytes, want about sweptBytesMax at most", bytesBefore-w.info().Bytes)
		}
	}
	if w.info().Bytes > 50 || len(w.records) > 1 {
		t.Errorf("%d bytes and %d records are left after all sweeps, want only the key z", w.info().Bytes, len(w.records))
	}
}

// TestLiveEventsAreWholeOrRefused checks that a watcher gets no partial revision when a sweep stops in the middle of
// one.
func TestLiveEventsAreWholeOrRefused(t *testing.T) {
	const keys = sweptChangesMax * 3 / 4
	setForTest(t, &sweepRoundsMax, 1)
	w := newWorld(t, Settings{})
	for i := range keys {
		w.put(fmt.Sprint(i), nil)
	}
	revision := must(w, Delete, &pb.DeleteRangeRequest{Key: everything, RangeEnd: everything}).Header.Revision
	w.put("z", nil)
	must(w, Compact, &pb.CompactionRequest{Revision: revision + 1})
	q := &EventsQuery{End: everything, From: revision, Through: revision, Live: true}
	w.advance(sweepAfterMs - 1)
	if len(must(w, ReadEvents, q).List) != keys {
		t.Error("events are gone before the sweep")
	}
	w.advance(1)
	if w.nextSweepAt() == 0 || must(w, ReadEvents, q).Compacted != revision+1 {
		t.Errorf("the watcher gets %d of %d events, and the next sweep is at %d", len(must(w, ReadEvents, q).List), keys, w.nextSweepAt())
	}
}

// threeLevelTxn returns a nested transaction with 42 * 42 * 42 operations, which is within etcd's limit of 128.
// That limit applies to the sum of the three levels, not to their product.
func threeLevelTxn(op func() *pb.RequestOp) *pb.TxnRequest {
	nest := func(op func() *pb.RequestOp) func() *pb.RequestOp {
		return func() *pb.RequestOp {
			q := new(pb.TxnRequest)
			for range 42 {
				q.Success = append(q.Success, op())
			}
			return txnOp(q)
		}
	}
	return nest(nest(nest(op)))().GetRequestTxn()
}

// TestRepeatedRangesAreBounded sends a transaction whose full response would be 700 GB.
func TestRepeatedRangesAreBounded(t *testing.T) {
	w := newWorld(t, Settings{})
	for i := range 100 {
		w.put(fmt.Sprint(i), make([]byte, 100<<10))
	}
	w.commit()
	for _, q := range []*pb.RangeRequest{{}, {Revision: 100}, {SortTarget: pb.RangeRequest_MOD}} {
		q.Key, q.RangeEnd = everything, everything
		e := newEtcd(w.env(), w.env().Space.Key([]byte(Key(testName))))
		e.open()
		a, err := e.runTxn(threeLevelTxn(func() *pb.RequestOp { return rangeOp(q) }))
		e.space.Handles(RequestBytesMax)
		if err != nil || proto.Size(a) > 300<<20 || !e.space.TooMuch() {
			t.Errorf("%v: the response has %d bytes, refused: %v, error: %v; want at most 300 MiB and a refusal", q, proto.Size(a), e.space.TooMuch(), err)
		}
		e.space.Undo()
	}
}

// TestManyPutsAreCheckedQuickly checks that the search for duplicate keys is not quadratic. That would take billions of
// steps and block the group.
func TestManyPutsAreCheckedQuickly(t *testing.T) {
	n := 0
	q := threeLevelTxn(func() *pb.RequestOp { n++; return putOp(&pb.PutRequest{Key: fmt.Appendf(nil, "%06d", n)}) })
	var err error
	if cpuTime := cputime.Measure(func() { _, err = checkTxn(q, txnOpsDefault, 0 /* depth */) }); err != nil || cpuTime > 15*time.Second {
		t.Errorf("%d puts are checked in %v: %v", n, cpuTime, err)
	}
}

// TestRedisCommandsCannotModifyAVirtualEtcd runs every Redis command on the key of a virtual etcd. A command may delete
// or replace the key, but must not modify the value.
func TestRedisCommandsCannotModifyAVirtualEtcd(t *testing.T) {
	t.Cleanup(keyspace.SmallPages(400, 128))
	w, key := newWorld(t, Settings{}), Key(testName)
	for i := range 20 {
		w.put(fmt.Sprint(i), make([]byte, 40*i))
	}
	must(w, Grant, &pb.LeaseGrantRequest{ID: 7})
	rangeAll := &pb.RangeRequest{Key: everything, RangeEnd: everything, Revision: 15}
	want, sweepAt := must(w, Range, rangeAll), w.nextSweepAt()
	records := maps.Clone(w.records)
	for _, c := range catalog.All() {
		for _, words := range [][]string{{key}, {"1", key}, {"other", key}, {"other", "1", key}} {
			for n := 0; n < 5 && c.Runs && (c.Keys != [3]int{} || c.FindKeys != nil); n++ {
				w.records, w.batch = maps.Clone(records), nil
				args := slices.Concat(strings.Split(c.Name, "|"), words, slices.Repeat([]string{"1"}, n))
				w.redis(args...)
				if w.redis("type", key).Text == "etcd" && !proto.Equal(must(w, Range, rangeAll), want) {
					t.Errorf("%q has changed the virtual etcd", args)
				}
			}
		}
	}
	w.records, w.batch = records, nil
	for _, args := range [][]string{{"get", key}, {"hlen", key}, {"sort", key}, {"dump", key}, {"append", key, "x"}, {command, key, "drop", "{}"}} {
		if r := w.redis(args...); !r.IsError() {
			t.Errorf("%q replies %v, want an error", args, r)
		}
	}
	w.redis("rename", key, "other")
	w.commit()
	w.redis("copy", "other", key)
	if got := must(w, Range, rangeAll); !proto.Equal(&pb.RangeResponse{Kvs: got.Kvs}, &pb.RangeResponse{Kvs: want.Kvs}) || got.Header.ClusterId == want.Header.ClusterId || w.nextSweepAt() != sweepAt {
		t.Errorf("a copy has the header %v, %d of %d keys, and its sweep at %d instead of %d", got.Header, len(got.Kvs), len(want.Kvs), w.nextSweepAt(), sweepAt)
	}
}

// FuzzRun checks that no request panics, and that a failed request changes nothing.
func FuzzRun(f *testing.F) {
	k := []byte("k1")
	add := func(args [][]byte, _ error) { f.Add(string(args[2]), args[3], false /* isLazy */) }
	add(Range.Args(testName, &pb.RangeRequest{Key: k, RangeEnd: everything, Revision: 9, Limit: -1, SortTarget: pb.RangeRequest_VALUE}))
	add(Put.Args(testName, &pb.PutRequest{Key: k, Lease: 7, IgnoreValue: true}))
	add(Delete.Args(testName, &pb.DeleteRangeRequest{Key: k, RangeEnd: []byte("k3"), PrevKv: true}))
	add(Txn.Args(testName, &pb.TxnRequest{Compare: []*pb.Compare{{Key: k, Target: 9, Result: 9}}, Success: []*pb.RequestOp{txnOp(txnOf(putOp(&pb.PutRequest{Key: k})))}}))
	add(Compact.Args(testName, &pb.CompactionRequest{Revision: 12}))
	add(ReadEvents.Args(testName, &EventsQuery{End: everything, From: -1, Through: 1 << 62, Skip: 1, Live: true, Previous: true}))
	add(Grant.Args(testName, &pb.LeaseGrantRequest{ID: -1, TTL: ttlMax}))
	add(Revoke.Args(testName, &pb.LeaseRevokeRequest{ID: 7}))
	add(Configure.Args(testName, &Defaults))
	for name := range operations {
		f.Add(name, []byte(nil), false /* isLazy */)
		f.Add(name, []byte("null"), true /* isLazy */)
	}
	f.Cleanup(keyspace.SmallPages(400, 128))
	f.Fuzz(func(t *testing.T, name string, request []byte, isLazy bool) {
		w := newWorld(t, Settings{})
		must(w, Grant, &pb.LeaseGrantRequest{ID: 7})
		for i := range 16 {
			must(w, Put, &pb.PutRequest{Key: fmt.Append(nil, "k", i%6), Value: make([]byte, 40*i), Lease: int64(i % 2 * 7)})
		}
		must(w, Delete, &pb.DeleteRangeRequest{Key: []byte("k2")})
		w.commit()
		if isLazy {
			w.fetched = make(map[string]bool)
		}
		var r reply.Reply
		w.attempt(func(env *commands.Env) {
			r = Run(env, [][]byte{[]byte(command), []byte(Key(testName)), []byte(name), request})
		})
		if w.keep() && r.IsError() {
			t.Fatalf("records have changed, and the reply is %s", r.Text)
		}
		w.advance(sweepAfterMs)
	})
}
