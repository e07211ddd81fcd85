package main

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

// dataset is a number of records whose values follow from their numbers, so that they can be checked. The values do not
// compress.
type dataset struct {
	records, valueBytes int
	key                 func(record int) string
}

func (d dataset) value(record int) []byte {
	buffer := randomBytes()
	offset := record * d.valueBytes % (len(buffer) - d.valueBytes)
	return buffer[offset : offset+d.valueBytes]
}

// bytes returns the size of all keys and values. It assumes that the keys are equally long.
func (d dataset) bytes() int { return d.records * (len(d.key(0)) + d.valueBytes) }

// load writes all records. A batch that fails is sent again, because a server may refuse writes while it compacts.
func (d dataset) load(ctx context.Context, r redis.Cmdable) error {
	return d.inBatches(func(first, end int) error {
		return retry(ctx, "load", func(ctx context.Context) error {
			pipeline := r.Pipeline()
			for record := first; record < end; record++ {
				pipeline.Set(ctx, d.key(record), d.value(record), 0 /* no expiry */)
			}
			_, err := pipeline.Exec(ctx)
			return err
		})
	})
}

// check reads all records, and returns an error if one is missing or wrong.
func (d dataset) check(ctx context.Context, r redis.Cmdable) error {
	return d.inBatches(func(first, end int) error {
		pipeline := r.Pipeline()
		var replies []*redis.StringCmd
		for record := first; record < end; record++ {
			replies = append(replies, pipeline.Get(ctx, d.key(record)))
		}
		// Each reply carries its own error.
		pipeline.Exec(ctx)
		for i, reply := range replies {
			value, err := reply.Bytes()
			if err := d.checkValue(first+i, value, err); err != nil {
				return err
			}
		}
		return nil
	})
}

// checkValue returns an error unless a read of the record has succeeded with the right value.
func (d dataset) checkValue(record int, value []byte, readErr error) error {
	if readErr != nil {
		return fmt.Errorf("read %s: %w", d.key(record), readErr)
	}
	if !bytes.Equal(value, d.value(record)) {
		return fmt.Errorf("%s has a wrong value", d.key(record))
	}
	return nil
}

// inBatches divides the records into batches, and calls f for several of them at a time.
func (d dataset) inBatches(f func(first, end int) error) error {
	const workers, batchBytes, batchRecordsMax = 8, 500_000, 1000
	batchRecords := min(max(1, batchBytes/d.valueBytes), batchRecordsMax)
	var claimed atomic.Int64
	return inParallel(workers, func(int) error {
		for {
			first := int(claimed.Add(int64(batchRecords))) - batchRecords
			if first >= d.records {
				return nil
			}
			if err := f(first, min(first+batchRecords, d.records)); err != nil {
				return err
			}
		}
	})
}
