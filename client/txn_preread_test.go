package client

import (
	"fmt"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// TestAllOrNothingReportsNothingFromATornRead moves a value from one group to another between their reads, so that the
// client finds both keys, although they never exist together.
// The client decides such a transaction at level 8, and the groups do from level 9 on.
func TestAllOrNothingReportsNothingFromATornRead(t *testing.T) {
	for _, level := range []uint32{protocol.Level8, protocol.Highest} {
		t.Run(fmt.Sprint("level ", level), func(t *testing.T) { testTornRead(t, level) })
	}
}

func testTornRead(t *testing.T, level uint32) {
	keys := []string{keyOf(0, "a"), keyOf(1, "b")}
	for name, complete := range map[string]func(*Txn) *Txn{
		"failing operation": func(txn *Txn) *Txn { return txn.Then(IncrOp(keys[0], 1)) },
		"write":             func(txn *Txn) *Txn { return txn.Then(DeleteOp(keys[0])) },
		"only Else":         func(txn *Txn) *Txn { return txn.Else(DeleteOp(keys[0])) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			reads := 0
			f.withLock(func() {
				f.level = level
				f.intercept = func(node uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
					if q.GetTxn().GetStep() == flotillav1.Txn_READ && f.leaders[q.Group] == node && reads < 2 {
						reads++
						f.shards[1-q.Shard].runOp(DeleteOp(keys[1-q.Shard]).wire)
						f.shards[q.Shard].runOp(PutOp(keys[q.Shard], []byte("text")).wire)
					}
					return nil, false
				}
			})
			txn := complete(f.client(Options{}).Txn().If(Exists(keys[0]), Exists(keys[1])))
			if result, err := txn.AllOrNothing().Commit(t.Context()); err != nil || result.Succeeded {
				t.Errorf("got %+v and %v, want a false condition", result, err)
			}
		})
	}
}
