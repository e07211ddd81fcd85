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
	const fullTimeout = 10 * time.Second
	firstShard, secondShard, bothShards := []shardmap.ShardID{1}, []shardmap.ShardID{2}, []shardmap.ShardID{1, 2}
	startTime := time.Now()
	timeAt := func(seconds float64) time.Time { return startTime.Add(time.Duration(seconds * float64(time.Second))) }
	p := timeouts{fullTimeout: fullTimeout}
	// expectLeft checks the time left for a command that was received receivedSecond seconds after the start.
	expectLeft := func(shards []shardmap.ShardID, receivedSecond float64, isBulk bool, want time.Duration) {
		t.Helper()
		if got := p.timeLeft(shards, len(shards) > 1, timeAt(receivedSecond), isBulk); got != want {
			t.Errorf("a command on the shards %v that was received after %v s has %v left, want %v", shards, receivedSecond, got, want)
		}
	}
	expectLeft(firstShard, 0, false /* isBulk */, fullTimeout)
	expectLeft(firstShard, 0, true /* isBulk */, 4*fullTimeout)
	p.recordOutcome(timeAt(10), firstShard, false /* isCrossShard */, flotillav1.Code_NO_QUORUM)
	expectLeft(firstShard, 0, false /* isBulk */, 0)
	expectLeft(firstShard, 4, false /* isBulk */, 0)
	expectLeft(firstShard, 5, false /* isBulk */, 5*time.Second)
	expectLeft(firstShard, 10, false /* isBulk */, fullTimeout)
	expectLeft(firstShard, 10.5, false /* isBulk */, fullTimeout)
	expectLeft(firstShard, 0, true /* isBulk */, 5*time.Second)
	expectLeft(firstShard, 10, true /* isBulk */, 4*fullTimeout)
	expectLeft(bothShards, 0, false /* isBulk */, 0)
	expectLeft(secondShard, 0, false /* isBulk */, fullTimeout)
	p.recordOutcome(timeAt(11), firstShard, false /* isCrossShard */, flotillav1.Code_INVALID)
	expectLeft(firstShard, 0, false /* isBulk */, fullTimeout)

	p.recordOutcome(timeAt(20), bothShards, true /* isCrossShard */, flotillav1.Code_UNKNOWN)
	expectLeft(bothShards, 10, false /* isBulk */, 0)
	// The other shard may have caused the failure.
	expectLeft(secondShard, 10, false /* isBulk */, fullTimeout)
	p.forget(timeAt(20))
	expectLeft(bothShards, 10, false /* isBulk */, 0)
	p.forget(timeAt(21))
	if len(p.lastTimeouts) > 0 {
		t.Errorf("old failures are never forgotten: %v", p.lastTimeouts)
	}
}
