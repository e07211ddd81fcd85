package store

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

var seeds = flag.Int("seeds", 24, "how many seeds TestAsInAModel tries")

// TestAsInAModel compares the store's responses to random requests with those of a model. Use -run 'TestAsInAModel/^7$'
// to replay a seed.
func TestAsInAModel(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if seed%4 != 0 {
				t.Cleanup(keyspace.SmallPages(200<<(seed%4), 64<<(seed%4)))
			}
			setForTest(t, &PageBytes, 100<<(seed%7))
			setForTest(t, &EventBytes, 20<<(seed%9))
			x := &trial{world: newWorld(t, Settings{}), Rand: rand.New(rand.NewPCG(uint64(seed), 0)), keyCount: 4 << (seed % 5), compactedAt: map[int64]int64{}}
			x.model = newModel(x.info().ID)
			x.commit()
			if seed%3 == 0 {
				x.fetched = make(map[string]bool)
			}
			for x.stepNumber = range 1200 {
				x.step()
			}
			x.checkCleanup()
		})
	}
}

// trial is a run with one seed.
type trial struct {
	*world
	*rand.Rand
	model                *model
	keyCount, stepNumber int
	// compactedAt maps each compacted revision to the time of its compaction.
	compactedAt map[int64]int64
}

func (x *trial) oneIn(n int) bool { return x.IntN(n) == 0 }

// rarely returns n in one of five calls, and otherwise 0.
func (x *trial) rarely(n int64) int64 {
	if x.oneIn(5) {
		return n
	}
	return 0
}

// key returns a random key. Some keys are prefixes of others, and some contain the bytes that the index treats
// specially.
func (x *trial) key() []byte {
	n := x.IntN(x.keyCount)
	return fmt.Appendf(nil, "%s%s", []string{"k", "\x00", "\xff", "g"}[n/4%4], []string{"", "\x00", fmt.Sprint(n), fmt.Sprintf("%0*d", 3*n, n)}[n%4])
}

func (x *trial) rangeEnd() []byte { return [][]byte{nil, nil, everything, x.key(), x.key()}[x.IntN(5)] }

func (x *trial) value() []byte {
	return bytes.Repeat([]byte{byte(x.IntN(3))}, []int{0, 1, 1, 1, 20, smallBytesMax, smallBytesMax + 1, 3000}[x.IntN(8)])
}

func (x *trial) leaseID() int64 { return []int64{1, 2, 3, -1, math.MaxInt64}[x.IntN(5)] }

// revision returns a random revision near the compacted one, near the current one, or between the two.
func (x *trial) revision() int64 {
	from, to := x.model.compacted, x.model.lastRevision()
	return max([]int64{from - x.Int64N(3), from - x.Int64N(20), to + 1 - x.Int64N(5), from + x.Int64N(to-from+1), from + x.Int64N(to-from+1)}[x.IntN(5)], 1)
}

func (x *trial) op(depth int) *pb.RequestOp {
	switch n := x.IntN(12); {
	case n < 5:
		q := &pb.PutRequest{Key: x.key(), PrevKv: x.oneIn(2), IgnoreValue: x.oneIn(10), IgnoreLease: x.oneIn(10)}
		if !q.IgnoreValue {
			q.Value = x.value()
		}
		if !q.IgnoreLease {
			q.Lease = x.rarely(x.leaseID())
		}
		return putOp(q)
	case n < 6:
		q := &pb.DeleteRangeRequest{Key: x.key(), PrevKv: x.oneIn(2)}
		if x.oneIn(3) {
			q.RangeEnd = x.rangeEnd()
		}
		return deleteOp(q)
	case n < 10 || depth == 3:
		return rangeOp(&pb.RangeRequest{
			Key: x.key(), RangeEnd: x.rangeEnd(), Revision: x.revision() * x.Int64N(2), Limit: x.Int64N(5) * x.Int64N(2), KeysOnly: x.oneIn(5), CountOnly: x.oneIn(5),
			SortOrder: pb.RangeRequest_SortOrder(x.rarely(x.Int64N(3))), SortTarget: pb.RangeRequest_SortTarget(x.rarely(x.Int64N(5))),
			MinModRevision: x.rarely(x.rarely(x.revision())), MaxModRevision: x.rarely(x.revision()),
			MinCreateRevision: x.rarely(x.rarely(x.revision())), MaxCreateRevision: x.rarely(x.revision()),
		})
	}
	q := new(pb.TxnRequest)
	for range x.IntN(3) {
		q.Compare = append(q.Compare, x.compare())
	}
	for range x.IntN(5) {
		q.Success = append(q.Success, x.op(depth+1))
	}
	for range x.IntN(3) {
		q.Failure = append(q.Failure, x.op(depth+1))
	}
	return txnOp(q)
}

