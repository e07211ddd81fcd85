package shardkv

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/names"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

const (
	firstKeys = flotillav1.FurtherShards_MERGE_FIRST_KEYS
	ifAllFit  = flotillav1.FurtherShards_MERGE_IF_ALL_FIT
)

func mergedScanRequest(scan *flotillav1.Scan, merge flotillav1.FurtherShards_Merge, keysMax int, shards ...uint32) *flotillav1.Request {
	return shardscan.AddMergedRun(inShard(0, scanOp(proto.CloneOf(scan))), shards, merge, keysMax)
}

// wantMerged is like wantScanned for a merged page with all keys of shards 0, 1 and 2. The group serves only the first two.
func (w *txnGroups) wantMerged(want string) {
	w.Helper()
	r := w.do(mergedScanRequest(new(flotillav1.Scan), firstKeys, 10, 0, 1, 2))
	if w.wantScanned(r, want); !r.FurtherMerged {
		w.Errorf("the page is not merged: %v", r)
	}
}

// TestAMergedScanWaitsForAPreparedKey checks a key that no cache can know yet. Its transaction may already be committed.
func TestAMergedScanWaitsForAPreparedKey(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantMerged("[] 2")
		prepare, decide := w.txnRequests(txnPart(1, wirePut(keyIn(1), "new")), txnPart(3, wirePut(keyIn(3), "")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.wantMerged("[] 1")
		w.wantScanned(w.do(mergedScanRequest(&flotillav1.Scan{Prefix: []byte("other")}, ifAllFit, 10, 0, 1)), "[] 2")
		q := mergedScanRequest(new(flotillav1.Scan), firstKeys, 10, 1, 2)
		rest := w.doAsync(q)
		w.wantPending(rest)
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		w.wantScanned(<-rest, "[new] 1")
		w.wantMerged("[new] 2")
	})
}

func TestAMergedScanStopsBeforeAShardThatHasLeft(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantCode(w.do(inShard(1, wirePut(keyIn(1), "b"))), flotillav1.Code_OK)
		w.wantMerged("[b] 2")
		move := machine.MoveEntry{Shard: 1, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup}
		w.participant.commit(entryWithKind(move, machine.MoveBeginExport), entryWithKind(move, machine.MoveHandOff))
		w.wantMerged("[] 1")
	})
}

// TestAShortScanMayTurnOutLong has more deleted names than a scan may look up among the reads of other clients.
func TestAShortScanMayTurnOutLong(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		q := inShard(1, wirePut(keyIn(1), "b"))
		for i := range 3 * reads.ShortScanKeys {
			q.Ops = append(q.Ops, wirePut(fmt.Sprintf("!{%s}%d", keyIn(1), i), ""))
		}
		w.wantCode(w.do(q), flotillav1.Code_OK)
		w.do(mergedScanRequest(new(flotillav1.Scan), firstKeys, 1000, 0, 1))
		w.wantCode(w.do(inShard(1, &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Prefix: []byte("!")}}})), flotillav1.Code_OK)
		w.wantMerged("[b] 2")
	})
}

func TestAKeyExpiresInAMergedPage(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		put := wirePut(keyIn(1), "b")
		put.GetPut().TtlMs = 3
		w.wantCode(w.do(inShard(1, put)), flotillav1.Code_OK)
		w.wantMerged("[b] 2")
		time.Sleep(3 * time.Millisecond)
		w.wantMerged("[] 2")
	})
}

func TestAMergedPageCountsForItsShards(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantCode(w.do(inShard(0, wirePut(keyIn(0), string(make([]byte, 5000))))), flotillav1.Code_OK)
		counts := &w.participant.server.group(testGroup).meter.shard(0, 4).counts
		before := counts[sizeBytes].Load()
		w.do(mergedScanRequest(new(flotillav1.Scan), firstKeys, 10, 0, 1))
		if reads, bytes := counts[readOps].Load(), counts[sizeBytes].Load()-before; reads != 1 || bytes < 5000 {
			t.Errorf("the key's shard has counted %d reads and %d bytes, want 1 and the value", reads, bytes)
		}
	})
}

func TestCachedNamesAreReleased(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		s := w.participant.server
		for _, release := range []func(){
			func() { time.Sleep(7 * names.Period) },
			func() { s.RemoveGroup(s.group(testGroup).replica.ID()) },
		} {
			w.wantMerged("[] 2")
			before := s.Stats().Scans.CacheBytes
			release()
			if after := s.Stats().Scans.CacheBytes; before == 0 || after != 0 {
				t.Errorf("the cache had %d bytes and has %d, want some and none", before, after)
			}
		}
	})
}

