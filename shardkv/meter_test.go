package shardkv

import (
	"fmt"
	"math"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// meterRequest returns a request for one key of a shard.
func meterRequest(shard shardmap.ShardID, key string, isWrite bool, bytes int) *requests.Request {
	ops := []machine.Op{{Kind: machine.OpGet, Key: []byte(key)}}
	r := &requests.Request{Shard: shard, Bytes: bytes, Read: machine.Query{Ops: ops}}
	if isWrite {
		r.Write = &machine.Write{Shard: shard, Ops: ops}
		r.Read = machine.Query{}
	}
	return r
}

// simulate counts perSecond requests in each of the given seconds, and reads the load every two seconds. It returns the
// last load.
func (m *meter) simulate(now *time.Time, seconds int, perSecond int, request func(i int) *requests.Request) (lastLoad *flotillav1.GroupLoad) {
	for second := range seconds {
		for i := range perSecond {
			m.count(request(second*perSecond+i), shardmap.Sharding{Shards: 1024})
		}
		*now = now.Add(time.Second)
		if second%2 == 1 {
			lastLoad = m.load(2 /* group */, 7 /* term */, *now, true /* withHotKeys */)
		}
	}
	return lastLoad
}

// TestRatesFollowTheRequests checks that reported rates are right soon after a start or a
// change.
func TestRatesFollowTheRequests(t *testing.T) {
	m, now := new(meter), time.Unix(1000, 0)
	if m.load(2 /* group */, 7 /* term */, now, false /* withHotKeys */) != nil {
		t.Error("a new meter reports a load, want nil")
	}
	isNear := func(got, want uint64) bool { return math.Abs(float64(got)-float64(want)) <= 0.1*float64(want) }
	mixedRequest := func(i int) *requests.Request { return meterRequest(700, "k", i%4 == 0, 100) }
	got := m.simulate(&now, 4 /* seconds */, 400 /* perSecond */, mixedRequest)
	if got == nil || len(got.Shards) != 1 || got.MeasuredMs != 4000 {
		t.Fatalf("after four seconds the load is %v, want one shard measured for 4000 ms", got)
	}
	if s := got.Shards[0]; s.Shard != 700 || !isNear(s.ReadsPerS, 300) || !isNear(s.WritesPerS, 100) || !isNear(s.BytesPerS, 40_000) {
		t.Errorf("the load is %v, want about 300 reads, 100 writes and 40,000 bytes a second", s)
	}
	m.simulate(&now, 30 /* seconds */, 400 /* perSecond */, mixedRequest)
	got = m.simulate(&now, 40 /* seconds */, 40 /* perSecond */, mixedRequest)
	if s := got.Shards[0]; !isNear(s.ReadsPerS, 35) && !isNear(s.ReadsPerS, 30) {
		t.Errorf("after forty seconds with 30 reads a second the load is %v, want about that rate", s)
	}
	got = m.simulate(&now, 120 /* seconds */, 0 /* perSecond */, nil)
	if len(got.Shards) != 0 || got.RequestsPerS != 0 {
		t.Errorf("after two minutes without requests the load is %v, want none", got)
	}
	got = m.simulate(&now, 60 /* seconds */, 10 /* perSecond */, func(i int) *requests.Request { return meterRequest(shardmap.ShardID(i%200), "k", i%4 == 0, 1) })
	if len(got.Shards) != 0 || math.Abs(got.RequestsPerS-10) > 0.1 {
		t.Errorf("with 10 requests a second on 200 shards the load is %v, want only their sum", got)
	}
}

// TestANewLeaderBeginsAnew checks that a new leader does not report load from an earlier term.
func TestANewLeaderBeginsAnew(t *testing.T) {
	m, now := new(meter), time.Unix(1000, 0)
	m.simulate(&now, 10 /* seconds */, 400 /* perSecond */, func(int) *requests.Request { return meterRequest(1, "k", true /* isWrite */, 1) })
	if got := m.load(2 /* group */, 8 /* term */, now, false /* withHotKeys */); got != nil {
		t.Errorf("in a new term the load is %v, want nil", got)
	}
	now = now.Add(time.Second)
	if got := m.load(2 /* group */, 8 /* term */, now, false /* withHotKeys */); got == nil || got.MeasuredMs != 1000 || len(got.Shards) != 0 {
		t.Errorf("a second into the new term the load is %v, want one without shards", got)
	}
}

// TestTheHottestKeysAreNamed checks that the meter finds the hot keys among thousands of cold ones, even if requests
// arrive in a fixed rotation.
func TestTheHottestKeysAreNamed(t *testing.T) {
	m, now := new(meter), time.Unix(1000, 0)
	got := m.simulate(&now, 20 /* seconds */, 4000 /* perSecond */, func(i int) *requests.Request {
		switch i % 8 {
		case 0, 1:
			return meterRequest(3, "hot", true /* isWrite */, 1)
		case 2:
			return meterRequest(3, string(keyname.Page([]byte("hot"), 1, 0)), true /* isWrite */, 1)
		case 3:
			return meterRequest(3, "warm", false /* isWrite */, 1)
		}
		return meterRequest(3, fmt.Sprint("cold", i), false /* isWrite */, 1)
	})
	keys := got.GetShards()[0].HotKeys
	if len(keys) < 2 || string(keys[0].Key) != "hot" || string(keys[1].Key) != "warm" {
		t.Fatalf("the hottest keys are %v, want hot and warm", keys)
	}
	for i, want := range []float64{0.375, 0.125} {
		if share := keys[i].Share; math.Abs(share-want) > 0.06 {
			t.Errorf("%s has %.2f of the requests, want %.2f", keys[i].Key, share, want)
		}
	}
	if len(keys) > 2 && keys[2].Share > 0.05 {
		t.Errorf("a rarely requested key is reported as %v, want a share of at most 0.05", keys[2])
	}
	got = m.simulate(&now, 60 /* seconds */, 4000 /* perSecond */, func(int) *requests.Request { return meterRequest(3, "new", true /* isWrite */, 1) })
	if keys := got.Shards[0].HotKeys; len(keys) == 0 || string(keys[0].Key) != "new" {
		t.Errorf("a minute later the hottest keys are %v, want the key \"new\" first", keys)
	}
	m.simulate(&now, 120 /* seconds */, 1 /* perSecond */, func(int) *requests.Request { return meterRequest(3, "new", true /* isWrite */, 1) })
	if m.shard(3, 1024).keys.Load() != nil {
		t.Error("the meter still tracks the keys of a cold shard")
	}
}

// TestOperationsAreCounted checks that the meter counts operations, not requests. It must also track the keys of a
// shard that gets few requests with large values.
func TestOperationsAreCounted(t *testing.T) {
	m, now := new(meter), time.Unix(1000, 0)
	tenReads := meterRequest(4, "first", false /* isWrite */, 1000)
	for range 9 {
		tenReads.Read.Ops = append(tenReads.Read.Ops, machine.Op{Kind: machine.OpGet, Key: []byte("second")})
	}
	got := m.simulate(&now, 20 /* seconds */, 100 /* perSecond */, func(int) *requests.Request { return tenReads }).Shards[0]
	if got.ReadsPerS < 950 || got.ReadsPerS > 1050 {
		t.Errorf("100 requests of 10 reads each were counted as %d reads a second, want about 1000", got.ReadsPerS)
	}
	if len(got.HotKeys) != 2 || string(got.HotKeys[0].Key) != "second" || math.Abs(got.HotKeys[0].Share-0.9) > 0.05 {
		t.Errorf("the hottest keys are %v, want two, led by \"second\" with a share of 0.9", got.HotKeys)
	}
	got = new(meter).simulate(&now, 60 /* seconds */, 16 /* perSecond */, func(int) *requests.Request { return meterRequest(5, "large", false /* isWrite */, 256<<10) }).Shards[0]
	if got.ReadsPerS != 16 || len(got.HotKeys) != 1 || string(got.HotKeys[0].Key) != "large" {
		t.Errorf("16 large reads a second were reported as %v, want that rate and one hot key", got)
	}
}

// TestCountingAllocatesNothing checks that counting a request does not allocate once the shard's meter exists.
func TestCountingAllocatesNothing(t *testing.T) {
	m, now := new(meter), time.Unix(1000, 0)
	r := meterRequest(3, "hot", true /* isWrite */, 1)
	m.simulate(&now, 4 /* seconds */, 4000 /* perSecond */, func(int) *requests.Request { return r })
	if n := testing.AllocsPerRun(1000, func() { m.count(r, shardmap.Sharding{Shards: 1024}) }); n != 0 {
		t.Errorf("counting a request took %v allocations, want 0", n)
	}
}
