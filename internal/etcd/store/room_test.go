package store

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// TestAFullEtcdTakesWritesAgain checks that deleting and compacting frees space. The etcd is still full after the
// deletion, so no put can create a later revision. The compaction has to be at the revision of the deletion itself.
func TestAFullEtcdTakesWritesAgain(t *testing.T) {
	for _, size := range []int{0, 2000} {
		w := newWorld(t, Settings{MaxBytes: 20_000})
		fill := func() (keyCount int) {
			for ; ; keyCount++ {
				_, err := do(w, Put, &pb.PutRequest{Key: fmt.Append(nil, "key", w.info().Revision),
					Value: make([]byte, size)})
				if errors.Is(err, rpctypes.ErrGRPCNoSpace) {
					return keyCount
				}
			}
		}
		keyCount := fill()
		revision := must(w, Delete, &pb.DeleteRangeRequest{Key: everything, RangeEnd: everything}).Header.Revision
		must(w, Compact, &pb.CompactionRequest{Revision: revision})
		for w.nextSweepAt() != 0 {
			w.advance(sweepAfterMs)
		}
		a := must(w, ReadEvents, &EventsQuery{End: everything, From: revision, Through: revision})
		if len(a.List) != keyCount {
			t.Errorf("a watcher at the compacted revision gets %d of %d deletions", len(a.List), keyCount)
		}
		if keysAfterCompaction := fill(); keysAfterCompaction < keyCount/3 {
			t.Errorf("values of %d bytes: %d keys fit at first, but only %d after the compaction", size, keyCount, keysAfterCompaction)
		}
	}
}

// TestResponsesStopAtTheirLimit checks that the store stops building a response once it is too large to
// be sent.
func TestResponsesStopAtTheirLimit(t *testing.T) {
	const size = 200 << 10
	w := newWorld(t, Settings{})
	w.put("k", make([]byte, size))
	w.commit()
	var responseBytes int
	var isRefused bool
	countOp := define("count", readOnly, func(e *etcd, q *pb.TxnRequest) (*Nothing, error) {
		a, err := e.runTxn(q)
		for _, inner := range a.GetResponses() {
			for _, r := range inner.GetResponseTxn().GetResponses() {
				responseBytes += size * len(r.GetResponseRange().GetKvs())
			}
		}
		isRefused = e.space.TooMuch()
		return new(Nothing), err
	})
	defer delete(operations, countOp.name)
	gets := txnOp(txnOf(slices.Repeat([]*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: []byte("k")})}, 30)...))
	must(w, countOp, txnOf(slices.Repeat([]*pb.RequestOp{gets}, 30)...))
	if !isRefused || responseBytes > limits.RequestResultBytesMax+size {
		t.Errorf("the response has %d bytes, refused: %v; want it refused near the limit", responseBytes, isRefused)
	}
}

func TestRequestsAllowedOnFullDisks(t *testing.T) {
	put, deletion := putOp(new(pb.PutRequest)), deleteOp(new(pb.DeleteRangeRequest))
	isAllowed := func(args [][]byte, _ error) bool { return RunsOnFullDisk(args) }
	for name, c := range map[string]struct{ got, want bool }{
		"put":        {isAllowed(Put.Args(testName, new(pb.PutRequest))), false},
		"grant":      {isAllowed(Grant.Args(testName, new(pb.LeaseGrantRequest))), false},
		"nested put": {isAllowed(Txn.Args(testName, &pb.TxnRequest{Failure: []*pb.RequestOp{txnOp(txnOf(put))}})), false},
		"deletions":  {isAllowed(Txn.Args(testName, txnOf(deletion, txnOp(txnOf(deletion))))), true},
		"renewals":   {isAllowed(KeepAlives.Args(testName, new(Renewals))), true},
		"Redis":      {RunsOnFullDisk([][]byte{[]byte("hset"), nil, []byte("delete"), nil}), false},
	} {
		if c.got != c.want {
			t.Errorf("%s: RunsOnFullDisk returned %v, want %v", name, c.got, c.want)
		}
	}
}

// TestAFullEtcdTakesWritesRightAfterACompaction follows the usual recipe for a full etcd, which does not wait.
func TestAFullEtcdTakesWritesRightAfterACompaction(t *testing.T) {
	w := newWorld(t, Settings{MaxBytes: 1 << 20})
	q := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1000)}
	for err := error(nil); !errors.Is(err, rpctypes.ErrGRPCNoSpace); {
		_, err = do(w, Put, q)
	}
	must(w, Compact, &pb.CompactionRequest{Revision: w.info().Revision, Physical: true})
	w.putTimes(800, 1000)
}
