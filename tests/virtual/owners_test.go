package virtual

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

const (
	// ownerEndMax is how long after its TTL an owner's keys may remain: "within half a second" in docs/reference/routing.md.
	ownerEndMax = 500 * time.Millisecond
	// ownerCloseMax is how long Close may take: "a few round trips" in docs/reference/routing.md. It is shorter
	// than the interval at which a leader looks for due keys.
	ownerCloseMax = 95 * time.Millisecond
)

// ownerClient is a client that records what it sends.
type ownerClient struct {
	*client.Client
	requests atomic.Int64
	// lastID is the ID in the last command for an owner.
	lastID atomic.Value
}

func ownerClientAt(t *testing.T, c *nodetest.Cluster, ip string, o client.Options) *ownerClient {
	kv := new(ownerClient)
	kv.Client = clientAt(t, c, ip, o, onRequest(func(q *flotillav1.Request) {
		kv.requests.Add(1)
		for _, op := range q.Ops {
			if command, ok := ownership.Decode(op.GetRun().GetArgs()); ok {
				kv.lastID.Store(command.ID)
			}
		}
	}))
	return kv
}

func (kv *ownerClient) id() ownership.ID { return kv.lastID.Load().(ownership.ID) }

// ownerBeside returns an owner whose records are in the shard of a key.
func (kv *ownerClient) ownerBeside(t *testing.T, key string, ttl time.Duration) *client.Owner {
	for {
		o := mustOwn(t, kv.Client, ttl)
		if sharding := kv.Map().Sharding(); sharding.Shard(kv.id().Lease()) == sharding.Shard([]byte(key)) {
			return o
		}
		mustSucceed(t, o.Close(t.Context()))
	}
}

func mustOwn(t *testing.T, kv *client.Client, ttl time.Duration) *client.Owner {
	t.Helper()
	o, err := kv.NewOwner(t.Context(), client.OwnerTTL(ttl))
	mustSucceed(t, err)
	return o
}

// putOwned gives an owner n keys with a prefix.
func putOwned(t *testing.T, o *client.Owner, prefix string, n int) {
	t.Helper()
	errs := make([]error, n)
	var puts sync.WaitGroup
	for i := range n {
		puts.Go(func() { errs[i] = o.Put(t.Context(), fmt.Sprint(prefix, i), []byte("1")) })
	}
	puts.Wait()
	mustSucceed(t, errors.Join(errs...))
}

// hasKeys returns a check that a client sees exactly the given keys, which are sorted.
func hasKeys(t *testing.T, kv *client.Client, want ...string) func() error {
	return func() error {
		var got []string
		for item, err := range kv.Scan(t.Context(), client.KeysOnly()) {
			if err != nil {
				return err
			}
			got = append(got, item.Key)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Errorf("the %d keys are %.200q, want %q", len(got), strings.Join(got, " "), want)
		}
		return nil
	}
}

func isHeld(t *testing.T, kv *client.Client, o *client.Owner) bool {
	t.Helper()
	result, err := kv.Txn().If(o.Held()).Then(client.DeleteOp("none")).Commit(t.Context())
	mustSucceed(t, err)
	return result.Succeeded
}

// submitOp sends an operation as a program in another language could.
func submitOp(kv *client.Client, op *flotillav1.Op) (result *flotillav1.Result, err error) {
	done := make(chan struct{})
	kv.Submit(&flotillav1.Request{Ops: []*flotillav1.Op{op}}, func(r *flotillav1.Response, submitErr error) {
		if err = submitErr; err == nil {
			result = r.Results[0]
		}
		close(done)
	})
	<-done
	return result, err
}

// onTwoGroups runs a test on one node with two data groups.
func onTwoGroups(t *testing.T, test func(*testing.T, *nodetest.Cluster)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 2})
		test(t, c)
	})
}

