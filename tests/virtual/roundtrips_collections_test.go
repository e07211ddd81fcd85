package virtual

import "testing"

func TestRoundTripsOfCollections(t *testing.T) { checkRoundTrips(t, collectionTrips) }

// pendingEntry makes a stream whose group g has one pending entry and one new entry.
const pendingEntry = "MULTI; XADD $a 1 f 1; XADD $a 2 f 1; XGROUP CREATE $a g 0; XREADGROUP GROUP g c COUNT 1 STREAMS $a >; EXEC"

var collectionTrips = []tripRow{
	{"Hash.All", 1, 2, func(l *tripLab) { l.ok(l.kv.Hash(l.a).All(l.ctx)) }},
	{"Hash.Delete", 1, 2, given("HSET $a f 1", func(l *tripLab) { l.ok(l.kv.Hash(l.a).Delete(l.ctx, "f")) })},
	{"Hash.Get", 1, 2, given("HSET $a f 1", func(l *tripLab) { l.ok(l.kv.Hash(l.a).Get(l.ctx, "f")) })},
	{"Hash.Incr", 1, 2, func(l *tripLab) { l.ok(l.kv.Hash(l.a).Incr(l.ctx, "f", 1)) }},
	{"Hash.Len", 1, 2, func(l *tripLab) { l.ok(l.kv.Hash(l.a).Len(l.ctx)) }},
	{"Hash.MultiGet", 1, 2, func(l *tripLab) { l.ok(l.kv.Hash(l.a).MultiGet(l.ctx, "f", "g")) }},
	{"Hash.MultiPut", 1, 2, func(l *tripLab) { l.ok(l.kv.Hash(l.a).MultiPut(l.ctx, map[string][]byte{"f": nil, "g": nil})) }},
	{"Hash.Put", 1, 2, func(l *tripLab) { l.ok(l.kv.Hash(l.a).Put(l.ctx, "f", nil)) }},

	{"List.Len", 1, 2, func(l *tripLab) { l.ok(l.kv.List(l.a).Len(l.ctx)) }},
	{"List.PopLeft", 1, 2, given("RPUSH $a 1 2", func(l *tripLab) { l.ok(l.kv.List(l.a).PopLeft(l.ctx)) })},
	{"List.PopLeftWait", 1, 2, given("RPUSH $a 1 2", func(l *tripLab) { l.ok(l.kv.List(l.a).PopLeftWait(l.ctx)) })},
	{"List.PopRight", 1, 2, given("RPUSH $a 1 2", func(l *tripLab) { l.ok(l.kv.List(l.a).PopRight(l.ctx)) })},
	{"List.PopRightWait", 1, 2, given("RPUSH $a 1 2", func(l *tripLab) { l.ok(l.kv.List(l.a).PopRightWait(l.ctx)) })},
	{"List.PushLeft", 1, 2, func(l *tripLab) { l.ok(l.kv.List(l.a).PushLeft(l.ctx, []byte("1"))) }},
	{"List.PushRight", 1, 2, func(l *tripLab) { l.ok(l.kv.List(l.a).PushRight(l.ctx, []byte("1"))) }},
	{"List.Range", 1, 2, func(l *tripLab) { l.ok(l.kv.List(l.a).Range(l.ctx, 0, -1)) }},
	{"List.Trim", 1, 2, given("RPUSH $a 1 2", func(l *tripLab) { l.ok(l.kv.List(l.a).Trim(l.ctx, 0, 0)) })},
	{"List.PopLeftWait, from the push", 2, 4, wakes("RPUSH $a 1", func(l *tripLab) { l.ok(l.kv.List(l.a).PopLeftWait(l.ctx)) })},

	{"Set.Add", 1, 2, func(l *tripLab) { l.ok(l.kv.Set(l.a).Add(l.ctx, "m")) }},
	{"Set.Has", 1, 2, func(l *tripLab) { l.ok(l.kv.Set(l.a).Has(l.ctx, "m")) }},
	{"Set.Len", 1, 2, func(l *tripLab) { l.ok(l.kv.Set(l.a).Len(l.ctx)) }},
	{"Set.Members", 1, 2, func(l *tripLab) { l.ok(l.kv.Set(l.a).Members(l.ctx)) }},
	{"Set.Remove", 1, 2, given("SADD $a m", func(l *tripLab) { l.ok(l.kv.Set(l.a).Remove(l.ctx, "m")) })},

	{"SortedSet.Add", 1, 2, func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).Add(l.ctx, "m", 1)) }},
	{"SortedSet.Incr", 1, 2, func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).Incr(l.ctx, "m", 1)) }},
	{"SortedSet.Len", 1, 2, func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).Len(l.ctx)) }},
	{"SortedSet.Range", 1, 2, func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).Range(l.ctx, 0, -1)) }},
	{"SortedSet.RangeByScore", 1, 2, func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).RangeByScore(l.ctx, 0, 9, 10)) }},
	{"SortedSet.Rank", 1, 2, given("ZADD $a 1 m", func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).Rank(l.ctx, "m")) })},
	{"SortedSet.Remove", 1, 2, given("ZADD $a 1 m", func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).Remove(l.ctx, "m")) })},
	{"SortedSet.Score", 1, 2, given("ZADD $a 1 m", func(l *tripLab) { l.ok(l.kv.SortedSet(l.a).Score(l.ctx, "m")) })},

	{"Stream.Add", 1, 2, func(l *tripLab) { l.ok(l.kv.Stream(l.a).Add(l.ctx, map[string][]byte{"f": nil})) }},
	{"Stream.LastID", 1, 2, func(l *tripLab) { l.ok(l.kv.Stream(l.a).LastID(l.ctx)) }},
	{"Stream.Len", 1, 2, func(l *tripLab) { l.ok(l.kv.Stream(l.a).Len(l.ctx)) }},
	{"Stream.Range", 1, 2, func(l *tripLab) { l.ok(l.kv.Stream(l.a).Range(l.ctx, "-", "+", 10)) }},
	{"Stream.Read", 1, 2, given("XADD $a 1 f 1", func(l *tripLab) { l.ok(l.kv.Stream(l.a).Read(l.ctx, "0", 10)) })},
	{"Stream.Trim", 1, 2, given("XADD $a 1 f 1", func(l *tripLab) { l.ok(l.kv.Stream(l.a).Trim(l.ctx, 0)) })},

	{"StreamGroup.Ack", 1, 2, given(pendingEntry, func(l *tripLab) { l.ok(l.kv.Stream(l.a).Group("g").Ack(l.ctx, "1-0")) })},
	{"StreamGroup.Claim", 1, 2, given(pendingEntry, func(l *tripLab) { l.ok(l.kv.Stream(l.a).Group("g").Claim(l.ctx, "d", 0, 10)) })},
	{"StreamGroup.Create", 1, 2, func(l *tripLab) { l.ok(l.kv.Stream(l.a).Group("g").Create(l.ctx, "0")) }},
	{"StreamGroup.Read", 1, 2, given(pendingEntry, func(l *tripLab) { l.ok(l.kv.Stream(l.a).Group("g").Read(l.ctx, "c", 10)) })},
}
