package sampling

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
)

// fillSmall stores a few keys of each sort, and records that belong to no key.
func fillSmall(w *world) {
	for i := range 300 {
		w.set(0, fmt.Sprintf("user:%d:name", i), 20)
		w.set(3, fmt.Sprintf("user:%d", i), 10)
	}
	w.set(0, "img:logo", 100_000)
	w.set(0, "\xff\xff:last", 5)
	w.list(3, "queue:\x00jobs", 3000, 100)
	w.list(0, "queue:short", 3, 10)
	w.list(0, "queue:wide", 1, 20_000)
	w.list(0, "\xff\xff:list", 200, 100)
	w.build(0, "img:video", func(_ *keyspace.Space, k *keyspace.Key) { k.SetBytes([]byte(strings.Repeat("v", 600_000)), 0) })
	w.build(0, "img:zeros", func(_ *keyspace.Space, k *keyspace.Key) { k.SetBytes(make([]byte, 400_000), 0) })
	w.build(0, "img:once", func(s *keyspace.Space, k *keyspace.Key) {
		k.SetBytes(make([]byte, 5000), 0)
		s.Receipt(k.Name(), []byte("id")).Keep([]byte("reply"), 5000)
	})
	w.etcd("kube", 500)
	w.etcd("empty", 0)
	w.list(0, "deleted:list", 1000, 100)
	w.delete(0, "deleted:list")
	w.write(append(keyname.OwnershipPrefix(), "lease"...), keyspace.KindOwnership, []byte("hidden"))
}

// listing checks that the rows of a report are exact, and returns their names.
func (w *world) listing(r *flotillav1.UsageReport, queryPrefix string) string {
	w.t.Helper()
	var names []string
	for _, row := range slices.Concat(r.Databases, r.Prefixes) {
		keys, size := w.truth(int(row.Database), max(prefixOf(row), queryPrefix))
		if !r.Exact || row.Keys != keys || row.Bytes != size || row.KeysMargin+row.BytesMargin > 0 {
			w.t.Errorf("got %v, exact %v; want exactly %d keys and %d bytes", row, r.Exact, keys, size)
		}
		names = append(names, fmt.Sprintf("%d/%s", row.Database, prefixOf(row)))
	}
	return strings.Join(names, " ")
}

func TestSmallDataIsCountedExactly(t *testing.T) {
	inWorld(t, func(w *world) {
		fillSmall(w)
		for _, place := range []string{"the write buffer", "files"} {
			r := w.report(request(&flotillav1.GetUsageRequest{Limit: 7}), CostDefault)
			want := "0/ 3/ 0/etcd:{kube} 0/etcd:{empty} 0/img: 3/queue: 0/\xff\xff: 0/queue: 0/user: 3/user:"
			if got := w.listing(r, ""); got != want || int(r.Total.Keys) != len(w.sizes) {
				t.Errorf("in %s: got %d keys and the rows %q, want %d and %q", place, r.Total.Keys, got, len(w.sizes), want)
			}
			var largest []string
			for _, k := range r.Largest[:5] {
				largest = append(largest, fmt.Sprintf("%d/%s %s %d", k.Database, k.Key, k.Type, k.Elements))
				if name := keyname.InDatabase(int(k.Database), k.Key); int(k.Bytes) != w.sizes[string(name)] || int(k.Shard) != shardOf(name) {
					t.Errorf("in %s: got %v, want %d bytes in shard %d", place, k, w.sizes[string(name)], shardOf(name))
				}
			}
			wantLargest := []string{"0/img:video string 0", "0/img:zeros string 0", "3/queue:\x00jobs list 3000", "0/img:logo string 0", "0/etcd:{kube} etcd 0"}
			if !slices.Equal(largest, wantLargest) {
				t.Errorf("in %s: the largest keys are %q, want %q", place, largest, wantLargest)
			}
			w.flush()
		}
	})
}

func TestAQueryNarrowsTheKeys(t *testing.T) {
	inWorld(t, func(w *world) {
		fillSmall(w)
		for _, test := range []struct {
			database     *uint32
			prefix, want string
		}{
			{new(uint32(3)), "", "3/ 3/queue: 3/user:"},
			{nil, "que", "0/ 3/ 3/queue: 0/queue:"},
			{nil, "queue:\x00", "3/"},
			{new(uint32(0)), "\xff", "0/ 0/\xff\xff:"},
			{nil, "etcd:{k", "0/etcd:{kube}"},
			{nil, string(keyname.OtherDatabasesPrefix()), ""},
			{new(uint32(9)), "", ""},
		} {
			r := w.report(request(&flotillav1.GetUsageRequest{Database: test.database, Prefix: []byte(test.prefix)}), CostDefault)
			if got := w.listing(r, test.prefix); got != test.want {
				t.Errorf("prefix %q: got the rows %q, want %q", test.prefix, got, test.want)
			}
		}
	})
}