// TestOwnedKeysEndWithTheirProgram also counts the writes of renewals, with one key and with many.
func TestOwnedKeysEndWithTheirProgram(t *testing.T) {
	onTwoGroups(t, func(t *testing.T, c *nodetest.Cluster) {
		const ttl, renewals, keys = 400 * time.Millisecond, 20, 600
		observer, kv := c.Client(), ownerClientAt(t, c, "10.2.0.1", client.Options{})
		o := mustOwn(t, kv.Client, ttl)
		for _, n := range []int{1, keys} {
			putOwned(t, o, "key/", n)
			entriesBefore := c.Metric(0, "flotilla_entries_applied_total")
			kv.requests.Store(0)
			time.Sleep(renewals * ttl / 4)
			requests, entries := kv.requests.Load(), c.Metric(0, "flotilla_entries_applied_total")-entriesBefore
			t.Logf("with %d keys, %d renewals took %d requests, and the node applied %v entries", n, renewals, requests, entries)
			// The other entries advance the group's time, and postpone the sweep of the owner.
			if requests < renewals-1 || requests > renewals+1 || entries > 3*renewals {
				t.Errorf("want one request and at most three entries for each renewal")
			}
		}
		w, err := observer.Watch(t.Context(), "key/7", client.WithState())
		mustSucceed(t, err)
		defer w.Close()

		cutAt := time.Now()
		cutOff(c, "10.2.0.1")
		<-o.Context().Done()
		n, err := observer.Count(t.Context())
		if took := time.Since(cutAt); n != keys || err != nil || !errors.Is(o.Err(), client.ErrNotHeld) || took > ttl {
			t.Errorf("after %v, the owner has the error %v, and %d keys (%v); want it to end before any key does", took, o.Err(), n, err)
		}
		for e, err := w.Next(t.Context()); e.Kind != client.EventDelete; e, err = w.Next(t.Context()) {
			mustSucceed(t, err)
		}
		if isHeld(t, observer, o) {
			t.Error("Held is true although a key is gone")
		}
		sleepUntil(cutAt.Add(ttl + ownerEndMax))
		mustSucceed(t, hasKeys(t, observer)())
		c.Net.HealAll()
		if err := o.Close(t.Context()); !errors.Is(err, client.ErrNotHeld) {
			t.Errorf("Close returned %v, want ErrNotHeld", err)
		}
	})
}

func TestWhatOtherWritesDoToOwnedKeys(t *testing.T) {
	onTwoGroups(t, func(t *testing.T, c *nodetest.Cluster) {
		ctx, kv := t.Context(), c.Client().Database(3)
		o, successor := mustOwn(t, kv, time.Minute), mustOwn(t, kv, time.Minute)
		one, large := []byte("1"), bytes.Repeat([]byte("v"), 300<<10)
		mustSucceed(t, o.Put(ctx, "flushed", one))
		mustRunCommand(t, kv, "FLUSHALL")
		for _, key := range strings.Fields("set persisted expiring rewritten renamed copied taken counted kept retaken") {
			mustSucceed(t, o.Put(ctx, key, one, client.IfAbsent()))
		}
		mustSucceed(t, o.Put(ctx, "large", large))
		for _, command := range []string{
			"SET set 1", "PERSIST persisted", "EXPIRE expiring 3600", "DEL rewritten", "SET rewritten 1", "RENAME renamed new-name",
			"COPY copied copy", "INCR counted", "SET kept 2 KEEPTTL", "SET retaken 1",
		} {
			_, err := kv.Eval(ctx, "return redis.call('"+strings.ReplaceAll(command, " ", "','")+"')", nil)
			mustSucceed(t, err)
		}
		mustSucceed(t, successor.Put(ctx, "taken", one))
		mustSucceed(t, o.Put(ctx, "retaken", one, client.IfValue(one)))
		// A clear of another database must not make the owner forget its keys.
		_, err := c.Client().Clear(ctx)
		mustSucceed(t, err)

		taken, err := kv.Get(ctx, "taken")
		mustSucceed(t, err)
		for _, condition := range []client.PutOption{client.IfAbsent(), client.IfVersion(0), client.IfVersion(taken.Version + 1), client.IfValue(nil)} {
			failure, ok := errors.AsType[*client.ConditionError](o.Put(ctx, "taken", one, condition))
			if !ok || !failure.Present || failure.Found.Version != taken.Version || !failure.Found.Owned() {
				t.Errorf("a put with a false condition returned %+v, want the item %+v", failure, taken)
			}
		}
		if err := o.Put(ctx, "none", one, client.IfPresent()); !errors.Is(err, client.ErrConditionFailed) {
			t.Errorf("a put of an absent key with IfPresent returned %v", err)
		}
		mustSucceed(t, successor.Put(ctx, "taken", one, client.IfVersion(taken.Version)))
		var owned []string
		for item, err := range kv.Scan(ctx, client.KeysOnly()) {
			if mustSucceed(t, err); item.Owned() {
				owned = append(owned, item.Key)
			}
		}
		if slices.Sort(owned); strings.Join(owned, " ") != "copied counted kept large retaken taken" {
			t.Errorf("the owned keys are %q", owned)
		}

		began := time.Now()
		mustSucceed(t, o.Close(ctx))
		if took := time.Since(began); took > ownerCloseMax {
			t.Errorf("Close took %v, want at most %v", took, ownerCloseMax)
		}
		mustSucceed(t, hasKeys(t, kv, strings.Fields("copy expiring new-name persisted rewritten set taken")...)())
		if err := o.Put(ctx, "late", one); !errors.Is(err, client.ErrNotHeld) {
			t.Errorf("a put after Close returned %v, want ErrNotHeld", err)
		}
		mustSucceed(t, o.Close(ctx))
	})
}

