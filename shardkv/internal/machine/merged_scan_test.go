package machine

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/names"
)

// scanRig is a rig with a cache of names. Its keys are in the shards that their names select.
type scanRig struct {
	*rig
	t        *testing.T
	caches   NameCaches
	sharding shardmap.Sharding
	now      int64
}

func newScanRig(t *testing.T, r *rig, shards, cacheBytes int) *scanRig {
	s := &scanRig{rig: r, t: t, sharding: shardmap.Sharding{Shards: shards}, now: epoch}
	s.caches.Budget.Resize(cacheBytes)
	r.machine.Names.Enable(&s.caches)
	r.assignShards(t, epoch, shards)
	r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Highest})
	return s
}

// write applies operations in one batch.
func (s *scanRig) write(ops ...Op) {
	var entries []entry
	for _, op := range ops {
		entries = append(entries, newEntry(s.now, plain(s.sharding.Shard(op.Key), op)))
	}
	s.apply(s.t, entries...)
}

func orderKey(n int) string { return fmt.Sprintf("orders/%06d", n) }

func (s *scanRig) fill(keys int) {
	ops := make([]Op, keys)
	for i := range ops {
		ops[i] = put(orderKey(i), "v")
	}
	s.write(ops...)
}

// source opens a view with all copies that the group serves. The test closes it at its end.
func (s *scanRig) source() MergeSource {
	view, err := s.replica.View()
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { view.Close() })
	source := MergeSource{Replica: s.replica, View: view, Index: s.index, Time: s.now, Sharding: s.sharding}
	for _, sh := range s.machine.sortedShards {
		if sh.State.Serves() {
			source.Copies = append(source.Copies, Copy{sh.ID, sh.Incarnation})
		}
	}
	source.ShardsAsked = len(source.Copies)
	return source
}

// run reads a page, and compares it with a scan of each shard.
func (s *scanRig) run(scan *MergedScan, source MergeSource) (MergedPage, bool) {
	s.t.Helper()
	page, ok, err := scan.Run(source)
	if err == nil && ok {
		err = scan.Verify(source, page)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return page, ok
}

// scan does what a server does for a request, and also returns the number of seeks.
func (s *scanRig) scan(span Span, onlyIfAllFit bool) (_ MergedPage, ok bool, seeks int) {
	s.t.Helper()
	before := s.caches.Seeks.Load()
	scan := NewMergedScan(&s.machine.Names, span, onlyIfAllFit)
	scan.Load(s.replica.View, s.sharding.Shards)
	page, ok := s.run(scan, s.source())
	return page, ok, int(s.caches.Seeks.Load() - before)
}

// TestAMergedScanIsLikeSingleScans reads random pages from tiny segments. Keys change between a load and its view, during
// the load, and after the view of the page was opened.
func TestAMergedScanIsLikeSingleScans(t *testing.T) {
	keysFound := uint64(0)
	for seed := range uint64(6) {
		random := rand.New(rand.NewPCG(seed, 2))
		s := newScanRig(t, newPebbleRig(t), 8, 3<<(10+seed))
		s.caches.UnitBytes = 1 + 300*int(seed%3)
		randomKey := func(db, lengthMin int) []byte {
			b := make([]byte, lengthMin+random.IntN(3))
			for i := range b {
				b[i] = "\x00ab\xff"[random.IntN(4)]
			}
			return keyname.InDatabase(db, b)
		}
		change := func() {
			s.now += 10
			switch key := string(randomKey(random.IntN(3), 1)); random.IntN(40) {
			case 0:
				s.write(Op{Kind: OpClear, Key: []byte(key)})
			case 1:
				s.write(put(key, string(make([]byte, 300<<10)))) // This value has pages.
			case 2, 3, 4, 5, 6, 7, 8, 9, 10, 11:
				s.write(del(key))
			default:
				op := put(key, key)
				op.TTL = random.Int64N(2) * 500
				s.write(op)
			}
		}
		for range 250 {
			db := random.IntN(3)
			span := Span{Prefix: randomKey(db, 0), Limit: 1 + random.Uint64N(12), Reverse: random.IntN(2) == 0}
			span.KeysOnly, span.CountOnly = random.IntN(4) > 0, random.IntN(6) == 0
			if random.IntN(2) == 0 {
				span.Prefix, span.Start = keyname.InDatabase(db, nil), randomKey(db, 0)
			}
			if random.IntN(4) == 0 {
				span.End = randomKey(db, 1)
			}
			scan := NewMergedScan(&s.machine.Names, span, random.IntN(4) == 0)
			if scan == nil {
				continue
			}
			older := s.source()
			change()
			scan.Load(func() (*statestore.View, error) {
				change()
				defer change()
				return s.replica.View()
			}, s.sharding.Shards)
			source := s.source()
			change()
			source.Time += 200 // Some keys have expired, but are still stored.
			source.Copies = slices.DeleteFunc(source.Copies, func(c Copy) bool { return c.Shard > 0 && random.IntN(8) == 0 })
			page, _ := s.run(scan, source)
			keysFound += page.Count
			s.run(scan, older)
		}
	}
	if keysFound < 1500 {
		t.Errorf("the scans have found only %d keys", keysFound)
	}
}

// wantAllCached fails unless the cache has the name of each stored key, in all copies.
func (s *scanRig) wantAllCached(after string) {
	s.t.Helper()
	cached, gap := s.machine.Names.list(uint64(s.index), zones, 1<<30)
	if !gap.IsEmpty() {
		s.t.Fatalf("after %s, %+v is not cached", after, gap)
	}
	it := s.replica.NewIter([]byte{kindValue}, []byte{kindValue + 1})
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if name := it.Key()[spaceBytes:]; !keyname.IsHidden(name) && !slices.Contains(cached, string(name)) {
			s.t.Errorf("after %s, the cache lacks %q", after, name)
		}
	}
}

