package client

import (
	"context"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
)

// Count counts the keys that a Scan with the same options would return. Limit and KeysOnly have no
// effect.
func (c *Client) Count(ctx context.Context, options ...ScanOption) (uint64, error) {
	n, err := c.sweep(ctx, options, func(s *scanSpec, start []byte) *flotillav1.Request {
		q := s.request(0 /* shard */, start, 0 /* limit */)
		q.Ops[0].GetScan().CountOnly = true
		return q
	})
	if err != nil {
		return 0, fmt.Errorf("count: %w", err)
	}
	return n, nil
}

// Clear deletes the keys that a Scan with the same options would return. It is atomic within a shard, but not over
// several shards. Limit and KeysOnly have no effect. From feature level 4 on, a Clear of all keys does not delete keys
// of TypeEtcd.
//
// It returns how many of these keys existed just before the deletion. The number is 0 if the user may not read them, or
// if counting them takes more than half of the call's time.
func (c *Client) Clear(ctx context.Context, options ...ScanOption) (uint64, error) {
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	deadline, _ := ctx.Deadline()
	countCtx, stop := context.WithTimeout(ctx, time.Until(deadline)/2)
	// Count separately, because a shard deletes a range without looking at its keys.
	n, _ := c.Count(countCtx, options...)
	stop()
	_, err := c.sweep(ctx, options, func(s *scanSpec, start []byte) *flotillav1.Request {
		if c.database == 0 && len(start) == 0 && c.Map().Level >= protocol.Level2 {
			// A clear without bounds would affect all databases, so start at the smallest possible key.
			start = []byte{0}
		}
		return writeRequest(&flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Start: start, End: s.end, Prefix: s.prefix}}})
	})
	if err != nil {
		return 0, fmt.Errorf("clear: %w", err)
	}
	return n, nil
}

// sweep runs an operation in each shard of a scan and adds up the counts. A shard may stop before its
// last key. sweep then continues from there.
func (c *Client) sweep(ctx context.Context, options []ScanOption, newRequest func(s *scanSpec, start []byte) *flotillav1.Request) (uint64, error) {
	spec := newScanSpec(options)
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	m, err := c.WaitMap(ctx)
	if err != nil {
		return 0, err
	}
	shards, err := spec.shards(m)
	if err != nil {
		return 0, err
	}
	// Each request covers a list of shards of one group. shardLists[i] is the list of requests[i].
	var shardLists [][]uint32
	var requests []*flotillav1.Request
	addRequest := func(groupShards []uint32, start []byte) {
		shardLists = append(shardLists, groupShards)
		requests = append(requests, shardscan.AddRun(newRequest(&spec, start), groupShards, 0 /* keysMax */))
	}
	for isScan := newRequest(&spec, nil).Ops[0].GetScan() != nil; len(shards) > 0; {
		groupShards := shards[:1]
		if isScan {
			groupShards, _ = shardscan.CutRun(m, shards)
		}
		addRequest(groupShards, spec.start)
		shards = shards[len(groupShards):]
	}
	total := uint64(0)
	for len(requests) > 0 {
		sentLists := shardLists
		answers := c.doAll(ctx, requests)
		shardLists, requests = nil, nil
		for i, groupShards := range sentLists {
			pages, shardsDone, err := pagesOf(groupShards, answers[i])
			if err != nil {
				return total, err
			}
			for _, page := range pages {
				total += page.GetCount()
				if next := userKey(page.GetNext()); len(next) > 0 {
					addRequest(groupShards[page.Index:][:1], next)
				}
			}
			if shardsDone < len(groupShards) {
				addRequest(groupShards[shardsDone:], spec.start)
			}
		}
	}
	return total, nil
}
