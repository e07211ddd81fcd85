package shardkv

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestOnlyAReadScansBackwards(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		backwards := scanOp(&flotillav1.Scan{Reverse: true})
		b.wantCode(b.do(newRequest(backwards)), flotillav1.Code_OK)
		// The log does not encode the direction, so the scan of a write would run forwards.
		b.wantCode(b.do(newRequest(wirePut(keyIn(0), "v"), backwards)), flotillav1.Code_INVALID)
	})
}

// TestAScanBackwardsStopsBeforeALock also checks that such a scan notices expiry in a further shard.
func TestAScanBackwardsStopsBeforeALock(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		scan := func(keysMax int) *flotillav1.Response {
			return w.do(multiShardScanRequest(&flotillav1.Scan{Reverse: true}, keysMax, 0, 1))
		}
		low, high := "a{"+keyIn(1)+"}", "b{"+keyIn(1)+"}"
		expiring := wirePut(high, "high")
		expiring.GetPut().TtlMs = 3
		w.wantCode(w.do(inShard(1, wirePut(low, "low"), expiring)), flotillav1.Code_OK)
		w.wantScanned(scan(0), "[high low] 2")
		w.wantScanned(scan(1), "[high] 2")
		time.Sleep(3 * time.Millisecond)
		w.wantScanned(scan(0), "[low] 2")

		prepare, decide := w.txnRequests(txnPart(1, wirePut(high, "new")), txnPart(3, wirePut(keyIn(3), "")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.wantScanned(scan(0), "[] 1")
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		w.wantIdle()
		w.wantScanned(scan(0), "[new low] 2")
	})
}

func TestACountByShardNamesTheShardsWithKeys(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantCode(w.do(inShard(1, wirePut(keyIn(1), "v"))), flotillav1.Code_OK)
		r := w.wantCode(w.do(multiShardScanRequest(&flotillav1.Scan{CountOnly: true, ByShard: true}, 0 /* keysMax */, 0, 1)), flotillav1.Code_OK)
		if r.Results[0].Count != 0 || len(r.Parts) != 1 || r.Parts[0].Shard != 1 || r.Parts[0].Results[0].Count != 1 {
			t.Errorf("got %v, want no key in shard 0, and one in shard 1", r)
		}
	})
}

func TestACountByShardIsNeverFiltered(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		w.setUser(grants{{nil, "R", "a:*"}}.rules()...)
		for prefix, wantRefusal := range map[string]bool{"a": true, "a:": false} {
			r := w.asUser(inShard(0, scanOp(&flotillav1.Scan{Prefix: []byte(prefix), CountOnly: true, ByShard: true})))
			if (r.Code == flotillav1.Code_INVALID) != wantRefusal {
				t.Errorf("a count of the prefix %q got %v; want a refusal: %v", prefix, r, wantRefusal)
			}
		}
	})
}
