package shardkv

import (
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestHashesDoNotCrowdOutTheSweepOfAnEtcd(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		sweeps := make(map[string]int)
		b.server.options.Send = func(q *flotillav1.Request, _ func(*flotillav1.Response, error)) {
			sweeps[string(q.Ops[0].GetRun().Args[1])]++
		}
		hashes := slices.Repeat([][]byte{[]byte("hash")}, 2*sweepsMax)
		b.server.sweep(b.server.group(b.id), append(hashes, []byte("etcd:{a}")))
		if sweeps["hash"] != sweepsMax || sweeps["etcd:{a}"] != 1 {
			t.Errorf("the sweeps in progress are %v, want %d of hashes and one of the etcd", sweeps, sweepsMax)
		}
	})
}
