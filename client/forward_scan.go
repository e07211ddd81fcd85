package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// This file serves a scan of all shards for a gRPC caller that does not route requests itself. It builds each page of
// results in three steps: the keys, the sizes of their values, and then the values that fit. If each shard sent its first
// values at once, a single request could fill the memory.

// A page of all shards has the same limits as that of one shard.
const (
	forwardedKeysDefault = 1_000
	forwardedKeysMax     = 10_000
	// forwardedBytesMax limits the keys of a page, and separately its values.
	forwardedBytesMax = 1 << 20
)

// forwardedReadsMax limits the concurrent reads for one page. All callers of a node share its client.
const forwardedReadsMax = 256

// scanSpec returns the options of the request's only operation, which is a scan. They leave out the values.
func (f forwarding) scanSpec() scanSpec {
	q := f.request
	scan := q.Ops[0].GetScan()
	spec := scanSpec{start: scan.Start, end: scan.End, prefix: scan.Prefix, reverse: scan.Reverse, keysOnly: true, onlyShard: allShards}
	spec.readOptions = []ReadOption{readOption{consistency: q.Consistency, staleness: time.Duration(q.StalenessMs) * time.Millisecond}}
	if q.Follower {
		spec.readOptions = append(spec.readOptions, Follower())
	}
	return spec
}

// count counts the keys of the scan's whole range.
func (f forwarding) count(ctx context.Context) (*flotillav1.Response, error) {
	s, err := f.client.newSweep(ctx, f.scanSpec())
	if err != nil {
		return nil, err
	}
	n, err := s.countTogether(ctx)
	return &flotillav1.Response{Compared: true, Results: []*flotillav1.Result{{Count: n}}}, err
}

// scan returns one page of all shards, as of one moment.
func (f forwarding) scan(ctx context.Context) (response *flotillav1.Response, err error) {
	c, spec := f.client, f.scanSpec()
	m, err := c.WaitMap(ctx)
	if err != nil {
		return nil, err
	}
	if !needsSnapshot(c, m, spec.readOptions) {
		return f.scanPage(ctx)
	}
	err = readTogether(ctx, c, scopeOf(c, &spec, nil), func(at *Client) (err error) {
		f.client = at
		response, err = f.scanPage(ctx)
		return err
	})
	return response, err
}

// scanPage reads the page. Its Next is a key that existed during the scan.
func (f forwarding) scanPage(ctx context.Context) (*flotillav1.Response, error) {
	scan, spec := f.request.Ops[0].GetScan(), f.scanSpec()
	keysMax := int(min(cmp.Or(scan.Limit, forwardedKeysDefault), forwardedKeysMax))
	spec.limit = keysMax + 1
	result, keyBytes := new(flotillav1.Result), 0
	err := f.client.scan(ctx, spec, func(item Item) bool {
		if len(result.Pairs) == keysMax || keyBytes >= forwardedBytesMax {
			result.Next = []byte(item.Key)
			return false
		}
		pair := &flotillav1.KeyValue{Key: []byte(item.Key), Version: item.Version, Type: uint32(item.Type)}
		if !item.Expires.IsZero() {
			pair.ExpireAtMs = item.Expires.UnixMilli()
		}
		result.Pairs = append(result.Pairs, pair)
		keyBytes += len(item.Key)
		return true
	})
	if err != nil && !errors.Is(err, errScanStopped) {
		return nil, err
	}
	if !scan.KeysOnly {
		page := valuePage{client: f.client, options: spec.readOptions, result: result}
		if err := page.fill(ctx); err != nil {
			return nil, err
		}
	}
	result.Count = uint64(len(result.Pairs))
	response := &flotillav1.Response{Compared: true, Results: []*flotillav1.Result{result}}
	if size, limit := uint64(response.SizeVT()), f.request.ReplyBytes; limit > 0 && size > limit {
		return &flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: size}, nil
	}
	return response, nil
}

// valuePage adds the values to a page of names.
type valuePage struct {
	client  *Client
	options []ReadOption
	result  *flotillav1.Result
}

// fill reads the values, and ends the page before the first one that does not fit. As in the page of a single shard, only
// strings have a value, and large ones have a type that tells the caller to read them separately.
func (p valuePage) fill(ctx context.Context) error {
	filledCount, valueBytes := 0, int64(0)
	for batch := range slices.Chunk(p.result.Pairs, forwardedReadsMax) {
		n, err := p.fillBatch(ctx, batch, valueBytes)
		if err != nil {
			return err
		}
		filledCount += n
		if n < len(batch) {
			p.result.Next = batch[n].Key
			break
		}
		for _, pair := range batch {
			valueBytes += int64(len(pair.Value))
		}
	}
	isDeleted := func(pair *flotillav1.KeyValue) bool { return pair.Version == 0 }
	p.result.Pairs = slices.DeleteFunc(p.result.Pairs[:filledCount], isDeleted)
	return nil
}

// fillBatch reads the values of the first pairs, as far as they fit a page that already has valueBytes. It returns the
// number of these pairs. The first value of a page always fits.
func (p valuePage) fillBatch(ctx context.Context, pairs []*flotillav1.KeyValue, valueBytes int64) (n int, err error) {
	sizes, err := p.read(ctx, pairs, true /* noValue */)
	if err != nil {
		return 0, err
	}
	var wanted []*flotillav1.KeyValue
	for ; n < len(pairs); n++ {
		if pairs[n].Type != uint32(TypeString) || sizes[n] == 0 {
			continue
		}
		if valueBytes > 0 && valueBytes+sizes[n] > forwardedBytesMax {
			break
		}
		valueBytes += sizes[n]
		wanted = append(wanted, pairs[n])
	}
	_, err = p.read(ctx, wanted, false /* noValue */)
	return n, err
}

// read brings pairs up to date. With noValue, it returns the sizes of their values instead of reading them.
func (p valuePage) read(ctx context.Context, pairs []*flotillav1.KeyValue, noValue bool) (sizes []int64, err error) {
	requests := make([]*flotillav1.Request, len(pairs))
	for i, pair := range pairs {
		requests[i] = readRequest(p.options, getOp(pair.Key))
		requests[i].Ops[0].GetGet().NoValue = noValue
		requests[i].ReplyBytes = 2 * limits.ValueBytesMax
	}
	sizes = make([]int64, len(pairs))
	for i, a := range p.client.doAll(ctx, requests) {
		pair := pairs[i]
		if a.response.GetNeedBytes() > 0 {
			// The key has become a large string since its size was read.
			pair.Type = largestring.Type
			continue
		}
		r, err := singleResult(a)
		if err != nil {
			return nil, err
		}
		pair.Value = r.GetValue()
		pair.Version = r.GetVersion()
		pair.ExpireAtMs = r.GetExpireAtMs()
		pair.Type = r.GetType()
		sizes[i] = r.GetNumber()
	}
	return sizes, nil
}
