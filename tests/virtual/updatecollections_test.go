package virtual

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// collectionBench has a client, and a tag in each of two groups.
type collectionBench struct {
	*nodetest.Cluster
	t   *testing.T
	ctx context.Context
	kv  *client.Client
	// low is in the group with the lower ID. The leader of the other group runs the transactions that use both.
	low, high string
}

const benchIP = "10.2.0.1"

func TestCollectionsInsideUpdate(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(2, cluster.Shape{Shards: shards, Groups: 2, Replicas: 1})
		tags := keyOfEachGroup(c)
		b := collectionBench{Cluster: c, t: t, ctx: t.Context(), kv: clientAt(t, c, benchIP, client.Options{}), low: tags[0], high: tags[1]}
		for database, pair := range [][2]string{{b.low, b.low}, {b.low, b.high}, {b.high, b.low}} {
			b := b
			b.kv = b.kv.Database(database)
			b.checkOwnWrites(pair[0], pair[1])
			b.checkFailures(pair[0], pair[1])
			b.checkConflicts(pair[0], pair[1])
		}
		b.checkStringsAndConditions()
		b.checkOwnersCondition()
		b.checkCost()
	})
}

func (b collectionBench) update(f func(tx *client.Tx)) error {
	return b.kv.Update(b.ctx, func(tx *client.Tx) error {
		f(tx)
		return nil
	})
}

// is returns a check for the two results of a call. Bytes are shown as text.
func (b collectionBench) is(want string) func(any, error) {
	return func(value any, err error) {
		b.t.Helper()
		got := fmt.Sprint(value)
		switch v := value.(type) {
		case client.Item:
			got = string(v.Value)
		case []byte, [][]byte, map[string][]byte:
			got = fmt.Sprintf("%s", v)
		}
		switch {
		case errors.Is(err, client.ErrNotFound):
			got = "not found"
		case errors.Is(err, client.ErrWrongType):
			got = "wrong type"
		case err != nil:
			got = err.Error()
		}
		if got != want {
			b.t.Errorf("got %s, want %s", got, want)
		}
	}
}

// checkOwnWrites has its strings and lists under the tag a, and the other collections under the tag z.
func (b collectionBench) checkOwnWrites(a, z string) {
	mustSucceed(b.t, b.update(func(tx *client.Tx) {
		b.is("not found")(tx.Get(a + "string"))
		hash, list, set, index := tx.Hash(z+"hash"), tx.List(a+"list"), tx.Set(z+"set"), tx.SortedSet(z+"index")
		buffer := []byte("1")
		hash.Put("a", buffer)
		buffer[0] = '2'
		hash.MultiPut(map[string][]byte{"b": buffer, "c": nil})
		hash.Incr("a", 10)
		hash.Delete("c")
		hash.Delete()
		b.is("11")(hash.Get("a"))
		b.is("map[b:2]")(hash.MultiGet("b", "c"))
		b.is("map[a:11 b:2]")(hash.All())
		b.is("2")(hash.Len())

		b.is("not found")(list.PopLeft())
		list.PushRight([]byte("c"), []byte("d"), []byte("e"))
		list.PushLeft([]byte("b"), []byte("a"))
		list.Trim(0, 3)
		b.is("a")(list.PopLeft())
		b.is("d")(list.PopRight())
		b.is("[b c]")(list.Range(0, -1))
		b.is("2")(list.Len())

		set.Add("a", "b")
		set.Remove("a")
		b.is("false")(set.Has("a"))
		b.is("[b]")(set.Members())
		b.is("1")(set.Len())

		index.Add("a", 1)
		index.Add("b", 2)
		index.Add("c", 3)
		index.Incr("a", 1.5)
		index.Remove("c")
		b.is("2.5")(index.Score("a"))
		b.is("0")(index.Descending().Rank("a"))
		b.is("[{b 2} {a 2.5}]")(index.Range(0, -1))
		b.is("[{a 2.5}]")(index.RangeByScore(2.1, math.Inf(1), 0))
		b.is("2")(index.Len())

		tx.Stream(z + "stream").Add(map[string][]byte{"f": buffer})

		// One key changes its type several times.
		tx.Put(a+"string", []byte("first"))
		b.is("wrong type")(tx.Set(a + "string").Len())
		tx.Delete(a + "string")
		tx.Set(a + "string").Add("m")
		b.is("wrong type")(tx.Get(a + "string"))
		tx.Set(a + "string").Remove("m")
		b.is("not found")(tx.Get(a + "string"))
		tx.Put(a+"string", []byte("last"))
		b.is("last")(tx.Get(a + "string"))

		b.is("0")(b.kv.Count(b.ctx))
	}))
	b.is("map[a:11 b:2]")(b.kv.Hash(z + "hash").All(b.ctx))
	b.is("[b c]")(b.kv.List(a+"list").Range(b.ctx, 0, -1))
	b.is("1")(b.kv.Stream(z + "stream").Len(b.ctx))
	b.is("[b]")(b.kv.Set(z + "set").Members(b.ctx))
	b.is("[{b 2} {a 2.5}]")(b.kv.SortedSet(z+"index").Range(b.ctx, 0, -1))
	b.is("last")(b.kv.Get(b.ctx, a+"string"))
}