// year8500 is a time in the years of the marks, in Unix milliseconds.
const year8500 = 206_067_542_400_000

// copyCommands copy or move the key {k}a to a key in database db.
var copyCommands = []struct {
	text, key string
	db        int
}{{"RENAME {k}a {k}b", "{k}b", 0}, {"RENAMENX {k}a c", "c", 0}, {"COPY {k}a {k}d", "{k}d", 0}, {"COPY {k}a {k}a DB 1", "{k}a", 1}, {"MOVE {k}a 2", "{k}a", 2}}

// TestCopiesKeepEveryOrdinaryExpiry includes expiries that are marks by chance.
func TestCopiesKeepEveryOrdinaryExpiry(t *testing.T) {
	onTwoGroups(t, func(t *testing.T, c *nodetest.Cluster) {
		ctx, kv, redis := t.Context(), c.Client(), connTo(c, 0)
		defer redis.close()
		expiries := []int64{year8500, year8500 + 1}
		for n := range ownership.Number(8) {
			expiries = append(expiries, n.Mark([]byte("{k}a")))
		}
		for _, expiry := range expiries {
			for _, command := range copyCommands {
				for _, text := range []string{"FLUSHALL", fmt.Sprint("SET {k}a 1 PXAT ", expiry), command.text} {
					_, err := redis.do(text)
					mustSucceed(t, err)
				}
				item, err := kv.Database(command.db).Get(ctx, command.key)
				isMark := ownership.IsMark([]byte(command.key), expiry)
				if err != nil || item.Expires.UnixMilli() != expiry || (item.Owned() && !isMark) {
					t.Errorf("after %s, the key is %+v (%v), want the expiry %d and no owner", command.text, item, err, expiry)
				}
			}
		}
	})
}

// TestCopiesOfOwnedKeysHaveNoOwner sends the commands in a pipeline, for an owner in each group.
func TestCopiesOfOwnedKeysHaveNoOwner(t *testing.T) {
	onTwoGroups(t, func(t *testing.T, c *nodetest.Cluster) {
		ctx, kv, redis := t.Context(), ownerClientAt(t, c, "10.2.0.1", client.Options{}), connTo(c, 0)
		defer redis.close()
		for seenGroups := make(map[uint64]bool); len(seenGroups) < 2; {
			o := mustOwn(t, kv.Client, time.Minute)
			_, group := c.Locate(string(kv.id().Lease()))
			if seenGroups[group] {
				mustSucceed(t, o.Close(ctx))
				continue
			}
			seenGroups[group] = true
			for _, command := range copyCommands {
				mustRunCommand(t, kv.Client, "FLUSHALL")
				mustSucceed(t, o.Put(ctx, "{k}a", nil))
				mustSucceed(t, redis.send(fmt.Sprintf("%s\nSELECT %d\nPTTL %s\nSELECT 0", command.text, command.db, command.key)))
				var replies [4]any
				for i := range replies {
					var err error
					replies[i], err = redis.receive(readTimeout)
					mustSucceed(t, err)
				}
				if replies[2] != -1 {
					t.Errorf("with an owner in group %d, the replies to %s and PTTL are %v, want no expiry", group, command.text, replies)
				}
			}
			// The key "second" is in the key list, but gets the expiry of another key.
			mustSucceed(t, errors.Join(o.Put(ctx, "first", nil), o.Put(ctx, "second", nil)))
			first, err := kv.Get(ctx, "first")
			mustSucceed(t, err)
			_, err = kv.Put(ctx, "second", nil, client.ExpireAt(first.Expires))
			mustSucceed(t, errors.Join(err, o.Close(ctx)))
			if second, err := kv.Get(ctx, "second"); err != nil || second.Owned() {
				t.Errorf("a key with a copied expiry is %+v (%v), want it to stay, and to have no owner", second, err)
			}
		}
	})
}

