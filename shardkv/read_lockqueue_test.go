package shardkv

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func queueScan(consistency flotillav1.Consistency, token uint64) *flotillav1.Request {
	q := inShard(1, scanOp(&flotillav1.Scan{PlaceBefore: token}))
	q.Group = uint64(testGroup)
	q.Consistency = consistency
	return q
}

func TestOnlyTheFirstScanOfALockSkipsTheReadIndex(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		put := inShard(1, wirePut(keyIn(1), "00 "))
		put.Group = uint64(testGroup)
		token := b.wantCode(b.do(put), flotillav1.Code_OK).Results[0].Version
		for _, c := range []struct {
			name        string
			q           *flotillav1.Request
			wantIndexes int
		}{
			{"the first scan", queueScan(flotillav1.Consistency_LEASE, token), 0},
			{"the first scan at a replica that lacks the place", queueScan(flotillav1.Consistency_LEASE, token+1), 1},
			{"a later scan", queueScan(flotillav1.Consistency_LINEARIZABLE, token), 1},
			{"a scan of other keys", queueScan(flotillav1.Consistency_LEASE, 0), 1},
		} {
			before := len(b.host.readIndexCalls)
			b.wantCode(b.do(c.q), flotillav1.Code_OK)
			if got := len(b.host.readIndexCalls) - before; got != c.wantIndexes {
				t.Errorf("%s has asked for %d read indexes, want %d", c.name, got, c.wantIndexes)
			}
		}
	})
}

// A transaction with Lock.Held locks the holder's place. The next caller must wait for it, even if that place expires.
func TestTheFirstScanOfALockWaitsForATransaction(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		token := w.wantCode(w.do(inShard(1, wirePut(keyIn(1), "00 "))), flotillav1.Code_OK).Results[0].Version
		prepare, decide := w.txnRequests(txnPart(1, wireGet(keyIn(1))), txnPart(3, wirePut(keyIn(3), "")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		response := w.doAsync(queueScan(flotillav1.Consistency_LEASE, token))
		w.wantPending(response)
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		w.wantCode(<-response, flotillav1.Code_OK)
	})
}