// checkFailures continues with the keys of checkOwnWrites.
func (b collectionBench) checkFailures(a, z string) {
	errOwn := errors.New("the function has failed")
	for want, fail := range map[string]func(tx *client.Tx) error{
		"WRONGTYPE": func(tx *client.Tx) error { tx.SortedSet(a+"list").Add("m", 1); return nil },
		"sadd": func(tx *client.Tx) error {
			tx.Set(z + "hash").Add("m")
			_, _ = tx.Set(z + "hash").Len() // Ignoring this error must not help.
			return nil
		},
		"overflow":     func(tx *client.Tx) error { tx.Hash(z+"hash").Incr("a", math.MaxInt64); return nil },
		"valid float":  func(tx *client.Tx) error { tx.SortedSet(z+"index").Add("m", math.NaN()); return nil },
		"xadd":         func(tx *client.Tx) error { tx.Stream(z + "stream").Add(nil); return nil },
		"key is empty": func(tx *client.Tx) error { tx.Set("").Add("m"); return nil },
		"both TTL": func(tx *client.Tx) error {
			tx.Put("k", nil, client.TTL(time.Hour), client.ExpireAt(time.Now()))
			return nil
		},
		errOwn.Error(): func(*client.Tx) error { return errOwn },
	} {
		err := b.kv.Update(b.ctx, func(tx *client.Tx) error {
			tx.Put(a+"string", []byte("lost"))
			tx.SortedSet(z+"index").Add("lost", 1)
			tx.Stream(z + "stream").Add(map[string][]byte{"lost": nil})
			b.is("b")(tx.List(a + "list").PopLeft())
			err := fail(tx)
			tx.Delete(z + "set")
			return err
		})
		if !strings.Contains(fmt.Sprint(err), want) || errors.Is(err, client.ErrWrongType) != (want == "WRONGTYPE" || want == "sadd") {
			b.t.Errorf("got the error %v, want one with %q", err, want)
		}
	}
	b.is("last")(b.kv.Get(b.ctx, a+"string"))
	b.is("2")(b.kv.SortedSet(z + "index").Len(b.ctx))
	b.is("2")(b.kv.List(a + "list").Len(b.ctx))
	b.is("1")(b.kv.Set(z + "set").Len(b.ctx))
	b.is("1")(b.kv.Stream(z + "stream").Len(b.ctx))
}

// checkConflicts lets another client write in the middle of the first attempt.
func (b collectionBench) checkConflicts(a, z string) {
	index, text := z+"index", a+"string"
	readScore := func(tx *client.Tx) error { _, err := tx.SortedSet(index).Score("a"); return err }
	readLen := func(tx *client.Tx) error { _, err := tx.SortedSet(index).Len(); return err }
	readText := func(tx *client.Tx) error { _, err := tx.Get(text); return err }
	write := func(tx *client.Tx) error { tx.SortedSet(index).Incr("a", 1); return nil }
	writeText := func(tx *client.Tx) error { tx.Put(text, nil); return nil }
	prefetch := func(tx *client.Tx) error { return tx.Prefetch(text) }
	for i, c := range []struct {
		before, after func(*client.Tx) error
		other         client.Op
		wantAttempts  int
	}{
		{write, writeText, client.CommandOp("ZINCRBY", index, 1, "a"), 1},
		{readScore, write, client.CommandOp("ZINCRBY", index, 1, "b"), 1},
		{readScore, write, client.CommandOp("ZINCRBY", index, 1, "a"), 2},
		{readScore, writeText, client.CommandOp("ZINCRBY", index, 1, "a"), 2},
		{readLen, writeText, client.CommandOp("ZADD", index, 1, "phantom"), 2},
		{readText, write, client.CommandOp("SET", text, "other"), 2},
		// These only read. The second read must not return a state in which the first one is out of date.
		{readScore, readText, client.CommandOp("ZINCRBY", index, 1, "a"), 2},
		{readScore, readLen, client.CommandOp("ZINCRBY", index, 1, "a"), 2},
		{readText, readScore, client.CommandOp("SET", text, "other"), 2},
		{prefetch, readScore, client.CommandOp("SET", text, "other"), 2},
	} {
		attempts := 0
		err := b.kv.Update(b.ctx, func(tx *client.Tx) error {
			attempts++
			err := c.before(tx)
			if attempts == 1 {
				_, err := b.kv.Txn().Then(c.other).Commit(b.ctx)
				mustSucceed(b.t, err)
			}
			return errors.Join(err, c.after(tx))
		})
		if err != nil || attempts != c.wantAttempts {
			b.t.Errorf("case %d with %s and %s: %d attempts (%v), want %d", i, text, index, attempts, err, c.wantAttempts)
		}
	}
	b.is("11.5")(b.kv.SortedSet(index).Score(b.ctx, "a"))
}