// TestWritesThatRaceWithTheEndOfAnOwner overwrites each key with the same value, a millisecond after the previous one.
func TestWritesThatRaceWithTheEndOfAnOwner(t *testing.T) {
	onTwoGroups(t, func(t *testing.T, c *nodetest.Cluster) {
		const keys = 40
		ctx, kv, other := t.Context(), clientAt(t, c, "10.2.0.1", client.Options{}), clientAt(t, c, "10.2.0.2", client.Options{})
		o, successor := mustOwn(t, kv, time.Minute), mustOwn(t, other, time.Minute)
		putOwned(t, o, "key/", keys)
		var writers sync.WaitGroup
		var want []string
		for i := range keys {
			key := fmt.Sprint("key/", i)
			want = append(want, key)
			writers.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond)
				var err error
				if i%2 == 0 {
					_, err = other.Put(ctx, key, []byte("1"))
				} else {
					err = successor.Put(ctx, key, []byte("1"))
				}
				if err != nil {
					t.Error(err)
				}
			})
			// These writes are in flight when the owner ends.
			writers.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond / 4)
				if err := o.Put(ctx, "late/"+key, nil); err != nil && !errors.Is(err, client.ErrNotHeld) {
					t.Error(err)
				}
			})
		}
		time.Sleep(8 * time.Millisecond)
		mustSucceed(t, o.Close(ctx))
		writers.Wait()
		slices.Sort(want)
		mustSucceed(t, hasKeys(t, other, want...)())
	})
}

// TestAPausedOwner advances the clocks past the TTL without firing the owner's timers, as in TestAPausedHolder. The
// clock of a second owner does not advance, so only the cluster can stop it.
func TestAPausedOwner(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const ttl = 2 * time.Minute
		var pauseLength atomic.Int64
		clock := func() time.Time { return time.Now().Add(time.Duration(pauseLength.Load())) }
		c.Adjust = func(_ int, o *node.Options) { o.Clock = clock }
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 2})
		ctx, kv := t.Context(), clientAt(t, c, "10.2.0.1", client.Options{Clock: clock}).Database(1)
		paused, unaware := mustOwn(t, kv, ttl), mustOwn(t, clientAt(t, c, "10.2.0.2", client.Options{}).Database(1), ttl)
		putOwned(t, paused, "paused/", 8)
		putOwned(t, unaware, "unaware/", 8)
		// fencedWrites returns how many of three kinds of fenced writes take effect.
		fencedWrites := func() (n int) {
			plain, err := kv.Txn().If(paused.Held()).Then(client.DeleteOp("report")).Commit(ctx)
			mustSucceed(t, err)
			command, err := kv.Txn().If(paused.Held()).Then(client.CommandOp("HDEL", "reports", "a")).Commit(ctx)
			mustSucceed(t, err)
			err = kv.Update(ctx, func(tx *client.Tx) error { tx.Require(paused.Held()); tx.Delete("report"); return nil })
			if !errors.Is(err, client.ErrConditionFailed) {
				mustSucceed(t, err)
			}
			return len(slices.DeleteFunc([]bool{plain.Succeeded, command.Succeeded, err == nil}, func(ok bool) bool { return !ok }))
		}
		if n := fencedWrites(); n != 3 {
			t.Errorf("%d fenced writes took effect before the pause, want 3", n)
		}
		ownerCtx := paused.Context()
		pauseLength.Store(int64(ttl + time.Second))
		if ownerCtx.Err() == nil {
			t.Error("the context has not ended after the pause")
		}
		wait.Within(t, ttl/8, hasKeys(t, kv))
		if n := fencedWrites(); n != 0 {
			t.Errorf("%d fenced writes took effect after the pause", n)
		}
		mustSucceed(t, unaware.Err())
		if err := unaware.Put(ctx, "late", nil); !errors.Is(err, client.ErrNotHeld) || unaware.Context().Err() == nil {
			t.Errorf("a put of an owner that has expired returned %v, want ErrNotHeld and the end of the context", err)
		}
		mustSucceed(t, hasKeys(t, kv)())
	})
}