// TestUnreadableKeysChangeNoPage sends the same scans before and after keys are added that the user may not read. Neither
// the keys, the count, the next key, the shards covered nor the size in a refusal may differ.
func TestUnreadableKeysChangeNoPage(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		w.setUser(grants{{nil, "R", "d:*[13579]"}, {nil, "R", "e:*"}}.rules()...)
		write := func(op *flotillav1.Op, key string) {
			w.wantCode(w.do(inShard(shardOf([]byte(key)), op)), flotillav1.Code_OK)
		}
		var readable, unreadable []string
		for i := range 300 {
			if key := fmt.Sprintf("d:%03d", i); i%2 == 1 {
				readable = append(readable, key, fmt.Sprintf("e:%03d", i))
			} else {
				unreadable = append(unreadable, key, fmt.Sprintf("d;%03d", i))
			}
		}
		for _, key := range readable {
			write(wirePut(key, key), key)
		}
		var requests []*flotillav1.Request
		for range 300 {
			scan := &flotillav1.Scan{Limit: w.Uint32N(5), Reverse: w.IntN(2) == 0, CountOnly: w.IntN(4) == 0}
			scan.Start = []byte(oneOf(w, "d", "d:1", fmt.Sprintf("d:%03d", w.IntN(300))))
			scan.End = []byte(oneOf(w, "", "e:1", fmt.Sprintf("d:%03d", w.IntN(300))))
			merge := oneOf(w, flotillav1.FurtherShards_MERGE_NEVER, firstKeys, ifAllFit)
			requests = append(requests, mergedScanRequest(scan, merge, 1+w.IntN(20), 0, 1))
		}
		// Some deleted keys that the user could read stay in the cache.
		w.asUser(mergedScanRequest(new(flotillav1.Scan), firstKeys, 100, 0, 1))
		for _, key := range readable[:20] {
			write(&flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: []byte(key)}}}, key)
		}
		scanAll := func() (responses []*flotillav1.Response) {
			for _, q := range requests {
				r := w.wantCode(w.asUser(proto.CloneOf(q)), flotillav1.Code_OK)
				w.checkMergedPage(q, r, readable[20:])
				tight := proto.CloneOf(q)
				tight.ReplyBytes = 1
				responses = append(responses, &flotillav1.Response{NeedBytes: w.wantCode(w.asUser(tight), flotillav1.Code_BUSY).NeedBytes})
				responses = append(responses, &flotillav1.Response{Results: r.Results, Parts: r.Parts, FurtherDone: r.FurtherDone, FurtherMerged: r.FurtherMerged})
			}
			return responses
		}
		want := scanAll()
		for _, key := range unreadable {
			write(wirePut(key, key), key)
		}
		locked := unreadable[slices.IndexFunc(unreadable[150:], func(key string) bool { return shardOf([]byte(key)) == 1 })+150]
		prepare, _ := w.txnRequests(txnPart(1, wirePut(locked, "")), txnPart(3, wirePut(keyIn(3), "")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		for i, got := range scanAll() {
			if !proto.Equal(got, want[i]) {
				t.Fatalf("%v returns\n%v\nbut without unreadable keys\n%v", requests[i/2], got, want[i])
			}
		}
	})
}

// checkMergedPage compares the response to a scan of shards 0 and 1 with the keys that the user may read.
func (w *tenantFixture) checkMergedPage(q *flotillav1.Request, r *flotillav1.Response, readable []string) {
	w.Helper()
	scan, lastShard := q.Ops[0].GetScan(), shardmap.ShardID(r.FurtherDone)
	var want [][]byte
	for _, key := range slices.Sorted(slices.Values(readable)) {
		if key >= string(scan.Start) && (len(scan.End) == 0 || key < string(scan.End)) && shardOf([]byte(key)) <= lastShard {
			want = append(want, []byte(key))
		}
	}
	if scan.Reverse {
		slices.Reverse(want)
	}
	page, limit := r.Results[0], int(scan.Limit)
	if r.FurtherMerged {
		limit = int(q.Further.Keys)
	}
	var wantNext []byte
	if limit > 0 && len(want) > limit {
		want, wantNext = want[:limit], want[limit]
	}
	hasKeys := scan.CountOnly || slices.EqualFunc(page.Pairs, want, func(p *flotillav1.KeyValue, key []byte) bool {
		return bytes.Equal(p.Key, key) && bytes.Equal(p.Value, key)
	})
	isWronglyMerged := r.FurtherMerged && q.Further.Merge == ifAllFit && wantNext != nil
	isWronglyDeclined := !r.FurtherMerged && q.Further.Merge == firstKeys
	if !hasKeys || page.Count != uint64(len(want)) || !bytes.Equal(page.Next, wantNext) || isWronglyMerged || isWronglyDeclined {
		w.Fatalf("%v returns %v, want the keys %q and then %q", q, r, want, wantNext)
	}
}

func TestACountByShardCannotAskForFirstKeys(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantCode(w.do(mergedScanRequest(&flotillav1.Scan{CountOnly: true, ByShard: true}, firstKeys, 1, 0, 1)), flotillav1.Code_INVALID)
	})
}
