package backup

import (
	"fmt"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// TestMemoryDoesNotGrowWithTheShards restores one shard into a thousand shards.
func TestMemoryDoesNotGrowWithTheShards(t *testing.T) {
	const records, shards = 1000, 1000
	queuedBytes, peak, sent := 0, 0, make(map[string]bool)
	o := outbox{batches: make(map[shardmap.ShardID]*batch), send: func(shard shardmap.ShardID, records []*flotillav1.LoadRecord) error {
		for _, r := range records {
			queuedBytes -= len(r.GetValue())
			sent[fmt.Sprint(shard, string(r.GetName()))] = true
		}
		return nil
	}}
	value := make([]byte, 200<<10)
	for i := range records {
		queuedBytes += len(value)
		if err := o.add(shardmap.ShardID(i%shards), rebuild.Record{Name: fmt.Append(nil, " ", i), Value: value}); err != nil {
			t.Fatal(err)
		}
		peak = max(peak, queuedBytes)
	}
	if err := o.sendAll(); err != nil || o.bytes != 0 || queuedBytes != 0 {
		t.Errorf("after sendAll, the outbox counts %d bytes and %d are unsent (error: %v), want none", o.bytes, queuedBytes, err)
	}
	if peak > outboxBytesMax {
		t.Errorf("%d bytes waited at once, more than %d", peak, outboxBytesMax)
	}
	for i := range records {
		if !sent[fmt.Sprint(i%shards, " ", i)] {
			t.Fatalf("record %d was not sent to shard %d", i, i%shards)
		}
	}
}
