package pipeline

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestTimeouts checks that a command that has waited behind a failed one gets the rest of its time, if that is enough
// for another attempt. A command that is received later gets the full time. Other shards are not affected.
func TestTimeouts(t *testing.T) {
	const full = 10 * time.Second
	one, two, both := []shardmap.ShardID{1}, []shardmap.ShardID{2}, []shardmap.ShardID{1, 2}
	begin := time.Now()
	at := func(seconds float64) time.Time { return begin.Add(time.Duration(seconds * float64(time.Second))) }
	p := timeouts{full: full}
	left := func(shards []shardmap.ShardID, received float64, bulk bool, want time.Duration) {
		t.Helper()
		if got := p.left(shards, len(shards) > 1, at(received), bulk); got != want {
			t.Errorf("a command on the shards %v that was received after %v s has %v left, want %v", shards, received, got, want)
		}
	}
	left(one, 0, false, full)
	left(one, 0, true, 4*full)
	p.learn(at(10), one, false, flotillav1.Code_NO_QUORUM)
	left(one, 0, false, 0)
	left(one, 4, false, 0)
	left(one, 5, false, 5*time.Second)
	left(one, 10, false, full)
	left(one, 10.5, false, full)
	left(one, 0, true, 5*time.Second)
	left(one, 10, true, 4*full)
	left(both, 0, false, 0)
	left(two, 0, false, full)
	p.learn(at(11), one, false, flotillav1.Code_INVALID)
	left(one, 0, false, full)

	p.learn(at(20), both, true, flotillav1.Code_UNKNOWN)
	left(both, 10, false, 0)
	// The other shard may have caused the failure.
	left(two, 10, false, full)
	p.forget(at(20))
	left(both, 10, false, 0)
	p.forget(at(21))
	if len(p.lost) > 0 {
		t.Errorf("old failures are never forgotten: %v", p.lost)
	}
}
