package shardkv

import (
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// sessionClient is a client with one session. It numbers its writes separately for each shard. birth is the
// session's creation time, in Unix milliseconds.
type sessionClient struct {
	*testing.T
	id    uint64
	birth int64
	seqs  map[shardmap.ShardID]uint64
}

func newClient(t *testing.T, id uint64, birth int64) *sessionClient {
	return &sessionClient{T: t, id: id, birth: birth, seqs: make(map[shardmap.ShardID]uint64)}
}

// request returns the client's next write to the shard.
func (c *sessionClient) request(b *testServer, shard shardmap.ShardID, op *flotillav1.Op) *flotillav1.Request {
	c.seqs[shard]++
	seq := c.seqs[shard]
	return &flotillav1.Request{Id: seq, Group: uint64(b.id), Shard: uint64(shard), Ops: []*flotillav1.Op{op},
		Session: &flotillav1.Session{ClientId: c.id, BirthMs: c.birth, Seq: seq, Lowest: seq}}
}

func (c *sessionClient) write(b *testServer, shard shardmap.ShardID, op *flotillav1.Op) *flotillav1.Response {
	c.Helper()
	return b.wantCode(b.do(c.request(b, shard, op)), flotillav1.Code_OK)
}

func wirePutWithTTL(key string, ttl time.Duration) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key), Value: []byte("v"), TtlMs: ttl.Milliseconds()}}}
}

func (b *testServer) hasKey(shard shardmap.ShardID, key string) bool {
	b.Helper()
	q := &flotillav1.Request{Id: 1, Group: uint64(b.id), Shard: uint64(shard), Ops: []*flotillav1.Op{wireGet(key)}}
	return b.wantCode(b.do(q), flotillav1.Code_OK).Results[0].GetExisted()
}

// TestAllClocksAreAheadForSeconds sets the clocks of all nodes two hours ahead, writes to each group, and corrects the
// clocks five seconds later. Every client must still be able to write, also after restarts and shard moves.
func TestAllClocksAreAheadForSeconds(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		id := machine.MigrationID(0)
		move := func(source, target *testServer, shard shardmap.ShardID, generation uint64) {
			id++
			w.beginMove(target, source.id, shard, id, generation)
			w.waitUntil("the shard is served by the target", func() bool {
				return target.shard(shard).State == machine.ShardOwned && !target.isImporting(shard) && source.shard(shard).State == machine.ShardAbsent
			})
		}
		// Give each group one shard.
		move(a, b, 1 /* shard */, 1 /* generation */)
		owners := []*testServer{a, b}
		now := func() int64 { return time.Now().UnixMilli() }
		oldClient := newClient(w.T, 1, now())
		for shard, g := range owners {
			oldClient.write(g, shardmap.ShardID(shard), wirePut(keyIn(shardmap.ShardID(shard)), "v"))
		}

		for _, g := range owners {
			g.host.clockSkew.Store(2 * time.Hour.Milliseconds())
		}
		var increments []*flotillav1.Request
		for shard, g := range owners {
			q := oldClient.request(g, shardmap.ShardID(shard), wireIncr(fmt.Sprintf("{%s}n", keyIn(shardmap.ShardID(shard)))))
			g.wantCode(g.do(q), flotillav1.Code_OK)
			increments = append(increments, q)
			oldClient.write(g, shardmap.ShardID(shard), wirePutWithTTL(fmt.Sprintf("{%s}meanwhile", keyIn(shardmap.ShardID(shard))), time.Second))
		}
		time.Sleep(5 * time.Second)
		for _, g := range owners {
			g.host.clockSkew.Store(0)
		}

		nextID := uint64(100)
		check := func(when string) {
			t.Helper()
			for shard, g := range owners {
				shard := shardmap.ShardID(shard)
				nextID++
				shortLivedKey := fmt.Sprintf("{%s}%d", keyIn(shard), nextID)
				for _, c := range []*sessionClient{oldClient, newClient(w.T, nextID, now()), newClient(w.T, nextID+1000, now()+90_000)} {
					c.write(g, shard, wirePutWithTTL(shortLivedKey, time.Second))
				}
				if !g.hasKey(shard, shortLivedKey) || !g.hasKey(shard, keyIn(shard)) {
					t.Fatalf("%s: a key of shard %d is lost", when, shard)
				}
				time.Sleep(2 * time.Second)
				if g.hasKey(shard, shortLivedKey) {
					t.Errorf("%s: a key with a TTL of one second is still in shard %d", when, shard)
				}
			}
		}
		check("at once")
		for _, g := range owners {
			g.host.withLock(func() { g.host.replica.restart(t) })
		}
		check("after a restart")
		move(a, b, 0 /* shard */, 1 /* generation */)
		move(b, a, 1 /* shard */, 2 /* generation */)
		owners = []*testServer{b, a}
		check("after moves")
		for shard, g := range owners {
			q := increments[shard]
			q.Group = uint64(g.id)
			if r := b.do(q); g == b && r.GetCode() == flotillav1.Code_OK && !r.GetReplayed() {
				t.Errorf("a repeated write took effect again: %v", r)
			}
		}
		time.Sleep(2 * time.Hour)
		for shard, g := range owners {
			if g.hasKey(shardmap.ShardID(shard), fmt.Sprintf("{%s}meanwhile", keyIn(shardmap.ShardID(shard)))) {
				t.Errorf("a key of shard %d lives for more than the two hours that the clocks were off", shard)
			}
		}
	})
}