func (s *scanRig) cacheAll() {
	for _, zone := range zones {
		s.machine.Names.load(s.replica.View, nameLoad{wanted: zone, namesMin: 1 << 30, worthCopies: 1 << 30})
	}
}

// TestEveryStoredKeyReachesTheCache tries the ways in which keys enter a copy. The last is code that does not know of
// the cache.
func TestEveryStoredKeyReachesTheCache(t *testing.T) {
	source := newRig(t)
	source.assignShards(t, epoch, 1)
	source.applyOne(t, epoch, &RaiseLevel{Level: protocol.Highest})
	source.applyOne(t, epoch, plain(0, put("copied/1", "v"), put("copied/2", "v")))
	s := &scanRig{rig: newRig(t), t: t, sharding: shardmap.Sharding{Shards: 1}, now: epoch}
	s.caches.Budget.Resize(1 << 20)
	s.machine.Names.Enable(&s.caches)
	s.apply(t, newEntry(epoch, &Birth{Generation: 1}, &RaiseLevel{Level: protocol.Highest}))

	x := &migration{source: source, target: s.rig, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1, Peer: rigGroup}}
	x.mustApplyStep(s.rig, t, MoveBeginImport, nil)
	x.mustApplyStep(source, t, MoveBeginExport, nil)
	x.copyPage(t, 1)
	s.cacheAll()
	s.wantAllCached("a load during an import")
	source.applyOne(t, epoch, plain(0, put("changed", "v")))
	x.handOver(t, 1)
	x.finish(t)
	s.wantAllCached("a move")

	s.write(put("put", "v"), incr("incr", 1), put("large", string(make([]byte, 300<<10))), put(string(keyname.InDatabase(3, []byte("k"))), "v"))
	s.applyOne(t, epoch, &Load{Write: *plain(0, put("loaded", "v"))})
	s.wantAllCached("writes")

	s.index++
	b := s.replica.NewBatch()
	if err := s.machine.Apply(b, Entry{Index: s.index, Term: 1, Stamp: epoch}, nil); err != nil {
		t.Fatal(err)
	}
	SetStored(b, 0, s.machine.shards[0].Incarnation, []byte("behind the machine's back"), Record{})
	s.machine.Finish(b)
	s.wantAllCached("the end of a batch")
	b.SetApplied(s.index, 1, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	s.wantAllCached("a commit that the machine does not know of yet")
	s.machine.Committed(s.index)

	if _, err := s.machine.Reload(s.replica); err != nil {
		t.Fatal(err)
	}
	if _, gap := s.machine.Names.list(names.Latest, zones, 1); gap.IsEmpty() {
		t.Error("names are still cached after a snapshot or a patch")
	}
}