func TestOnlyReadableKeysCount(t *testing.T) {
	inWorld(t, func(w *world) {
		fillSmall(w)
		for i := range 20_000 {
			w.set(0, fmt.Sprint("secret:", i), 10)
		}
		for rules, want := range map[string]uint64{
			"db=3\n~*":                                301,
			"~user:1*\n~user:12*\n%W~img:*":           2 * 111,
			"~queue:*s\n(db=0 %R~img:l* ~etcd:{k*)":   3,
			"db=0\n~queue:*\n(db=3 ~user:7)\n(~img:)": 3,
			"": 0,
		} {
			q := request(new(flotillav1.GetUsageRequest))
			q.KeyRules = append([]byte{}, rules...)
			// The budget is too small for the keys of others, so the result is exact only if it skips them.
			r := w.report(q, 1)
			if !r.Exact || r.Total.Keys != want || r.KeysRead != want || len(r.Largest) != min(int(want), tally.LimitDefault) {
				t.Errorf("%q: got %v, want exactly %d keys", rules, r, want)
			}
		}
	})
}

func TestOnlyTheAskedShardsCount(t *testing.T) {
	inWorld(t, func(w *world) {
		fillSmall(w)
		q := request(nil)
		q.Groups[0].Shards = []uint32{9, shardCount + 1, 2}
		var want [shardCount]uint64
		for name, size := range w.sizes {
			want[shardOf([]byte(name))] += uint64(size)
		}
		sample := w.sample(w.t.Context(), q, CostDefault)
		got := sample.Groups[0]
		if !slices.Equal(got.Shards, []uint32{2, 9}) || !slices.Equal(got.Bytes, []uint64{want[2], want[9]}) || sample.Tree.Sum.Bytes != float64(want[2]+want[9]) {
			t.Errorf("got %v and the sum %v, want the shards 2 and 9 with %d and %d bytes", got, sample.Tree.Sum, want[2], want[9])
		}
	})
}

func TestALongNameIsCut(t *testing.T) {
	inWorld(t, func(w *world) {
		w.set(1, strings.Repeat("long:", 13_000), 1)
		r := w.report(request(nil), CostDefault)
		if k := r.Largest[0]; len(k.Key) != tally.NameBytesMax || !k.Truncated || k.Bytes != 65_001 || k.Type != "string" {
			t.Errorf("got a %s with a name of %d bytes, truncated %v, and %d bytes in all", k.Type, len(k.Key), k.Truncated, k.Bytes)
		}
	})
}

func TestACancelledSampleCountsNothing(t *testing.T) {
	inWorld(t, func(w *world) {
		fillSmall(w)
		ctx := &endsAfter{Context: w.t.Context(), checks: 100}
		sample := w.sample(ctx, request(nil), CostDefault)
		if g := sample.Groups[0]; g.Problem == "" || len(g.Shards) > 0 || sample.Tree.Sum != nil || ctx.checks < -5 {
			t.Errorf("got %v after %d further checks, want only a problem, at once", sample, -ctx.checks)
		}
	})
}

// endsAfter is a context that is cancelled after its error has been checked a number of times.
type endsAfter struct {
	context.Context
	checks int
}

func (c *endsAfter) Err() error {
	if c.checks--; c.checks < 0 {
		return context.Canceled
	}
	return nil
}

// fillSkewed stores prefixes whose keys differ much in number and size. One has all its keys in one shard.
func fillSkewed(w *world) {
	for i := range 60_000 {
		w.set(0, fmt.Sprintf("user:%d:name", i), 10+i%7*i%200)
	}
	for i := range 15_000 {
		w.set(0, fmt.Sprint("{tenant}:", i), 300)
		w.set(2, fmt.Sprint("session/", i), 40)
	}
	for i := range 200 {
		w.set(0, fmt.Sprint("img:", i), 30_000)
	}
	for i := range 900 {
		w.list(0, fmt.Sprint("feed:", i), 18+i%10*i%10*4, 500)
	}
	w.set(7, "config:only", 10)
	w.list(0, "queue:jobs", 4000, 1000)
}