func (b collectionBench) checkStringsAndConditions() {
	at := time.Now().Add(time.Hour).Truncate(time.Millisecond)
	lock, err := b.kv.Lock(b.ctx, "lock")
	mustSucceed(b.t, err)
	write := func(tx *client.Tx) {
		tx.Require(lock.Held())
		tx.List("log").PushRight([]byte("e"))
		tx.Put("ttl", nil, client.TTL(time.Minute))
		tx.Put("at", nil, client.ExpireAt(at))
		tx.Put("at", []byte("kept"), client.KeepTTL())
		tx.Put("past", nil, client.TTL(-time.Second))
	}
	read := func(tx *client.Tx) {
		tx.Require(lock.Held())
		b.is("1")(tx.List("log").Len())
	}
	mustSucceed(b.t, errors.Join(b.update(write), b.update(read), lock.Unlock(b.ctx)))
	for _, f := range []func(*client.Tx){write, read} {
		if err := b.update(f); !errors.Is(err, client.ErrConditionFailed) || !errors.Is(err, client.ErrNotHeld) {
			b.t.Errorf("a transaction that requires a lost lock: got %v, want ErrConditionFailed and ErrNotHeld", err)
		}
	}
	if err := b.update(func(tx *client.Tx) { tx.Require(client.Exists("none"), lock.Held()) }); !errors.Is(err, client.ErrNotHeld) {
		b.t.Errorf("a lost lock after another false condition: got %v, want ErrNotHeld", err)
	}
	err = b.update(func(tx *client.Tx) { tx.Require(client.Exists("none")) })
	if !errors.Is(err, client.ErrConditionFailed) || errors.Is(err, client.ErrNotHeld) {
		b.t.Errorf("a false condition that is no fence: got %v, want only ErrConditionFailed", err)
	}
	b.is("1")(b.kv.List("log").Len(b.ctx))
	b.is("not found")(b.kv.Get(b.ctx, "past"))
	if item, err := b.kv.Get(b.ctx, "at"); err != nil || !item.Expires.Equal(at) || string(item.Value) != "kept" {
		b.t.Errorf("got %+v (%v), want the expiry %v", item, err, at)
	}
	if item, err := b.kv.Get(b.ctx, "ttl"); err != nil || time.Until(item.Expires).Round(10*time.Second) != time.Minute {
		b.t.Errorf("got %+v (%v), want a minute to live", item, err)
	}
}

// checkCost counts the bytes between all hosts. The index is in the lower group, so its pages have to cross the network.
func (b collectionBench) checkCost() {
	const members = 10_000 // They take more than 1 MiB.
	index, args := b.low+"large", []any{b.low + "large"}
	member := func(i int) string { return fmt.Sprintf("%x-%050d", i*7919%members, i) }
	for i := range members {
		args = append(args, i, member(i))
	}
	_, err := b.kv.Do(b.ctx, "ZADD", args...)
	mustSucceed(b.t, err)
	sentBytes := func() (sum int) {
		hosts := []string{benchIP, b.Nodes[0].Host, b.Nodes[1].Host}
		for _, from := range hosts {
			for _, to := range hosts {
				sum += b.Net.SentBytes(from, to)
			}
		}
		return sum
	}
	wantCost := func(bytesMax int, use func(client.TxSortedSet)) {
		before := sentBytes()
		mustSucceed(b.t, b.update(func(tx *client.Tx) {
			tx.Put(b.high+"new", nil)
			b.is("not found")(tx.Get(b.high + "absent"))
			use(tx.SortedSet(index))
		}))
		cost := sentBytes() - before
		b.t.Logf("a transaction has moved %d bytes", cost)
		if cost > bytesMax {
			b.t.Errorf("a transaction has moved %d bytes, want at most %d", cost, bytesMax)
		}
	}
	wantCost(60<<10, func(z client.TxSortedSet) {
		b.is("7")(z.Score(member(7)))
		z.Add(member(7), members)
	})
	wantCost(250<<10, func(z client.TxSortedSet) {
		z.Add(member(8), members+1)
		b.is("9999")(z.Rank(member(8)))
	})

	// If the strings exist, a read stays in the group of its collection.
	before := sentBytes()
	mustSucceed(b.t, b.update(func(tx *client.Tx) {
		b.is("")(tx.Get(b.high + "new"))
		top, err := tx.SortedSet(index).Range(0, 9)
		b.is("10")(len(top), err)
	}))
	if cost := sentBytes() - before; cost > 30<<10 {
		b.t.Errorf("reading a string and ten members has moved %d bytes", cost)
	}

	// Reading all members must not take a round trip for each page.
	began := time.Now()
	mustSucceed(b.t, b.update(func(tx *client.Tx) {
		b.is("not found")(tx.Get(b.high + "absent"))
		all, err := tx.SortedSet(index).Range(0, -1)
		b.is("10000")(len(all), err)
	}))
	if took := time.Since(began); took > 200*time.Millisecond {
		b.t.Errorf("reading all members took %v, want a few dozen round trips at most", took)
	}
}