// TestWhatAMergedScanCosts counts seeks and loaded names.
func TestWhatAMergedScanCosts(t *testing.T) {
	const shards, keys = 64, 12_000
	for _, reverse := range []bool{false, true} {
		s := newScanRig(t, newPebbleRig(t), shards, 1<<20)
		s.fill(keys)
		from := func(n int) Span {
			if reverse {
				return Span{Prefix: []byte("orders/"), End: []byte(orderKey(keys - n)), Limit: 20, Reverse: true}
			}
			return Span{Prefix: []byte("orders/"), Start: []byte(orderKey(n)), Limit: 20}
		}
		check := func(what string, span Span, onlyIfAllFit bool, wantKeys uint64, seeksMax int) {
			t.Helper()
			if page, _, seeks := s.scan(span, onlyIfAllFit); page.Count != wantKeys || seeks > seeksMax {
				t.Errorf("%s (reverse: %v) found %d keys with %d seeks, want %d with at most %d", what, reverse, page.Count, seeks, wantKeys, seeksMax)
			}
		}
		check("a large prefix", Span{Prefix: []byte("orders/"), Limit: 2 * shards, Reverse: reverse}, true, 0, 4)
		if n := s.caches.Budget.Stats().Names; n != 0 {
			t.Errorf("a large prefix has loaded %d names", n)
		}
		check("a miss", from(6000), false, 20, shards+1)
		if n := s.caches.Budget.Stats().Names; n < 4*shards || n > 24*shards {
			t.Errorf("the first load has read %d names, want some for each of %d shards", n, shards)
		}
		check("a hit", from(6100), false, 20, 0)
		for n := 0; n < keys; n += 200 {
			s.scan(from(n), false)
		}
		if loads := s.caches.Budget.Stats().Loads; loads > 6 {
			t.Errorf("all names took %d loads, want fewer and larger ones", loads)
		}
		check("a small prefix", Span{Prefix: []byte("orders/00123"), Limit: 2 * shards, Reverse: reverse}, true, 10, 0)

		// Deleted keys cost look-ups only once, however many segments they fill.
		var deletes []Op
		for n := 100; n < keys-100; n++ {
			deletes = append(deletes, del(orderKey(n)))
		}
		s.write(deletes...)
		check("a range with deleted keys", from(90), false, 20, shards)
		check("the same range again", from(90), false, 20, shards+1)
		check("the same range a third time", from(90), false, 20, 0)

		s.caches.Budget.Resize(0)
		scan := NewMergedScan(&s.machine.Names, from(0), false /* onlyIfAllFit */)
		before := s.caches.Seeks.Load()
		scan.Load(s.replica.View, shards/2-1)
		if page, _ := s.run(scan, s.source()); page.Count != 20 || s.caches.Seeks.Load()-before > shards {
			t.Errorf("a scan without a load found %d keys with %d seeks", page.Count, s.caches.Seeks.Load()-before)
		}
	}
}

