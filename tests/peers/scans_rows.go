package main

import (
	"context"
	"fmt"
	"math/rand/v2"
)

const (
	keysOfPrefix = 10
	// longRangeKeys is the limit of a long range. keysMin leaves room for it.
	longRangeKeys, keysMin = 2000, 10_000
	orderValueBytes        = 100
	// unscannedKeys is the number of keys after the orders. They are so many that the last of them are far from any scan.
	unscannedKeys = 100_000
	// pipelinedWrites is the number of commands in a call of the rows that write.
	pipelinedWrites = 50
)

// cacheState is the state in which a row needs the nodes.
type cacheState int

const (
	// cold nodes have been restarted.
	cold cacheState = iota + 1
	// warm nodes have served scans all over their keys.
	warm
	// tight nodes have been restarted with the least memory that they accept, and then warmed up.
	tight
)

// scanRow is one kind of work.
type scanRow struct {
	name, title string
	state       cacheState
	// call does the work once, and checks the number of keys that it has found.
	call func(*scanSide, context.Context) error
	// calls is the number of calls. If it is 0, they are repeated for the duration.
	calls int
	// prepare runs before the row, once for each call. It may be nil.
	prepare func(*scanSide) error
	// hasViews is true if another client opens views meanwhile, on the new side.
	hasViews bool
	// hasNeighbours is true if another client reads single keys meanwhile.
	hasNeighbours bool
	// writes is true if the calls only write.
	writes bool
	isYCSB bool
}

// scanRows lists the rows in the order in which they run. Rows that insert come after the row all.
var scanRows = []scanRow{
	{name: "cold-first", title: "after a restart: the first 5 prefixes", state: cold, call: (*scanSide).listPrefix, calls: 5, hasNeighbours: true},
	{name: "cold-next", title: "after a restart: the next 100", state: cold, call: (*scanSide).listPrefix, calls: 100, hasNeighbours: true},
	{name: "get", title: "one Get, for comparison", state: warm, call: (*scanSide).getOrder},
	{name: "prefix", title: "a prefix with 10 keys", state: warm, call: (*scanSide).listPrefix},
	{name: "limit", title: "a range with the limit 50", state: warm, call: (*scanSide).listShortRange},
	{name: "count", title: "Count of a prefix", state: warm, call: (*scanSide).countPrefix},
	{name: "keys", title: "KEYS of a prefix", state: warm, call: (*scanSide).redisKeys},
	{name: "match", title: "SCAN MATCH of a prefix", state: warm, call: (*scanSide).redisScan},
	{name: "mirror", title: "Mirror of a prefix", state: warm, call: (*scanSide).mirrorPrefix},
	{name: "clear", title: "a SET, and Clear of its prefix", state: warm, call: (*scanSide).setAndClear},
	{name: "long", title: "a range of 2,000 keys", state: warm, call: (*scanSide).listLongRange},
	{name: "all", title: "all keys", state: warm, call: (*scanSide).listAll},
	{name: "set-unscanned", title: "50 SETs into a range that nobody scans", state: warm, call: (*scanSide).overwriteUnscanned, writes: true},
	{name: "set-views", title: "the same beside 20 views a second", state: warm, call: (*scanSide).overwriteUnscanned, writes: true, hasViews: true},
	{name: "set-overwrite", title: "50 SETs into cached ranges: overwrites", state: warm, call: (*scanSide).overwriteOrders, writes: true},
	{name: "set-insert", title: "50 SETs into cached ranges: inserts", state: warm, call: (*scanSide).insertOrders, writes: true},
	{name: "first", title: "a client's first prefix", state: warm, call: (*scanSide).listFirstPrefix, calls: 200, prepare: (*scanSide).addClient},
	{name: "tight-prefix", title: "the names do not fit: a prefix", state: tight, call: (*scanSide).listPrefix, hasNeighbours: true},
	{name: "tight-limit", title: "the names do not fit: the limit 50", state: tight, call: (*scanSide).listShortRange, hasNeighbours: true},
	{name: "cold-e", title: "YCSB E after a restart: the first 100 calls", state: cold, call: (*scanSide).workloadE, calls: 100, isYCSB: true},
	{name: "e", title: "YCSB E", state: warm, call: (*scanSide).workloadE, isYCSB: true},
}

