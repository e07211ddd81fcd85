package shardkv

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// multiShardScanRequest returns a request that scans the given shards. keysMax limits the keys of all shards
// together; 0 means the default.
func multiShardScanRequest(scan *flotillav1.Scan, keysMax int, shards ...uint32) *flotillav1.Request {
	return shardscan.AddRun(inShard(0, scanOp(scan)), shards, keysMax)
}

// wantScanned checks the values in the response to a scan, and how many shards the response covers. For example,
// "[a b] 2" means the values a and b, and two shards.
func (w *txnGroups) wantScanned(r *flotillav1.Response, want string) {
	w.Helper()
	pages, shardsDone, err := shardscan.SplitResponse([]uint32{0, 1, 2}, w.wantCode(r, flotillav1.Code_OK))
	var values []string
	for _, page := range pages {
		for _, p := range page.Pairs {
			values = append(values, string(p.Value))
		}
	}
	if got := fmt.Sprint(values, shardsDone); got != want || err != nil {
		w.Errorf("scanned %s (%v), want %s", got, err, want)
	}
}

// TestAScanStopsBeforeALock checks that a scan does not continue into a shard with a locked key. The transaction may
// already be committed, so the old value must not be returned.
func TestAScanStopsBeforeALock(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantCode(w.do(inShard(0, wirePut(keyIn(0), "a"))), flotillav1.Code_OK)
		w.wantCode(w.do(inShard(1, wirePut(keyIn(1), "old"))), flotillav1.Code_OK)
		fullScan := new(flotillav1.Scan)
		w.wantScanned(w.do(multiShardScanRequest(fullScan, 0 /* keysMax */, 0, 1, 2)), "[a old] 2") // Shard 2 belongs to another group.
		w.wantScanned(w.do(multiShardScanRequest(fullScan, 1 /* keysMax */, 0, 1)), "[a] 1")
		prepare, decide := w.txnRequests(txnPart(1, wirePut(keyIn(1), "new")), txnPart(3, wirePut(keyIn(3), "")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.wantScanned(w.do(multiShardScanRequest(fullScan, 0 /* keysMax */, 0, 1)), "[a] 1")
		w.wantScanned(w.do(multiShardScanRequest(&flotillav1.Scan{Prefix: []byte("other")}, 0 /* keysMax */, 0, 1)), "[] 2")
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		w.wantIdle()
		w.wantScanned(w.do(multiShardScanRequest(fullScan, 0 /* keysMax */, 0, 1)), "[a new] 2")
	})
}

// TestAScanStopsBeforeAShardThatHasLeft checks that a scan does not continue into a shard that was handed off, although
// the old copy may still be stored.
func TestAScanStopsBeforeAShardThatHasLeft(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantCode(w.do(inShard(1, wirePut(keyIn(1), "b"))), flotillav1.Code_OK)
		scan := func() *flotillav1.Response {
			return w.do(multiShardScanRequest(new(flotillav1.Scan), 0 /* keysMax */, 0, 1))
		}
		host, move := w.participant.host, machine.MoveEntry{Shard: 1, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup}
		host.withLock(func() { host.replica.apply(host.GroupClock(0), entryWithKind(move, machine.MoveBeginExport)) })
		w.wantScanned(scan(), "[b] 2")
		host.withLock(func() { host.replica.apply(host.GroupClock(0), entryWithKind(move, machine.MoveHandOff)) })
		w.wantScanned(scan(), "[] 1")
	})
}

func TestAKeyExpiresInAFurtherShard(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		put := wirePut(keyIn(1), "b")
		put.GetPut().TtlMs = 3
		w.wantCode(w.do(inShard(1, put)), flotillav1.Code_OK)
		countRequest := multiShardScanRequest(&flotillav1.Scan{CountOnly: true}, 0 /* keysMax */, 0, 1)
		for _, want := range []uint64{1, 0} {
			if r := w.do(countRequest); r.GetFurtherDone() != 1 || r.Results[0].Count != want {
				t.Errorf("the scan returned %v, want a count of %d", r, want)
			}
			time.Sleep(3 * time.Millisecond)
		}
	})
}

// TestFurtherShardsKeepToRights checks that a scan reads only its first shard if its results have to be filtered by the
// user's rights.
func TestFurtherShardsKeepToRights(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		w.setUser(grants{{nil, "R", "a:*"}}.rules()...)
		for prefix, wantFurther := range map[string]uint32{"": 0, "a": 0, "a:": 1} {
			r := w.wantCode(w.asUser(multiShardScanRequest(&flotillav1.Scan{Prefix: []byte(prefix)}, 0 /* keysMax */, 0, 1)), flotillav1.Code_OK)
			if text := r.String(); r.FurtherDone != wantFurther || strings.Contains(text, `"b:`) {
				t.Errorf("a scan with the prefix %q got %v, want %d further shards and no unreadable key", prefix, r, wantFurther)
			}
		}
	})
}

func TestInvalidMultiShardScansAreRefused(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		fullScan := new(flotillav1.Scan)
		for _, q := range []*flotillav1.Request{
			multiShardScanRequest(fullScan, 0 /* keysMax */, 0, 0),    // Shard 0 appears twice.
			multiShardScanRequest(fullScan, 0 /* keysMax */, 1, 0),    // The shards are not in ascending order.
			multiShardScanRequest(fullScan, 0 /* keysMax */, 0, 2, 1), // The further shards are not in ascending order.
			multiShardScanRequest(fullScan, 0 /* keysMax */, 0, 4),    // Shard 4 does not exist.
			// These requests do not consist of exactly one scan.
			shardscan.AddRun(newRequest(wirePut(keyIn(0), "v")), []uint32{0, 1}, 0 /* keysMax */),
			shardscan.AddRun(newRequest(wireScan(), wireScan()), []uint32{0, 1}, 0 /* keysMax */),
		} {
			q.Group = uint64(testGroup)
			b.wantCode(b.do(q), flotillav1.Code_INVALID)
		}
	})
}