// checkMargins takes samples of skewed data, and compares them with the truth. Their budget is far below the usual one.
// It returns the share of the figures whose margins miss the truth.
func (w *world) checkMargins(stage string, cost int, totalMarginMax float64) (missedShare float64) {
	w.t.Helper()
	const samples = 4
	truths := make(map[string][2]uint64)
	var figures, misses int
	var totalBytes, meanBytes, meanMargin float64
	for _, size := range w.sizes {
		totalBytes += float64(size)
	}
	for range samples {
		r := w.report(request(nil), cost)
		if r.Exact || r.KeysRead > uint64(5*cost) {
			w.t.Fatalf("%s: read %d keys, exact %v; want a small sample", stage, r.KeysRead, r.Exact)
		}
		if k := r.Largest[0]; string(k.Key) != "queue:jobs" || int(k.Bytes) != w.sizes["queue:jobs"] {
			w.t.Errorf("%s: the largest key is %v", stage, k)
		}
		if db := r.Databases[len(r.Databases)-1]; db.Database != 7 || db.Keys != 1 || db.KeysMargin != 0 {
			w.t.Errorf("%s: the last database is %v, want the one key of database 7", stage, db)
		}
		meanBytes += float64(r.Total.Bytes) / samples
		meanMargin += float64(r.Total.BytesMargin) / samples
		for _, row := range slices.Concat(r.Databases, r.Prefixes) {
			name := fmt.Sprintf("%d/%s", row.Database, row.Prefix)
			if _, isKnown := truths[name]; !isKnown {
				keys, size := w.truth(int(row.Database), string(row.Prefix))
				truths[name] = [2]uint64{keys, size}
			}
			for i, figure := range [][2]uint64{{row.Keys, row.KeysMargin}, {row.Bytes, row.BytesMargin}} {
				if figures++; math.Abs(float64(figure[0])-float64(truths[name][i])) > float64(figure[1]) {
					misses++
					w.t.Logf("%s: got %v, but the truth is %v", stage, row, truths[name])
				}
			}
		}
	}
	w.t.Logf("%s: %d of %d figures miss; the mean total is %.3f ± %.3f of the truth", stage, misses, figures, meanBytes/totalBytes, meanMargin/totalBytes)
	if meanMargin > totalMarginMax*totalBytes || math.Abs(meanBytes-totalBytes) > meanMargin || len(truths) > 12 {
		w.t.Errorf("%s: got %d rows; want few, a margin below %v, and no bias", stage, len(truths), totalMarginMax)
	}
	return float64(misses) / float64(figures)
}

func TestTheMarginsHold(t *testing.T) {
	inWorld(t, func(w *world) {
		fillSkewed(w)
		missed := w.checkMargins("partly in the write buffer", 12_000, 0.25)
		w.flush()
		missed += w.checkMargins("in files", 12_000, 0.12)
		missed += w.checkMargins("in regions", 4096, 0.8)
		for i := range 60_000 {
			if i%20 != 0 {
				w.delete(0, fmt.Sprintf("user:%d:name", i))
			}
		}
		for i := range 400 {
			w.delete(0, fmt.Sprint("feed:", 2*i))
		}
		missed += w.checkMargins("with deletions in the write buffer", 8000, 0.6)
		w.flush()
		missed += w.checkMargins("with deletions in files", 8000, 0.6)
		if missed /= 5; missed > 0.05 {
			t.Errorf("%.1f%% of the figures miss the truth, want at most 1 in 20", 100*missed)
		}
	})
}

// TestALargeKeyIsFoundAmongManyWithPages has too many keys with pages to visit each.
func TestALargeKeyIsFoundAmongManyWithPages(t *testing.T) {
	for name, elementBytes := range map[string]int{"values in tables": 500, "separated values": 100_000} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				for i := range 2000 {
					w.list(0, fmt.Sprint("feed:", i), 20, 500)
				}
				w.flush()
				name := "zebra"
				for shardOf([]byte(name)) != shardCount-1 {
					name += "!"
				}
				w.list(0, name, 10_000_000/elementBytes, elementBytes)
				for _, place := range []string{"the write buffer", "files"} {
					sample := w.sample(w.t.Context(), request(nil), 4096)
					if k := sample.Largest[0]; string(k.Key) != name || int(k.Bytes) != w.sizes[name] || sample.KeysRead > 1000 {
						t.Errorf("in %s: the largest of %d keys that were read is %v", place, sample.KeysRead, k)
					}
					sizes := sample.Groups[0].Bytes
					if others := sizes[:shardCount-1]; slices.Min(others) < 500_000 || slices.Max(others) > 4_000_000 || sizes[shardCount-1] < 10_000_000 {
						t.Errorf("in %s: the shards have the sizes %v, want about 1.3 MB, and 10 MB more in the last", place, sizes)
					}
					w.flush()
				}
			})
		})
	}
}