// TestAShardMovesToAGroupThatWasAhead briefly sets a group's clock two hours ahead, just before a shard moves to that
// group. The shard's keys must survive, and the source must serve them until the target can.
func TestAShardMovesToAGroupThatWasAhead(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		w.beginMove(b, a.id, 1 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("the target has a shard", func() bool { return b.shard(1).State == machine.ShardOwned && !b.isImporting(1) })
		for n := range 50 {
			c := &machine.Write{Shard: 1}
			for i := range 100 {
				c.Ops = append(c.Ops, machine.Op{Kind: machine.OpPut, Key: fmt.Append(nil, "k", n, "-", i), TTL: time.Hour.Milliseconds()})
			}
			b.host.commit(machine.EncodeCommand(c))
		}
		a.wantCode(a.do(newRequest(wirePutWithTTL(keyIn(0), time.Hour))), flotillav1.Code_OK)
		time.Sleep(time.Minute + 3*time.Second)

		b.host.clockSkew.Store(2 * time.Hour.Milliseconds())
		b.host.commit(machine.EncodeCommand(machine.TimeOnly{}))
		b.host.clockSkew.Store(0)
		startedAt := time.Now()
		w.beginMove(b, a.id, 0 /* shard */, 2 /* id */, 1 /* generation */)
		w.waitUntil("the shard is served by the target", func() bool { return b.shard(0).State == machine.ShardOwned })
		elapsed, pause := time.Since(startedAt), time.Duration(b.shard(0).PauseMicros)*time.Microsecond
		if elapsed > time.Second || pause == 0 || pause > 20*time.Millisecond {
			t.Errorf("the move took %v, and no group served the shard for %v; want at most 1 s, and a pause of up to 20 ms", elapsed, pause)
		}
		time.Sleep(time.Minute)
		if !b.hasKey(0, keyIn(0)) {
			t.Error("a key was lost in the move")
		}
	})
}

// TestARefusedClientReceivesTheTime checks that a client whose clock is wrong can write if it takes the time from
// the refusal.
func TestARefusedClientReceivesTheTime(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		for i, clockError := range []time.Duration{25 * time.Hour, 1000 * time.Hour} {
			c := newClient(t, uint64(i+1), time.Now().Add(clockError).UnixMilli())
			r := b.wantCode(b.do(c.request(b, 0, wirePut(keyIn(0), "v"))), flotillav1.Code_SESSION_EXPIRED)
			newClient(t, uint64(i+100), r.GetClockMs()).write(b, 0, wirePut(keyIn(0), "v"))
		}
	})
}

// TestSessionsEndWhenClocksAgree checks that a session ends only after the clock has shown it as expired for ten
// minutes, and that an idle group then writes nothing.
func TestSessionsEndWhenClocksAgree(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		c := newClient(t, 1, time.Now().UnixMilli())
		q := c.request(b, 0, wireIncr(keyIn(0)))
		b.wantCode(b.do(q), flotillav1.Code_OK)
		wantReplayed := func(when string) {
			t.Helper()
			if r := b.wantCode(b.do(q), flotillav1.Code_OK); !r.GetReplayed() {
				t.Fatalf("%s the write took effect again", when)
			}
		}
		// Each time, the clock is ahead for less than ten minutes.
		for range 3 {
			b.host.clockSkew.Store(2 * time.Hour.Milliseconds())
			time.Sleep(9 * time.Minute)
			b.host.clockSkew.Store(0)
			time.Sleep(time.Minute)
			wantReplayed("after wrong clocks")
		}
		time.Sleep(39 * time.Minute)
		wantReplayed("after 69 minutes")
		time.Sleep(15 * time.Minute)
		if r := b.wantCode(b.do(q), flotillav1.Code_SESSION_EXPIRED); r.GetClockMs() != time.Now().UnixMilli() {
			t.Errorf("the refusal has clock %d, want the current time", r.GetClockMs())
		}
		entries := b.host.committedEntries()
		time.Sleep(3 * time.Hour)
		if n := b.host.committedEntries() - entries; n != 0 {
			t.Errorf("an idle group committed %d entries, want 0", n)
		}
	})
}

// TestAnIdleGroupGetsRidOfExpiredKeys puts the group's time two hours ahead of the clock, so that many stored keys have
// expired. No client writes, so the leader has to remove them, and set the group's time back, on its own.
func TestAnIdleGroupGetsRidOfExpiredKeys(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.host.withLock(func() {
			var puts []machine.Command
			for i := range 5000 {
				puts = append(puts, &machine.Write{Ops: []machine.Op{{Kind: machine.OpPut, Key: fmt.Append(nil, "k", i), TTL: time.Hour.Milliseconds()}}})
			}
			now := b.host.GroupClock(0)
			b.host.replica.apply(now, puts...)
			b.host.replica.apply(now+2*time.Hour.Milliseconds(), machine.TimeOnly{})
		})
		time.Sleep(time.Minute)
		if due, groupTime, clock := b.server.group(b.id).machine.NextDue(), b.server.group(b.id).machine.owned.groupTime(), b.host.GroupClock(0); due < 1<<62 || groupTime > clock {
			t.Errorf("a key is due at %d, the group's time is %d, its clock %d; want no key due, and a time that is not ahead of the clock", due, groupTime, clock)
		}
		entries := b.host.committedEntries()
		time.Sleep(time.Hour)
		if n := b.host.committedEntries() - entries; n != 0 {
			t.Errorf("an idle group committed %d entries, want 0", n)
		}
	})
}