func TestOwnersUnderFaults(t *testing.T) {
	t.Parallel()
	for _, f := range []fault{killedLeader, movedShard} {
		t.Run(f.name, func(t *testing.T) { runScenario(t, f, "{owners}", checkOwners) })
	}
}

// checkOwners lets owners end before, during and after a fault of the group that has their records. Another
// owner must keep all its keys.
func checkOwners(s *scenario) {
	const keys, ttl = 12, 5 * time.Second
	t, ctx := s.t, s.t.Context()
	kv := ownerClientAt(t, s.Cluster, "10.2.0.1", client.Options{})
	survivor, closed := kv.ownerBeside(t, s.key, ttl), kv.ownerBeside(t, s.key, ttl)
	putOwned(t, survivor, "survivor/", keys)
	putOwned(t, closed, "closed/", keys)
	// A client renews after a quarter of the TTL. So each of these expires 3.75 to 5 s after its program has died.
	deaths := []time.Duration{-4500 * time.Millisecond, -3750 * time.Millisecond, -2 * time.Second}
	var programs []*ownerClient
	for i := range deaths {
		programs = append(programs, ownerClientAt(t, s.Cluster, fmt.Sprint("10.2.1.", 1+i), client.Options{}))
		putOwned(t, programs[i].ownerBeside(t, s.key, ttl), fmt.Sprint("dead/", i, "/"), keys)
	}
	s.scheduleFault(-deaths[0])
	for i, offset := range deaths {
		s.atOffset(offset, func() { programs[i].Close() })
	}
	s.atOffset(-4*time.Millisecond, func() {
		err := closed.Close(ctx)
		if n, countErr := kv.Count(ctx, client.Prefix("closed/")); n != 0 || err != nil || countErr != nil {
			t.Errorf("Close returned %v, and left %d keys (%v)", err, n, countErr)
		}
	})
	s.atOffset(-2*time.Millisecond, func() {
		if err := survivor.Put(ctx, "survivor/new", nil, client.IfAbsent()); err != nil {
			t.Errorf("a put during the fault returned %v", err)
		}
	})
	s.runFault()
	s.finish()
	// A sweep that the end of the fault disturbs times out, and is repeated.
	sleepUntil(s.faultAt.Add(faultDuration + 2*sweepAgainMax + ownerEndMax + 20*s.delay))
	all, err := kv.Count(ctx)
	kept, keptErr := kv.Count(ctx, client.Prefix("survivor/"))
	if err := errors.Join(err, keptErr, survivor.Err()); all != keys+1 || kept != all || err != nil {
		t.Errorf("%d keys are left, and %d of them are the survivor's (%v); want only its %d", all, kept, err, keys+1)
	}
	mustSucceed(t, survivor.Close(ctx))
	mustSucceed(t, hasKeys(t, kv.Client)())
}

func TestAUserWithoutRestrictionsCannotKeepAnOwner(t *testing.T) {
	onTwoGroups(t, func(t *testing.T, c *nodetest.Cluster) {
		const ttl = time.Second
		ctx, admin, kv := t.Context(), c.Client(), ownerClientAt(t, c, "10.2.0.1", client.Options{})
		putOwned(t, mustOwn(t, kv.Client, ttl), "key/", 4)
		lease := string(kv.id().Lease())
		kv.Close()
		_, deleteErr := admin.Delete(ctx, lease)
		for name, err := range map[string]error{"Delete": deleteErr, "Expire": admin.Expire(ctx, lease, time.Hour), "Persist": admin.Persist(ctx, lease)} {
			if !errors.Is(err, client.ErrDenied) {
				t.Errorf("%s of a lease returned %v, want ErrDenied", name, err)
			}
		}
		wait.Within(t, ttl+ownerEndMax, hasKeys(t, admin))
	})
}

