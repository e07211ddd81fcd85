package shardkv

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
)

func TestAScanLearnsOfOtherRequests(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.participant.server.options.Machine = func() pace.Machine { return pace.Machine{Cores: 8, Nodes: 2} }
		wantMillicores := func(when string, want uint32) {
			if got := w.do(inShard(1, scanOp(new(flotillav1.Scan)))).ScanMillicores; got != want {
				t.Errorf("%s, a scan may use %d millicores, want %d", when, got, want)
			}
		}
		wantMillicores("at first", 0)
		wantMillicores("after a scan", 0)
		w.wantCode(w.do(inShard(1, wirePut(keyIn(1), ""))), flotillav1.Code_OK)
		wantMillicores("after a write", 2000)
		time.Sleep(2 * othersLinger)
		wantMillicores("after a pause", 0)
	})
}