func (x *trial) compare() *pb.Compare {
	c := &pb.Compare{Key: x.key(), RangeEnd: x.rangeEnd(), Result: pb.Compare_CompareResult(x.IntN(4)), Target: pb.Compare_CompareTarget(x.IntN(5))}
	kv, offset := x.model.pending.keys[string(c.Key)], x.Int64N(3)-1
	switch c.Target {
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: [][]byte{kv.GetValue(), x.value()}[x.IntN(2)]}
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: kv.GetVersion() + offset}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: kv.GetCreateRevision() + offset}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: kv.GetModRevision() + offset}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: kv.GetLease() + offset}
	}
	return c
}

func (x *trial) step() {
	switch n := x.IntN(100); {
	case n < 2:
		// Change a key twice in one revision.
		ops := []*pb.RequestOp{deleteOp(&pb.DeleteRangeRequest{Key: x.key(), RangeEnd: everything}), x.op(1)}
		x.call(txnOp(txnOf(ops[n], ops[1-n])))
	case n < 60:
		x.call(x.op(0))
	case n < 65:
		// Run a transaction that the leader then rolls back.
		attemptOp(x.world, Txn, txnOf(x.op(1), x.op(1)))
		x.batch.Space.Undo()
	case n < 75:
		x.lease(x.leaseID())
	case n < 87:
		x.events()
	case n < 89:
		x.compact(x.revision())
	case n < 94:
		x.commit()
	default:
		if x.oneIn(10) {
			x.leaderSinceMs = x.now
		}
		x.advance([]int64{1, 500, 1000, 1000, 3000, 30_000}[x.IntN(6)])
		x.model.expire(x.now, x.leaderSinceMs)
		x.describe()
	}
}

// expect checks that an operation returns the same result as the model.
func expect[Q, A any](x *trial, op Op[Q, A], q *Q, want *A, wantErr error) {
	x.t.Helper()
	got, err := do(x.world, op, q)
	x.expectEqual(q, any(got).(proto.Message), any(want).(proto.Message), err, wantErr)
}

func (x *trial) expectEqual(q any, got, want proto.Message, err, wantErr error) {
	x.t.Helper()
	differs := err == nil && !proto.Equal(got, want)
	if !errors.Is(err, wantErr) || differs {
		x.t.Fatalf("step %d, revision %d, compacted %d: %T %.2000v\n got %.2000v, %v\nwant %.2000v, %v", x.stepNumber, x.model.lastRevision(), x.model.compacted, q, q, got, err, want, wantErr)
	}
}

func (x *trial) call(op *pb.RequestOp) {
	want, err := x.model.call(op)
	switch op := op.Request.(type) {
	case *pb.RequestOp_RequestRange:
		x.list(op.RequestRange, want.GetResponseRange(), err)
	case *pb.RequestOp_RequestPut:
		expect(x, Put, op.RequestPut, want.GetResponsePut(), err)
	case *pb.RequestOp_RequestDeleteRange:
		expect(x, Delete, op.RequestDeleteRange, want.GetResponseDeleteRange(), err)
	case *pb.RequestOp_RequestTxn:
		expect(x, TxnOp(op.RequestTxn), op.RequestTxn, want.GetResponseTxn(), err)
	}
}

// list checks a range request. The response may end early once it exceeds PageBytes, and must then set More.
func (x *trial) list(q *pb.RangeRequest, want *pb.RangeResponse, wantErr error) {
	got, err := do(x.world, Range, q)
	size := 0
	for _, kv := range got.GetKvs() {
		size += 32 + len(kv.Key) + len(kv.Value)
	}
	if size > PageBytes && len(got.Kvs) < len(want.GetKvs()) && q.SortTarget == pb.RangeRequest_KEY && q.SortOrder != pb.RangeRequest_DESCEND {
		want.Kvs, want.More = want.Kvs[:len(got.Kvs)], true
	}
	x.expectEqual(q, got, want, err, wantErr)
}

func failsIf(condition bool, err error) error {
	if condition {
		return err
	}
	return nil
}

func (x *trial) lease(id int64) {
	m := x.model
	l, exists := m.leases[id]
	switch x.IntN(8) {
	case 0, 1, 2:
		ttl := []int64{-1, 2, 5, 20, 70}[x.IntN(5)]
		want := &pb.LeaseGrantResponse{Header: m.header(), ID: id, TTL: max(ttl, 2)}
		expect(x, Grant, &pb.LeaseGrantRequest{ID: id, TTL: ttl}, want, failsIf(exists, rpctypes.ErrGRPCLeaseExist))
		m.leases[id] = cmp.Or(l, &modelLease{want.TTL, x.now + 1000*want.TTL})
	case 3:
		m.revoke(id)
		expect(x, Revoke, &pb.LeaseRevokeRequest{ID: id}, &pb.LeaseRevokeResponse{Header: m.header()}, failsIf(!exists, rpctypes.ErrGRPCLeaseNotFound))
	case 4, 5:
		want := &pb.LeaseKeepAliveResponse{Header: m.header(), ID: id}
		if exists {
			want.TTL = l.ttl
			l.deadline = x.now + 1000*l.ttl
		}
		expect(x, KeepAlive, &pb.LeaseKeepAliveRequest{ID: id}, want, nil)
	case 6:
		want := &pb.LeaseTimeToLiveResponse{Header: m.header(), ID: id, TTL: -1, Keys: m.keysOfLease(id)}
		if exists {
			want.TTL, want.GrantedTTL = (l.deadline-x.now)/1000, l.ttl
		}
		expect(x, TimeToLive, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true}, want, nil)
	default:
		want := &pb.LeaseLeasesResponse{Header: m.header()}
		for _, id := range m.leasesByDeadline() {
			want.Leases = append(want.Leases, &pb.LeaseStatus{ID: id})
		}
		expect(x, Leases, new(pb.LeaseLeasesRequest), want, nil)
	}
}

