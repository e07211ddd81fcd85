package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestDo(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 2).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		replyText := func(name string, args ...any) string {
			t.Helper()
			r, err := c.Do(ctx, name, args...)
			if err != nil {
				t.Fatalf("%s %v: %v", name, args, err)
			}
			got, err := r.Text()
			if err != nil {
				t.Fatalf("%s %v: %v", name, args, err)
			}
			return got
		}
		// These bytes are not valid text in any encoding.
		binary := "\x00\xff\r\n"
		if got := replyText("set", binary, []byte(binary)); got != "OK" {
			t.Errorf("SET replies %q", got)
		}
		if got := replyText("GET", binary); got != binary {
			t.Errorf("SET wrote %q, but GET returned %q", binary, got)
		}
		for _, arg := range []any{7, int8(7), int16(7), int32(7), int64(7), uint(7), uint8(7), uint16(7), uint32(7), uint64(7), float32(7), float64(7), "7"} {
			if got := replyText("ECHO", arg); got != "7" {
				t.Errorf("the %T 7 arrives as %q", arg, got)
			}
		}
		if r, err := c.Do(ctx, "GET", "absent"); err != nil || !r.IsNull() {
			t.Errorf("GET of an absent key: %v, %v", r, err)
		}

		r, err := c.Do(ctx, "LPUSH", binary, "x")
		var commandErr *CommandError
		if !errors.Is(err, ErrWrongType) || !errors.As(err, &commandErr) || commandErr.Code != "WRONGTYPE" || errors.Is(err, ErrOverflow) {
			t.Errorf("LPUSH to a string: %v, %v", r, err)
		}
		if _, err = c.Do(ctx, "HGET", "key"); !errors.As(err, &commandErr) || err.Error() != `hget "key": ERR wrong number of arguments for 'hget' command` {
			t.Errorf("HGET without a field: %v", err)
		}
		if _, err = c.Get(ctx, binary); err != nil {
			t.Errorf("Get of the string that SET wrote: %v", err)
		}
	})
}

// Commands that nodes would refuse or misread are not sent.
func TestInvalidCommands(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		run := func(name string, args ...any) error { _, err := c.Do(ctx, name, args...); return err }
		commit := func(txn *Txn) error { _, err := txn.Commit(ctx); return err }
		get := CommandOp("GET", "a")
		for name, err := range map[string]error{
			"a server's command":     run("CONFIG", "GET", "port"),
			"a connection's command": run("MULTI"),
			"a cached script":        run("EVALSHA", "abc", 0),
			"no name":                run(""),
			"a duration":             run("EXPIRE", "a", time.Minute),
			"nil":                    run("SET", "a", nil),
			"an empty key":           run("HLEN", ""),
			"too many keys to wait":  run("BLPOP", append(slices.Repeat([]any{"a"}, waitKeysMax+1), 0)...),
			"in a transaction":       commit(c.Txn().Then(get, CommandOp("MULTI"))),
			"in a batch":             func() error { _, err := c.Batch(ctx, get, CommandOp("SET", "a", true)); return err }(),
			"with a PutOp":           commit(c.Txn().Then(PutOp("a", nil), get)),
			"with Else":              commit(c.Txn().If(Absent("a")).Then(get).Else(get)),
			"only in Else":           commit(c.Txn().If(Absent("a")).Else(get)),
		} {
			if !errors.Is(err, ErrInvalid) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if f.requestCount != 0 {
			t.Errorf("%d requests reached the server", f.requestCount)
		}
	})
}

// A command whose response is lost is sent again, and takes effect once.
func TestACommandTakesEffectOnce(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		attempts := 0
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			shard := f.shards[q.GetShard()]
			if q.GetSession() == nil || shard.group != q.GetGroup() {
				return nil, false
			}
			attempts++
			if attempts%3 != 0 {
				f.apply(shard, q)
				return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}, false
			}
			return nil, false
		}
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 20*time.Second)
		queue, doneList := c.List(keyOf(0, "queue")), c.List(keyOf(1, "done"))
		for i := range 4 {
			if n, err := queue.PushRight(ctx, fmt.Append(nil, i)); err != nil || n != int64(i+1) {
				t.Fatalf("push %d: length %d, %v", i, n, err)
			}
		}
		if first, err := queue.PopLeft(ctx); err != nil || string(first) != "0" {
			t.Errorf("popped %q, %v", first, err)
		}
		for i := range 3 {
			if _, err := c.Txn().Then(CommandOp("LMOVE", queue.key, doneList.key, "LEFT", "RIGHT"), CommandOp("INCR", keyOf(2, "n"))).Commit(ctx); err != nil {
				t.Fatalf("move %d: %v", i, err)
			}
		}
		moved, err := doneList.Range(ctx, 0, -1)
		if err != nil || string(bytes.Join(moved, nil)) != "123" {
			t.Errorf("moved %q, %v", moved, err)
		}
		if item, err := c.Get(ctx, keyOf(2, "n")); err != nil || string(item.Value) != "3" {
			t.Errorf("counted %q, %v", item.Value, err)
		}
		if attempts < 3*8 {
			t.Errorf("only %d attempts were made, want 3 for each of the 8 writes", attempts)
		}
	})
}

