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
	// outboxBytesMax limits the memory of one outbox. A restore has an outbox for each slice in progress. At the limit,
	// batches are sent before they are full.
	outboxBytesMax = 64 << 20 / SlicesAtOnce
	// recordOverheadBytes is the approximate memory overhead of a record.
	recordOverheadBytes = 256
)

// outbox collects the records (keys, and parts of large values) that are to be written to a cluster, and sends them in
// large requests, each for one shard.
type outbox struct {
	send    func(shardmap.ShardID, []*flotillav1.LoadRecord) error
	batches map[shardmap.ShardID]*batch
	// bytes is the approximate memory use of all batches.
	bytes int
	// extraBytesMax is added to the limit outboxBytesMax.
	extraBytesMax int
}

// batch holds records for one shard.
type batch struct {
	records []*flotillav1.LoadRecord
	// bytes is the total size of the names and values.
	bytes int
}

// add queues a record, and sends its batch if that is full.
func (o *outbox) add(shard shardmap.ShardID, r rebuild.Record) error {
	return o.queue(shard, &flotillav1.LoadRecord{
		Name: bytes.Clone(r.Name), Type: uint32(r.Type), Value: bytes.Clone(r.Value), ExpireAt: r.Expires,
	})
}

// delete queues the deletion of a record.
func (o *outbox) delete(shard shardmap.ShardID, name []byte) error {
	return o.queue(shard, &flotillav1.LoadRecord{Name: bytes.Clone(name), Deleted: true})
}

func (o *outbox) queue(shard shardmap.ShardID, r *flotillav1.LoadRecord) error {
	b := o.batches[shard]
	if b == nil {
		b = new(batch)
		o.batches[shard] = b
	}
	size := len(r.Name) + len(r.Value)
	b.records = append(b.records, r)
	b.bytes += size
	o.bytes += size + recordOverheadBytes
	switch {
	case b.bytes >= loadBytes || len(b.records) >= loadRecordsMax:
		return o.sendBatch(shard)
	case o.bytes >= outboxBytesMax+o.extraBytesMax:
		return o.sendAll()
	}
	return nil
}

func (o *outbox) sendBatch(shard shardmap.ShardID) error {
	b := o.batches[shard]
	delete(o.batches, shard)
	o.bytes -= b.bytes + len(b.records)*recordOverheadBytes
	return o.send(shard, b.records)
}

// sendAll sends everything that was added.
func (o *outbox) sendAll() error {
	for shard := range o.batches {
		if err := o.sendBatch(shard); err != nil {
			return err
		}
	}
	return nil
}
