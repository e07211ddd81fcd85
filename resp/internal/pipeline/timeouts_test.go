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
	timeAt := func(seconds float64) time.Time { return begin.Add(time.Duration(seconds * float64(time.Second))) }
	p := timeouts{fullTimeout: full}
	expectLeft := func(shards []shardmap.ShardID, received float64, bulk bool, want time.Duration) {
		t.Helper()
		if got := p.left(shards, len(shards) > 1, timeAt(received), bulk); got != want {
			t.Errorf("a command on the shards %v that was received after %v s has %v left, want %v", shards, received, got, want)
		}
	}
	expectLeft(one, 0, false, full)
	expectLeft(one, 0, true, 4*full)
	p.learn(timeAt(10), one, false, flotillav1.Code_NO_QUORUM)
	expectLeft(one, 0, false, 0)
	expectLeft(one, 4, false, 0)
	expectLeft(one, 5, false, 5*time.Second)
	expectLeft(one, 10, false, full)
	expectLeft(one, 10.5, false, full)
	expectLeft(one, 0, true, 5*time.Second)
	expectLeft(one, 10, true, 4*full)
	expectLeft(both, 0, false, 0)
	expectLeft(two, 0, false, full)
	p.learn(timeAt(11), one, false, flotillav1.Code_INVALID)
	expectLeft(one, 0, false, full)

	p.learn(timeAt(20), both, true, flotillav1.Code_UNKNOWN)
	expectLeft(both, 10, false, 0)
	// The other shard may have caused the failure.
	expectLeft(two, 10, false, full)
	p.forget(timeAt(20))
	expectLeft(both, 10, false, 0)
	p.forget(timeAt(21))
	if len(p.lastTimeouts) > 0 {
		t.Errorf("old failures are never forgotten: %v", p.lastTimeouts)
	}
}
