package virtual

import (
	"errors"
	"iter"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
)

func TestRoundTripsOfOtherGoCalls(t *testing.T) { checkRoundTrips(t, otherCallTrips) }

var otherCallTrips = []tripRow{
	{"Client.Append", 1, 2, func(l *tripLab) { l.ok(l.kv.Append(l.ctx, l.a, []byte("1"))) }},
	{"Client.Batch", 1, 2, func(l *tripLab) { l.ok(l.kv.Batch(l.ctx, client.PutOp(l.a, nil), client.IncrOp(l.b, 1))) }},
	{"Client.CompareAndSwap", 1, 2, given("SET $a 1 EX 600", func(l *tripLab) { l.ok(l.kv.CompareAndSwap(l.ctx, l.a, []byte("1"), nil)) })},
	{"Client.Delete", 1, 2, given("SET $a 1 EX 600", func(l *tripLab) { l.ok(l.kv.Delete(l.ctx, l.a)) })},
	{"Client.Do", 1, 2, func(l *tripLab) { l.ok(l.kv.Do(l.ctx, "SETBIT", l.a, 1, 1)) }},
	{"Client.Eval", 1, 2, func(l *tripLab) { l.ok(l.kv.Eval(l.ctx, "return redis.call('incr', KEYS[1])", []string{l.a})) }},
	{"Client.Expire", 1, 2, given("SET $a 1 EX 600", func(l *tripLab) { l.ok(l.kv.Expire(l.ctx, l.a, time.Hour)) })},
	{"Client.GroupByNode", 0, 0, func(l *tripLab) { l.ok(l.kv.GroupByNode(l.ctx, l.a, l.b)) }},
	{"Client.Incr", 1, 2, func(l *tripLab) { l.ok(l.kv.Incr(l.ctx, l.a, 1)) }},
	{"Client.Locate", 0, 0, func(l *tripLab) { l.ok(l.kv.Locate(l.ctx, l.a)) }},
	{"Client.MultiGet, two groups", 2, 4, func(l *tripLab) { l.ok(l.kv.MultiGet(l.ctx, l.tags)) }},
	{"Client.MultiGet, NoSnapshot", 1, 2, func(l *tripLab) { l.ok(l.kv.MultiGet(l.ctx, l.tags, client.NoSnapshot())) }},
	{"Client.Outcome", 1, 2, func(l *tripLab) {
		l.ok(l.kv.Outcome(l.ctx, client.WriteID{Client: 1, BirthMS: time.Now().UnixMilli(), Seq: 1}))
	}},
	{"Client.Persist", 1, 2, given("SET $a 1 EX 600", func(l *tripLab) { l.ok(l.kv.Persist(l.ctx, l.a)) })},
	{"Client.Publish, the first after a pause", 2, 3, func(l *tripLab) { l.ok(l.kv.Publish(l.ctx, l.prefix, nil)) }},
	{"Client.Publish", 1, 2, func(l *tripLab) {
		l.ok(l.kv.Publish(l.ctx, l.prefix, nil))
		l.begin()
		l.ok(l.kv.Publish(l.ctx, l.prefix, nil))
	}},
	{"Client.WaitMap", 0, 0, func(l *tripLab) { l.ok(l.kv.WaitMap(l.ctx)) }},

	{"nodeapi.Forward", 1, 2, func(l *tripLab) {
		if r := nodeapi.Forward(l.ctx, l.kv, l.putRequest()); r.Code != flotillav1.Code_OK {
			l.ok(errors.New(r.Message))
		}
	}},
	{"Client.Submit", 1, 2, func(l *tripLab) { l.submit(l.kv.Submit) }},
	{"Lane.Submit", 1, 2, func(l *tripLab) { l.submit(nodeapi.NewLane(l.kv).Submit) }},
	{"Client.Routes", 0, 0, func(l *tripLab) { endAtFirst(l, l.kv.Routes(l.ctx)) }},

	{"Txn.Commit, one group", 1, 2, func(l *tripLab) {
		l.ok(l.kv.Txn().If(client.Absent(l.a)).Then(client.PutOp(l.a+"2", nil)).Commit(l.ctx))
	}},
	{"Client.Update, two keys of one group", 3, 6, given("MSET $a 1 $a2 1", func(l *tripLab) { l.rewrite(l.a, l.a+"2") })},
	{"Client.Update, two keys of two groups", 5, 10, given("SET $a 1; SET $b 1", func(l *tripLab) { l.rewrite(l.a, l.b) })},
	{"Client.Update, Prefetch", 2, 4, func(l *tripLab) {
		l.ok(l.kv.Update(l.ctx, func(tx *client.Tx) error {
			defer tx.Put(l.a, nil)
			return tx.Prefetch(l.a, l.a+"2")
		}))
	}},
	{"Client.Update, four collections", 5, 10, func(l *tripLab) {
		l.ok(l.kv.Update(l.ctx, func(tx *client.Tx) error {
			l.ok(tx.Hash(l.a + "h").All())
			l.ok(tx.List(l.a + "l").Len())
			l.ok(tx.Set(l.a + "s").Has("m"))
			l.ok(tx.SortedSet(l.a+"z").Range(0, -1))
			tx.Hash(l.a+"h").Put("f", nil)
			tx.Set(l.a + "s").Add("m")
			return nil
		}))
	}},

	{"Client.Watch", 1, 2, func(l *tripLab) { required(l.kv.Watch(l.ctx, l.a))(l).Close() }},
	{"Client.WatchPrefix", 1, 2, func(l *tripLab) { required(l.kv.WatchPrefix(l.ctx, l.prefix))(l).Close() }},
	{"Client.WatchNames", 0, 0, func(l *tripLab) { required(l.kv.WatchNames(l.ctx))(l).Close() }},
	{"Client.WatchNamesWithPrefix", 0, 0, func(l *tripLab) { required(l.kv.WatchNamesWithPrefix(l.ctx, l.prefix))(l).Close() }},
	{"Client.Mirror", 1, 2, given("SET $a 1", func(l *tripLab) { required(l.kv.Mirror(l.ctx, l.prefix))(l).Close() })},
	{"Watcher.Next, from the write", 1, 2, wakes("SET $a 1", func(l *tripLab) {
		w := required(l.kv.Watch(l.ctx, l.a))(l)
		defer w.Close()
		l.ok(w.Next(l.ctx))
	})},

	{"Client.Subscribe", 0, 0, func(l *tripLab) { required(l.zoned.Subscribe(l.ctx, l.prefix))(l).Close() }},
	{"Client.SubscribePatterns", 0, 0, func(l *tripLab) { required(l.zoned.SubscribePatterns(l.ctx, l.prefix+"*"))(l).Close() }},
	{"Subscription.Next, from PUBLISH in the zone", 0, 0, wakes("PUBLISH $p 1", func(l *tripLab) {
		s := required(l.zoned.Subscribe(l.ctx, l.prefix))(l)
		defer s.Close()
		l.ok(s.Next(l.ctx))
	})},

	{"Client.TryLock", 2, 5, func(l *tripLab) { l.endAndUnlock(l.kv.TryLock(l.ctx, l.prefix)) }},
	{"Client.Holder", 1, 2, whileLocked(func(l *tripLab, _ *client.Lock) { l.ok(l.kv.Holder(l.ctx, l.prefix)) })},
	{"Client.WatchHolder", 1, 2, whileLocked(func(l *tripLab, _ *client.Lock) { endAtFirst(l, l.kv.WatchHolder(l.ctx, l.prefix)) })},
	{"Lock.Unlock", 1, 2, whileLocked(func(l *tripLab, lock *client.Lock) { l.ok(lock.Unlock(l.ctx)) })},
	{"Client.Lock, from Unlock", 3, 6, whileLocked(func(l *tripLab, lock *client.Lock) {
		l.began = time.Now().Add(waiterSetUpMax)
		time.AfterFunc(waiterSetUpMax, func() { l.ok(lock.Unlock(l.ctx)) })
		l.endAndUnlock(l.kv.Lock(l.ctx, l.prefix, client.LockTTL(time.Hour)))
	})},

	{"Client.NewOwner", 1, 2, func(l *tripLab) { l.newOwner() }},
	{"Owner.Put, a key in each group", 4, 6, func(l *tripLab) { l.ownKeys() }},
	// With near leaders, Close has these round trips:
	//   - 1 to end the owner. Held must be false before any key is gone.
	//   - 3 to find the ended owner, confirm its end, and read its list of keys, as if the program had died.
	//   - 2 to delete the keys, and then the list. A failure between them must leave no key behind.
	//   - 1 to learn that the list is gone. Close returns only when all keys are gone.
	{"Owner.Close", 7, 9, func(l *tripLab) {
		// Close polls while the leader removes the keys, so a call can be lucky. The row has the slowest.
		var slowest time.Duration
		for range 4 {
			owner := l.ownKeys()
			l.begin()
			l.ok(owner.Close(l.ctx))
			slowest = max(slowest, time.Since(l.began))
		}
		l.took = slowest
	}},
}