// A command without a response ends at its deadline, and Outcome reports whether it took effect.
func TestACommandWithoutAnAnswer(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			if q.GetSession() != nil {
				f.apply(f.shards[q.GetShard()], q)
			}
			return nil, q.GetOutcome() == nil
		}
		c := f.client(Options{})
		_, err := c.Set("a").Add(contextWithTimeout(t, 100*time.Millisecond), "x")
		var unknown *UnknownOutcomeError
		if !errors.As(err, &unknown) || !errors.Is(err, context.DeadlineExceeded) || !strings.HasPrefix(err.Error(), `sadd "a": `) {
			t.Fatalf("a write: %v", err)
		}
		if got, err := c.Outcome(contextWithTimeout(t, 10*time.Second), unknown.Write); got != Applied {
			t.Errorf("Outcome returned %v, %v; want applied", got, err)
		}
		if _, err := c.Set("a").Members(contextWithTimeout(t, 100*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("a read: %v", err)
		}
	})
}

func TestTxnOfCommands(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		// The two keys are in different groups.
		index, user := keyOf(0, "index"), keyOf(5, "user")
		addUser := func(version uint64) TxnResult {
			t.Helper()
			r, err := c.Txn().If(VersionIs(user, version), Absent("lock")).
				Then(CommandOp("HSET", user, "name", "ann"), CommandOp("LPUSH", user, "x"), CommandOp("SADD", index, "ann", "bob")).Commit(ctx)
			if err != nil {
				t.Fatal(err)
			}
			return r
		}
		r := addUser(0)
		if !r.Succeeded || r.Shards != 3 || len(r.Results) != 3 || r.Results[0].Item.Key != user || !errors.Is(r.Results[1].Err, ErrWrongType) {
			t.Fatalf("first: %+v", r)
		}
		if n, err := r.Results[2].Reply.Int(); n != 2 || err != nil {
			t.Errorf("SADD added %d members (%v), want 2", n, err)
		}
		if r = addUser(0); r.Succeeded || len(r.Results) != 0 {
			t.Errorf("when the key exists: %+v", r)
		}
		results, err := c.MultiGet(ctx, []string{user})
		if err != nil || !errors.Is(results[0].Err, ErrWrongType) {
			t.Fatalf("MultiGet of a hash returned %+v, %v; want ErrWrongType in its result", results, err)
		}
		if r = addUser(results[0].Item.Version); !r.Succeeded {
			t.Errorf("with the version of a hash: %+v", r)
		}
	})
}

// A batch of commands keeps their order in a shard, and uses few requests.
func TestBatchOfCommands(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		if _, err := c.WaitMap(ctx); err != nil {
			t.Fatal(err)
		}
		list, other := keyOf(0, "list"), keyOf(1, "other")
		var ops []Op
		for i := range 100 {
			ops = append(ops, CommandOp("RPUSH", list, i))
		}
		ops = append(ops, PutOp(keyOf(0, "string"), nil), CommandOp("LLEN", list), CommandOp("SADD", list, "x"), CommandOp("SUNION", keyOf(0, "a"), other))
		results, err := c.Batch(ctx, ops...)
		if failed, ok := errors.AsType[*OpError](err); !ok || failed.Index != 102 || failed.Key != list {
			t.Fatalf("got %v, want an OpError for the SADD", err)
		}
		for i, r := range results[:100] {
			if n, err := r.Reply.Int(); n != int64(i+1) || err != nil || r.Err != nil {
				t.Fatalf("push %d: length %d, %v, %v", i, n, err, r.Err)
			}
		}
		if n, _ := results[101].Reply.Int(); n != 100 || !errors.Is(results[102].Err, ErrWrongType) || results[103].Err != nil {
			t.Errorf("the operations after the pushes returned %+v, want the length 100 and ErrWrongType only from SADD", results[100:])
		}
		if f.requestCount > 12 {
			t.Errorf("the batch took %d requests, want at most 12", f.requestCount)
		}

		// A cross-shard command gets its own request, because sharing one would reorder its neighbours.
		parts := splitBatch([]Op{CommandOp("LPOP", list), CommandOp("LMOVE", list, other, "LEFT", "LEFT"), CommandOp("LPOP", list)}, 0 /* database */, shardmap.Sharding{Shards: fakeShards})
		if len(parts) != 2 || !slices.Equal(parts[0].positions, []int{0, 2}) {
			t.Errorf("a command on several shards shares its request: %v", parts)
		}
	})
}

func TestEvalSendsKeysAndArguments(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var args []string
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			run := q.GetOps()[0].GetRun()
			args = append(args, fmt.Sprintf("%q %v", run.GetArgs(), run.GetKeys()))
			// The fake runs no scripts.
			return &flotillav1.Response{Code: flotillav1.Code_INVALID}, false
		}
		c := f.client(Options{})
		c.Eval(contextWithTimeout(t, 10*time.Second), "return 1", []string{"a", "b"}, "x", 2.5)
		if want := `["EVAL" "return 1" "2" "a" "b" "x" "2.5"] [3 4]`; !slices.Equal(args, []string{want}) {
			t.Errorf("sent %s, want %s", args, want)
		}
	})
}