func (x *trial) compact(revision int64) {
	isCompacted := revision <= x.model.compacted && x.model.compacted > 0
	err := cmp.Or(failsIf(revision < 0 || isCompacted, rpctypes.ErrGRPCCompacted),
		failsIf(revision > x.model.lastRevision(), rpctypes.ErrGRPCFutureRev))
	expect(x, Compact, &pb.CompactionRequest{Revision: revision}, &pb.CompactionResponse{Header: x.model.header()}, err)
	if err == nil {
		x.model.compacted, x.compactedAt[revision] = revision, x.now
	}
}

// events reads a part of the history piece by piece, and compares it with the model. A watcher is live if it existed
// when the changes were made. Such a watcher may miss changes only if they were compacted at least three seconds ago.
func (x *trial) events() {
	firstQuery := EventsQuery{Key: x.key(), End: x.rangeEnd(), From: x.revision(), Previous: !x.oneIn(3), Live: x.oneIn(2)}
	firstQuery.Through = firstQuery.From + x.Int64N(12)
	mustFail, mayFail := !firstQuery.Live && firstQuery.From < x.model.compacted, false
	for revision, compactionTime := range x.compactedAt {
		if firstQuery.From < revision && compactionTime+3000 <= x.now {
			mayFail = true
		}
	}
	var got []*mvccpb.Event
	for q := firstQuery; q.From <= min(q.Through, x.model.lastRevision()); {
		a := must(x.world, ReadEvents, &q)
		if a.Compacted == x.model.compacted && a.Compacted != 0 && (mustFail || mayFail) {
			return
		}
		isStuck := a.Next == q.From && a.Skip <= q.Skip
		if mustFail || a.Compacted != 0 || a.Revision != x.model.lastRevision() || a.Next < q.From || isStuck {
			x.t.Fatalf("step %d, revision %d, compacted %d: %+v returns %+v", x.stepNumber, x.model.lastRevision(), x.model.compacted, q, a)
		}
		got = slices.Concat(got, a.List)
		q.From = a.Next
		q.Skip = a.Skip
	}
	want := x.model.events(&firstQuery)
	// A sweep may have removed the previous values of a compacted revision.
	for i, e := range got[:min(len(got), len(want))] {
		if compactionTime, ok := x.compactedAt[e.Kv.ModRevision]; ok && compactionTime+3000 <= x.now && e.PrevKv == nil {
			want[i] = &mvccpb.Event{Type: want[i].Type, Kv: want[i].Kv}
		}
	}
	x.expectEqual(firstQuery, &pb.WatchResponse{Events: got}, &pb.WatchResponse{Events: want}, nil, nil)
}

// describe compares the result of the operation Describe with the model.
func (x *trial) describe() {
	got := x.info()
	want := Info{ID: x.model.id, Revision: x.model.lastRevision(), Compacted: x.model.compacted, Keys: int64(len(x.model.pending.keys)), Leases: int64(len(x.model.leases)), Bytes: got.Bytes, Settings: Defaults}
	if *got != want {
		x.t.Fatalf("step %d:\n got %+v\nwant %+v", x.stepNumber, *got, want)
	}
}

// checkCleanup deletes all leases and keys, writes one empty key, and checks that a compaction leaves only that key.
func (x *trial) checkCleanup() {
	if n := x.lostPages(); n != 0 {
		x.t.Fatalf("%d pages are lost", n)
	}
	for _, id := range x.model.leasesByDeadline() {
		x.model.revoke(id)
		must(x.world, Revoke, &pb.LeaseRevokeRequest{ID: id})
	}
	x.call(deleteOp(&pb.DeleteRangeRequest{Key: everything, RangeEnd: everything}))
	x.call(putOp(&pb.PutRequest{Key: []byte("z")}))
	x.compact(x.model.lastRevision())
	for i := 0; x.nextSweepAt() != 0 && i < 100; i++ {
		x.advance(sweepAfterMs)
	}
	x.describe()
	if size := x.info().Bytes; size > 50 || x.lostPages() != 0 || x.nextSweepAt() != 0 {
		x.t.Fatalf("one empty key takes %d bytes, %d pages are lost, and a sweep is due at %d", size, x.lostPages(), x.nextSweepAt())
	}
}
