package client

import (
	"context"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// checkedRoundsMax is the number of rounds of requests after which a count starts again with a view. Without one, any write
// to the range would waste all its work.
const checkedRoundsMax = 3

// Count counts the keys that a Scan with the same options would return, as of one moment. It ignores Limit.
func (c *Client) Count(ctx context.Context, options ...ScanOption) (uint64, error) {
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	spec := newScanSpec(options)
	spec.warn(&c.mistakeLog, "Count")
	c.mistakeLog.warnIf(spec.limit > 0, "Count", "Count ignores Limit, and counts all keys of the range")
	s, err := c.newSweep(ctx, spec)
	var n uint64
	if err == nil {
		n, err = s.countTogether(ctx)
	}
	if err != nil {
		return 0, fmt.Errorf("count: %w", err)
	}
	return n, nil
}

// sweep runs a Count or a Clear in all shards that may have keys of a range, in no particular order.
type sweep struct {
	client   *Client
	spec     scanSpec
	shardMap *shardmap.Map
	// shards are the shards that may have keys of the scan.
	shards []uint32
	// moment is the highest reading of the hybrid logical clock in the responses so far. Clear records it.
	moment int64
}

func (c *Client) newSweep(ctx context.Context, spec scanSpec) (*sweep, error) {
	m, err := c.WaitMap(ctx)
	if err != nil {
		return nil, err
	}
	spec.reverse = false // The direction has only decided on which side of After the range lies.
	shards, err := spec.shards(m)
	return &sweep{client: c, spec: spec, shardMap: m, shards: shards}, err
}

// countTogether is count as of one moment, unless the options say otherwise.
func (s *sweep) countTogether(ctx context.Context) (total uint64, err error) {
	c := s.client
	if !needsSnapshot(c, s.shardMap, s.spec.readOptions) {
		return s.count(ctx)
	}
	err = readTogether(ctx, c, scopeOf(c, &s.spec, s.shards), func(at *Client) error {
		inSnapshot, err := at.newSweep(ctx, s.spec)
		if err == nil {
			total, err = inSnapshot.count(ctx)
		}
		return err
	})
	return total, err
}

func (s *sweep) count(ctx context.Context) (total uint64, err error) {
	err = s.run(ctx, s.countRequest, func(_ uint32, r *flotillav1.Result) { total += r.GetCount() })
	return total, err
}

func (s *sweep) countRequest(start []byte) *flotillav1.Request {
	q := s.spec.request(0 /* shard */, start, 0 /* limit */)
	q.Ops[0].GetScan().CountOnly = true
	return q
}

// run sends a request to each shard, and passes the results to the function visit. If a shard stops before its last key,
// run continues from there. For a count, several shards of one group (a run) share a request. If the node merges them, they
// also share a result.
func (s *sweep) run(
	ctx context.Context, newRequest func(start []byte) *flotillav1.Request, visit func(shard uint32, r *flotillav1.Result),
) error {
	// Each request covers a list of shards of one group. shardLists[i] is the list of requests[i].
	var shardLists [][]uint32
	var requests []*flotillav1.Request
	addRequest := func(groupShards []uint32, start []byte) {
		shardLists = append(shardLists, groupShards)
		requests = append(requests, shardscan.AddRun(newRequest(start), groupShards, 0 /* keysMax */))
	}
	addRuns := func(shards []uint32) {
		for _, run := range shardscan.Runs(s.shardMap, shards) {
			addRequest(run, s.spec.start)
		}
	}
	if isScan := newRequest(nil).Ops[0].GetScan() != nil; isScan {
		mergedRuns, others := shardscan.SplitByGroup(s.shardMap, s.shards)
		for _, run := range mergedRuns {
			q := shardscan.AddMergedRun(newRequest(s.spec.start), run, flotillav1.FurtherShards_MERGE_IF_ALL_FIT, shardscan.FewKeys(run))
			shardLists = append(shardLists, run)
			requests = append(requests, q)
		}
		addRuns(others)
	} else {
		for i := range s.shards {
			addRequest(s.shards[i:i+1], s.spec.start)
		}
	}
	for rounds := 0; len(requests) > 0; rounds++ {
		if rounds == checkedRoundsMax && isWithoutView(s.client) {
			return errNeedsView
		}
		sentLists := shardLists
		answers := s.client.doAll(ctx, requests)
		shardLists, requests = nil, nil
		for i, groupShards := range sentLists {
			pages, shardsDone, err := pagesOf(groupShards, answers[i])
			if err != nil {
				return err
			}
			s.moment = max(s.moment, answers[i].response.GetMoment())
			for _, page := range pages {
				visit(groupShards[page.Index], page.Result)
				if next := userKey(page.GetNext()); len(next) > 0 {
					addRequest(groupShards[page.Index:][:1], next)
				}
			}
			addRuns(groupShards[shardsDone:])
		}
	}
	return nil
}
