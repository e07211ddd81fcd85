//go:build process && long

package crowds

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/tests/internal/crowd"
)

// TestLimits sends the largest requests of docs/reference/limits.md, one after another, to nodes with 2 GiB.
func TestLimits(t *testing.T) {
	if *memoryMiB < 2048 {
		t.Skip("SKIPPED: make run NAME=crowds/limits runs it")
	}
	w := newWorld(t)
	w.SetSetting("balancing", "off") // A huge transaction starts over whenever one of its shards moves.
	ctx, cancel := context.WithTimeout(w.ctx, 10*crowd.Timeout)
	defer cancel()
	redis := newRedisClient(w.RESP(0))
	defer redis.Close()
	check := func(what string, err error) {
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
		t.Logf("%s: peak %d MiB", what, w.peakMiB(t))
	}
	largest := bytes.Repeat([]byte("v"), limits.StringBytesMax)
	rest := largest[:limits.RequestBytesMax-len(largest)-1<<10]

	check("the largest request in Go", errorOf(w.kv.Batch(ctx, client.PutOp("{a}1", largest), client.PutOp("{a}2", rest))))
	check("the largest Redis command", redis.MSet(ctx, "{a}2", largest, "b", rest).Err())
	check("the largest string in Go", errorOf(w.kv.Get(ctx, "{a}1")))
	check("the largest Redis reply", redis.Get(ctx, "{a}2").Err())
	check("the largest element", redis.RPush(ctx, "list", largest).Err())
	check("a write that returns it", redis.LMove(ctx, "list", "other", "LEFT", "LEFT").Err())
	const swap = "local a, b = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2]) redis.call('MSET', KEYS[1], b, KEYS[2], a) return {a, b}"
	check("the most changes and results", errorOf(w.kv.Do(ctx, "EVAL", swap, 2, "{a}1", "{a}2")))

	multi := redis.TxPipeline()
	for i := range limits.RequestOpsMax {
		multi.Set(ctx, fmt.Sprint("key:", i), "v", 0)
	}
	check("the most operations", errorOf(multi.Exec(ctx)))
	check("a count, which waits until the transaction is applied", errorOf(w.kv.Count(ctx)))
	check("KEYS", redis.Keys(ctx, "*").Err())
}