// TestALargePageReadsFewNames checks that the shards do not each give a whole page of names.
func TestALargePageReadsFewNames(t *testing.T) {
	const shards, limit = 64, 200
	s := newScanRig(t, newRig(t), shards, 1<<20)
	s.fill(shards * limit)
	for _, reverse := range []bool{false, true} {
		for _, loads := range []bool{false, true} {
			s.machine.Names.Release()
			before := s.caches.NamesRead.Load()
			scan := NewMergedScan(&s.machine.Names, Span{Prefix: []byte("orders/"), Limit: limit, Reverse: reverse}, false /* onlyIfAllFit */)
			if loads {
				scan.Load(s.replica.View, shards)
			}
			if page, _ := s.run(scan, s.source()); page.Count != limit || s.caches.NamesRead.Load()-before > 10*limit {
				t.Errorf("found %d keys, and read %d names", page.Count, s.caches.NamesRead.Load()-before)
			}
		}
	}
}

func TestAShortScanDoesNoLongWork(t *testing.T) {
	s := newScanRig(t, newRig(t), 8, 1<<20)
	s.fill(100)
	span := Span{Prefix: []byte("orders/"), Limit: 10}
	scan := NewMergedScan(&s.machine.Names, span, false /* onlyIfAllFit */)
	check := func(what string, want error) {
		source := s.source()
		source.LookUpsMax = 12
		if _, _, err := scan.Run(source); !errors.Is(err, want) {
			t.Errorf("%s: got the error %v, want %v", what, err, want)
		}
	}
	check("without cached names", ErrNotShort)
	s.cacheAll()
	check("with cached names", nil)
	if !scan.IsShort(12) || NewMergedScan(&s.machine.Names, span, true /* onlyIfAllFit */).IsShort(12) {
		t.Error("want the first keys to be short, and a scan that will be declined not to be")
	}
	s.write(del(orderKey(0)), del(orderKey(1)), del(orderKey(2)))
	check("with deleted keys", ErrNotShort)
}

// TestALoadIsBoundedByAnyKeys puts all keys into one shard, before and after the start of a scan.
func TestALoadIsBoundedByAnyKeys(t *testing.T) {
	const shards = 16
	s := newScanRig(t, newRig(t), shards, 1<<20)
	var ops []Op
	for n := range 4000 {
		ops = append(ops, put(fmt.Sprintf("{tag}%04d", n), "v"))
	}
	s.write(ops...)
	for _, reverse := range []bool{false, true} {
		s.machine.Names.Release()
		span := Span{Start: []byte("{tag}2000"), Limit: 300}
		if reverse {
			span = Span{End: []byte("{tag}2000"), Limit: 300, Reverse: true}
		}
		page, _, seeks := s.scan(span, false)
		if loaded := s.caches.Budget.Stats().Names; page.Count != 300 || seeks > shards+1 || loaded > 600 {
			t.Errorf("found %d keys with %d seeks, and loaded %d names", page.Count, seeks, loaded)
		}
	}
}

func TestAMergedScanSkipsNoDamagedKey(t *testing.T) {
	for _, isCached := range []bool{false, true} {
		for _, reverse := range []bool{false, true} {
			s := newScanRig(t, newRig(t), 8, 1<<20)
			s.fill(100)
			if isCached {
				s.cacheAll()
			}
			key := []byte(orderKey(55))
			shard := s.machine.shards[s.sharding.Shard(key)]
			stored := valueKey(shard.ID, shard.Incarnation, key)
			s.model.Damage(s.replica.ID(), stored, append(bytes.Clone(stored), 0))
			for prefix, wantDamage := range map[string]bool{"orders/00005": true, "orders/00001": false} {
				scan := NewMergedScan(&s.machine.Names, Span{Prefix: []byte(prefix), Limit: 20, Reverse: reverse}, false /* onlyIfAllFit */)
				scan.Load(s.replica.View, 8)
				if page, _, err := scan.Run(s.source()); statestore.IsDamage(err) != wantDamage || (err == nil && page.Count != 10) {
					t.Errorf("%s (cached: %v, reverse: %v): got %d keys and the error %v", prefix, isCached, reverse, page.Count, err)
				}
			}
		}
	}
}
