package client

import (
	"context"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Count counts the keys that a Scan with the same options would return. Limit and KeysOnly have no
// effect.
func (c *Client) Count(ctx context.Context, options ...ScanOption) (uint64, error) {
	n, err := c.sweep(ctx, options, func(s *scanSpec, shard shardmap.ShardID, start []byte) *flotillav1.Request {
		q := s.request(shard, start, 0)
		q.Ops[0].GetScan().CountOnly = true
		return q
	})
	if err != nil {
		return 0, fmt.Errorf("count: %w", err)
	}
	return n, nil
}

// Clear deletes the keys that a Scan with the same options would return. It is atomic within a shard,
// but not over several shards. Limit and KeysOnly have no effect.
//
// It returns how many keys there were just before. The number is 0 if the user may not read them, or if
// counting them takes more than half of the call's time.
func (c *Client) Clear(ctx context.Context, options ...ScanOption) (uint64, error) {
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	end, _ := ctx.Deadline()
	counting, stop := context.WithTimeout(ctx, time.Until(end)/2)
	n, _ := c.Count(counting, options...) // a shard deletes a range without looking at its keys
	stop()
	_, err := c.sweep(ctx, options, func(s *scanSpec, shard shardmap.ShardID, start []byte) *flotillav1.Request {
		if c.database == 0 && len(start) == 0 && c.Map().Level >= protocol.Level2 {
			start = []byte{0} // before all keys: a clear without any limit is for all databases
		}
		q := writeRequest(&flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Start: start, End: s.end, Prefix: s.prefix}}})
		q.Shard = uint64(shard)
		return q
	})
	if err != nil {
		return 0, fmt.Errorf("clear: %w", err)
	}
	return n, nil
}

// sweep sends a request to each shard of a scan and adds up the counts. A shard may stop before its
// last key. sweep then continues from there.
func (c *Client) sweep(ctx context.Context, options []ScanOption, ask func(s *scanSpec, shard shardmap.ShardID, start []byte) *flotillav1.Request) (uint64, error) {
	spec := newScanSpec(options)
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	m, err := c.WaitMap(ctx)
	if err != nil {
		return 0, err
	}
	shards, err := spec.shards(m)
	if err != nil {
		return 0, err
	}
	requests := make([]*flotillav1.Request, len(shards))
	for i, shard := range shards {
		requests[i] = ask(&spec, shard, spec.start)
	}
	total := uint64(0)
	for len(requests) > 0 {
		var more []*flotillav1.Request
		for i, a := range c.doAll(ctx, requests) {
			result, err := single(a)
			if err != nil {
				return total, err
			}
			total += result.GetCount()
			if next := plain(result.GetNext()); len(next) > 0 {
				more = append(more, ask(&spec, shardmap.ShardID(requests[i].GetShard()), next))
			}
		}
		requests = more
	}
	return total, nil
}