func orderPrefix(customer int) string { return fmt.Sprintf("orders/%07d/", customer) }

// orderKey ends with random digits, so that the names do not compress unusually well.
func orderKey(order int) string {
	return fmt.Sprintf("%s%016x", orderPrefix(order/keysOfPrefix), scramble(order))
}

func unscannedKey(record int) string { return fmt.Sprintf("unscanned/%07d", record) }

func (s *scanSide) randomPrefix() string { return orderPrefix(rand.N(s.options.keys / keysOfPrefix)) }

func (s *scanSide) randomOrder() string { return orderKey(rand.N(s.options.keys)) }

func (s *scanSide) getOrder(context.Context) error {
	return s.scanners.expect(1, "get", s.randomOrder())
}

func (s *scanSide) listPrefix(context.Context) error {
	return s.scanners.expect(keysOfPrefix, "prefix", s.randomPrefix())
}

func (s *scanSide) addClient() error { return s.scanners.expect(0, "connect", "-") }

func (s *scanSide) listFirstPrefix(context.Context) error {
	return s.scanners.expect(keysOfPrefix, "first", s.randomPrefix())
}

func (s *scanSide) listShortRange(context.Context) error {
	return s.scanners.expect(shortScanKeys, "range", s.randomOrder(), shortScanKeys)
}

func (s *scanSide) listLongRange(context.Context) error {
	return s.scanners.expect(longRangeKeys, "range", s.randomOrder(), longRangeKeys)
}

func (s *scanSide) listAll(context.Context) error {
	return s.scanners.expect(s.options.keys, "prefix", "orders/")
}

func (s *scanSide) countPrefix(context.Context) error {
	return s.scanners.expect(keysOfPrefix, "count", s.randomPrefix())
}

func (s *scanSide) mirrorPrefix(context.Context) error {
	return s.scanners.expect(keysOfPrefix, "mirror", s.randomPrefix())
}

func (s *scanSide) redisKeys(ctx context.Context) error {
	keys, err := s.redis.Keys(ctx, s.randomPrefix()+"*").Result()
	return checkFound(len(keys), keysOfPrefix, err)
}

func (s *scanSide) redisScan(ctx context.Context) error {
	found := 0
	keys := s.redis.Scan(ctx, 0, s.randomPrefix()+"*", 100).Iterator()
	for keys.Next(ctx) {
		found++
	}
	return checkFound(found, keysOfPrefix, keys.Err())
}

func (s *scanSide) setAndClear(ctx context.Context) error {
	prefix := s.randomPrefix() + "draft/"
	if err := s.write(ctx, newRecordValues(orderValueBytes), prefix+"1"); err != nil {
		return err
	}
	return s.scanners.expect(1, "clear", prefix)
}

func (s *scanSide) overwriteUnscanned(ctx context.Context) error {
	return s.writePipeline(ctx, func() string { return unscannedKey(unscannedKeys - 1 - rand.N(unscannedKeys/10)) })
}

func (s *scanSide) overwriteOrders(ctx context.Context) error {
	return s.writePipeline(ctx, s.randomOrder)
}

// insertOrders inserts between the prefixes, which so keep their number of keys.
func (s *scanSide) insertOrders(ctx context.Context) error {
	return s.writePipeline(ctx, func() string {
		return fmt.Sprintf("orders/%07d-%016x", rand.N(s.options.keys/keysOfPrefix), rand.Uint64())
	})
}

func (s *scanSide) writePipeline(ctx context.Context, nextKey func() string) error {
	keys := make([]string, pipelinedWrites)
	for i := range keys {
		keys[i] = nextKey()
	}
	return s.write(ctx, newRecordValues(orderValueBytes), keys...)
}

func (s *scanSide) workloadE(ctx context.Context) error {
	return s.ycsb.operate(ctx, ycsbWorkloadE)
}

// checkFound returns err, or else an error if a call has found a wrong number of keys.
func checkFound(found, want int, err error) error {
	if err == nil && found != want {
		return fmt.Errorf("found %d keys, want %d", found, want)
	}
	return err
}