// TestAnIndexAlwaysAgreesWithItsStrings has writers that lose responses, and a reader, during a fault. Each transaction
// raises one score, which is in a string and in a sorted set, and appends to a list. The set is large enough to have pages.
func TestAnIndexAlwaysAgreesWithItsStrings(t *testing.T) {
	runScenario(t, killedLeader, "index", checkIndex)
}

func checkIndex(s *scenario) {
	const writers = 3
	ctx, reader := s.t.Context(), s.Client()
	var players []string
	for _, tag := range keyOfEachGroup(s.Cluster) {
		players = append(players, tag+"a", tag+"b")
	}
	filler := []any{s.key}
	for i := range 200 {
		filler = append(filler, -1, fmt.Sprintf("%060d", i))
	}
	_, err := reader.Do(ctx, "ZADD", filler...)
	mustSucceed(s.t, err)

	// readScore returns a player's score from both places. It reports a difference even if the attempt does not commit.
	readScore := func(tx *client.Tx, player string) (int, error) {
		indexed, indexErr := tx.SortedSet(s.key).Score(player)
		item, err := tx.Get(player)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return 0, err
		}
		score, _ := strconv.Atoi(string(item.Value))
		if float64(score) != indexed || (err == nil) != (indexErr == nil) {
			s.t.Errorf("%s has the score %d (%v), but %v (%v) in the index", player, score, err, indexed, indexErr)
		}
		return score, nil
	}
	readTotal := func() (total int, err error) {
		err = reader.Update(ctx, func(tx *client.Tx) error {
			total = 0
			for _, player := range players {
				score, err := readScore(tx, player)
				if err != nil {
					return err
				}
				total += score
			}
			n, err := tx.List("raises").Len()
			if err == nil && int(n) != total {
				s.t.Errorf("the scores add up to %d after %d raises", total, n)
			}
			return err
		})
		return total, err
	}

	var raises atomic.Int64
	s.scheduleFault(time.Second / 2)
	for i := range writers {
		kv := s.lossyClient(fmt.Sprint("10.2.0.", i+1))
		s.every(2*callInterval, func() {
			player := players[rand.N(len(players))]
			err := kv.Update(ctx, func(tx *client.Tx) error {
				score, err := readScore(tx, player)
				tx.Put(player, strconv.AppendInt(nil, int64(score+1), 10))
				tx.SortedSet(s.key).Incr(player, 1)
				tx.List("raises").PushRight([]byte(player))
				return err
			})
			if err != nil {
				s.t.Errorf("a raise has failed: %v", err)
			}
			raises.Add(1)
		})
	}
	s.every(5*callInterval, func() {
		// The writers may keep a reader of all keys from finishing, but each of its attempts is checked.
		if _, err := readTotal(); err != nil && !errors.Is(err, client.ErrBusy) {
			s.t.Error(err)
		}
	})
	s.runFault()
	s.finish()
	if total, err := readTotal(); err != nil || total != int(raises.Load()) || total < writers {
		s.t.Errorf("the scores add up to %d (%v) after %d acknowledged raises", total, err, raises.Load())
	}
}

// checkOwnersCondition fences reads and writes of collections with an owner, whose condition names a hidden key.
func (b collectionBench) checkOwnersCondition() {
	owner, err := b.kv.NewOwner(b.ctx)
	mustSucceed(b.t, err)
	write := func(tx *client.Tx) {
		tx.Require(owner.Held())
		tx.List("fenced").PushRight([]byte("e"))
	}
	read := func(tx *client.Tx) {
		tx.Require(owner.Held())
		b.is("1")(tx.List("fenced").Len())
	}
	mustSucceed(b.t, errors.Join(b.update(write), b.update(read), owner.Close(b.ctx)))
	for _, f := range []func(*client.Tx){write, read} {
		if err := b.update(f); !errors.Is(err, client.ErrConditionFailed) || !errors.Is(err, client.ErrNotHeld) {
			b.t.Errorf("a transaction that requires an owner that has ended: got %v, want ErrConditionFailed and ErrNotHeld", err)
		}
	}
	b.is("1")(b.kv.List("fenced").Len(b.ctx))
}
