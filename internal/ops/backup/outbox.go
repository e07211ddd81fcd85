package backup

import (
	"bytes"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

const (
	// loadBytes is the approximate size of one request.
	loadBytes      = 512 << 10
	loadRecordsMax = 4096
	// outboxBytesMax limits the memory for each slice. At the limit, batches are sent before they are full.
	outboxBytesMax = 64 << 20 / slicesAtOnce
	// recordBytes is the approximate memory overhead of a record.
	recordBytes = 256
)

// outbox collects records for several shards, and sends them in large requests.
type outbox struct {
	send    func(shardmap.ShardID, []*flotillav1.LoadRecord) error
	batches map[shardmap.ShardID]*batch
	// bytes is the approximate memory use of all batches.
	bytes int
	// more is added to the limit outboxBytesMax.
	more int
}

// batch holds records for one shard.
type batch struct {
	records []*flotillav1.LoadRecord
	// bytes is the total size of the names and values.
	bytes int
}

// add queues a record, and sends its batch if that is full.
func (o *outbox) add(to shardmap.ShardID, r rebuild.Record) error {
	return o.queue(to, &flotillav1.LoadRecord{
		Name: bytes.Clone(r.Name), Type: uint32(r.Type), Value: bytes.Clone(r.Value), ExpireAt: r.Expires,
	})
}

// delete queues the deletion of a record.
func (o *outbox) delete(to shardmap.ShardID, name []byte) error {
	return o.queue(to, &flotillav1.LoadRecord{Name: bytes.Clone(name), Deleted: true})
}

func (o *outbox) queue(to shardmap.ShardID, r *flotillav1.LoadRecord) error {
	b := o.batches[to]
	if b == nil {
		b = new(batch)
		o.batches[to] = b
	}
	size := len(r.Name) + len(r.Value)
	b.records = append(b.records, r)
	b.bytes += size
	o.bytes += size + recordBytes
	switch {
	case b.bytes >= loadBytes || len(b.records) >= loadRecordsMax:
		return o.sendBatch(to)
	case o.bytes >= outboxBytesMax+o.more:
		return o.sendAll()
	}
	return nil
}

func (o *outbox) sendBatch(to shardmap.ShardID) error {
	b := o.batches[to]
	delete(o.batches, to)
	o.bytes -= b.bytes + len(b.records)*recordBytes
	return o.send(to, b.records)
}

// sendAll sends everything that was added.
func (o *outbox) sendAll() error {
	for to := range o.batches {
		if err := o.sendBatch(to); err != nil {
			return err
		}
	}
	return nil
}