func (l *tripLab) putRequest() *flotillav1.Request {
	return &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(l.a)}}}}}
}

func (l *tripLab) submit(submit func(*flotillav1.Request, func(*flotillav1.Response, error))) {
	done := make(chan error, 1)
	submit(l.putRequest(), func(_ *flotillav1.Response, err error) { done <- err })
	l.ok(<-done)
}

func endAtFirst[T any](l *tripLab, results iter.Seq2[T, error]) {
	results(func(_ T, err error) bool {
		l.end()
		l.ok(err)
		return false
	})
}

// rewrite reads and writes keys in one Update.
func (l *tripLab) rewrite(keys ...string) {
	l.ok(l.kv.Update(l.ctx, func(tx *client.Tx) error {
		for _, key := range keys {
			l.ok(tx.Get(key))
			tx.Put(key, nil)
		}
		return nil
	}))
}

func whileLocked(run func(*tripLab, *client.Lock)) func(*tripLab) {
	return func(l *tripLab) {
		lock := required(l.kv.Lock(l.ctx, l.prefix, client.LockTTL(time.Hour)))(l)
		time.Sleep(zoneRoundTrip) // The holder begins to watch its key.
		l.begin()
		run(l, lock)
	}
}

func (l *tripLab) newOwner() *client.Owner {
	return required(l.kv.NewOwner(l.ctx, client.OwnerTTL(time.Hour)))(l)
}

// ownKeys writes a key in each group, one after the other, because the owner's own group is random.
func (l *tripLab) ownKeys() *client.Owner {
	owner := l.newOwner()
	l.begin()
	l.ok(owner.Put(l.ctx, l.a, nil))
	l.ok(owner.Put(l.ctx, l.b, nil))
	return owner
}