func TestOwnersStayWithinTheRightsOfTheirUser(t *testing.T) {
	onTwoGroups(t, func(t *testing.T, c *nodetest.Cluster) {
		ctx, admin := t.Context(), c.Client()
		clientOfUser(t, c, "10.2.0.1", "~*")
		alice := ownerClientAt(t, c, "10.2.1.1", client.Options{User: "10.2.0.1", Password: "secret"})
		bob := clientOfUser(t, c, "10.2.0.2", "~b/*", "%W~drop/*", "%R~a/*")
		aliceOwner, bobOwner := mustOwn(t, alice.Client, time.Second), mustOwn(t, bob, time.Second)
		mustSucceed(t, aliceOwner.Put(ctx, "a/1", []byte("secret")))
		mustSucceed(t, aliceOwner.Put(ctx, "drop/1", []byte("secret")))
		mustSucceed(t, bobOwner.Put(ctx, "b/1", nil))

		id := alice.id()
		command := func(op ownership.Op, operands ...[]byte) error {
			run := &flotillav1.Run{Args: ownership.Command{Op: op, ID: id, Operands: operands}.Args()}
			_, err := submitOp(bob, &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
			return err
		}
		put, _ := (&flotillav1.Put{Key: []byte("b/2")}).MarshalVT()
		_, readerErr := clientOfUser(t, c, "10.2.0.3", "~*", "-@write").NewOwner(ctx)
		_, heldErr := bob.Txn().If(aliceOwner.Held()).Then(client.GetOp("b/1")).Commit(ctx)
		_, deleteErr := bob.Delete(ctx, string(id.Lease()))
		for name, err := range map[string]error{
			"an owner for a reader":        readerErr,
			"a key that it may only read":  bobOwner.Put(ctx, "a/1", nil),
			"a key that it may not use":    bobOwner.Put(ctx, "c/1", nil, client.IfPresent()),
			"a compare without read right": bobOwner.Put(ctx, "drop/1", nil, client.IfValue(nil)),
			"Held of another user":         heldErr,
			"deleting a lease":             deleteErr,
			"shortening a lease":           bob.Expire(ctx, string(id.Lease()), 2*time.Millisecond),
			"ending another user's owner":  command(ownership.End),
			"adding to such an owner":      command(ownership.Put, put),
			"listing its keys":             command(ownership.List, nil),
			"removing its keys":            command(ownership.Remove, []byte("a/1")),
		} {
			if !errors.Is(err, client.ErrDenied) {
				t.Errorf("%s: got %v, want ErrDenied", name, err)
			}
		}
		if failure, ok := errors.AsType[*client.ConditionError](bobOwner.Put(ctx, "drop/1", nil, client.IfAbsent())); !ok || len(failure.Found.Value) > 0 {
			t.Errorf("a put of a key that the user may not read returned %+v, want a failed condition without the value", failure)
		}

		redis := connTo(c, 0)
		defer redis.close()
		for _, wrapper := range [][]any{nil, {"ONCE", "id", 60}, {"EVAL", "return redis.call(unpack(ARGV))", 0}} {
			if reply, err := redis.do(append(wrapper, "owner", "end", string(id))...); err == nil {
				t.Errorf("the Redis port ran a command for an owner after %v, and replied %v", wrapper, reply)
			}
		}

		// An owner outlasts the loss of rights. Its keys still end, as a TTL that the user had set would.
		clientOfUser(t, c, "10.2.0.1", "resetkeys", "~other/*")
		time.Sleep(2 * time.Second)
		if err := aliceOwner.Put(ctx, "a/2", nil); !errors.Is(err, client.ErrDenied) || aliceOwner.Err() != nil {
			t.Errorf("after the loss of rights, a put returned %v, and the owner has the error %v; want ErrDenied and none", err, aliceOwner.Err())
		}
		if result, err := bob.Txn().If(bobOwner.Held()).Then(client.CommandOp("GET", "b/1")).Commit(ctx); !result.Succeeded {
			t.Errorf("Held of the user's own owner is false (%v)", err)
		}
		mustSucceed(t, hasKeys(t, admin, "a/1", "b/1", "drop/1")())
		mustSucceed(t, aliceOwner.Close(ctx))
		mustSucceed(t, hasKeys(t, admin, "b/1")())
	})
}
