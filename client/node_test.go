package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// connect returns a client of the node that the examples use.
func connect(t *testing.T) *client.Client {
	t.Helper()
	if os.Getenv("FLOTILLA_SERVER") == "" {
		t.Cleanup(startNodes())
	}
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// TestCommandsOnANode covers behaviour that the fake cluster cannot show.
func TestCommandsOnANode(t *testing.T) {
	c := connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	source, destination := inTwoGroups(t, c, "node:jobs")

	// Workers move elements between two groups, with deadlines so short that some calls time out. Each element must be
	// moved exactly once.
	var elements [][]byte
	for i := range 60 {
		elements = append(elements, fmt.Appendf(nil, "%02d", i))
	}
	var workers sync.WaitGroup
	for range 4 {
		workers.Go(func() {
			for {
				shortCtx, cancel := context.WithTimeout(ctx, 8*time.Millisecond)
				_, err := c.Do(shortCtx, "BLMOVE", source, destination, "LEFT", "RIGHT", 0)
				cancel()
				if n, lenErr := c.List(destination).Len(ctx); lenErr != nil || n == int64(len(elements)) {
					return
				}
				if err != nil && !errors.Is(err, context.DeadlineExceeded) {
					t.Error(err)
					return
				}
			}
		})
	}
	if _, err := c.List(source).PushRight(ctx, elements...); err != nil {
		t.Fatal(err)
	}
	workers.Wait()
	moved, err := c.List(destination).Range(ctx, 0, -1)
	slices.SortFunc(moved, bytes.Compare)
	if err != nil || !slices.EqualFunc(moved, elements, bytes.Equal) {
		t.Errorf("moved %s, %v", moved, err)
	}

	// The methods for keys work with all types.
	if err := c.Expire(ctx, destination, time.Hour); err != nil {
		t.Error(err)
	}
	if r, err := c.Do(ctx, "TTL", destination); err != nil {
		t.Error(err)
	} else if seconds, err := r.Int(); seconds < 3500 || err != nil {
		t.Errorf("TTL returned %d seconds (%v), want nearly an hour", seconds, err)
	}
	if r, err := c.Delete(ctx, destination); err != nil || !r.Existed {
		t.Errorf("delete: %+v, %v", r, err)
	}
	if r, err := c.Do(ctx, "KEYS", "node:jobs*"); err != nil {
		t.Error(err)
	} else if keys, err := r.Strings(); len(keys) != 0 || err != nil {
		t.Errorf("KEYS returned %q, %v; want no keys", keys, err)
	}
}

// A TTL that a program computes from a deadline is negative if the deadline has passed. The key must then expire at
// once.
func TestPassedTTL(t *testing.T) {
	c := connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	_, otherGroupKey := inTwoGroups(t, c, "passed:k")
	negativeTTL := client.TTL(time.Until(time.Now().Add(-time.Microsecond)))
	for name, write := range map[string]func(key string) error{
		"Put": func(key string) error {
			_, err := c.Put(ctx, key, []byte("new"), negativeTTL)
			return err
		},
		"CompareAndSwap": func(key string) error {
			_, err := c.CompareAndSwap(ctx, key, []byte("old"), []byte("new"), negativeTTL)
			return err
		},
		"Expire": func(key string) error { return c.Expire(ctx, key, -time.Microsecond) },
		"Batch": func(key string) error {
			_, err := c.Batch(ctx, client.PutOp(key, []byte("new"), negativeTTL))
			return err
		},
		"Txn": func(key string) error {
			_, err := c.Txn().Then(client.PutOp(key, []byte("new"), negativeTTL)).Commit(ctx)
			return err
		},
		"Txn in two groups": func(key string) error {
			_, err := c.Txn().Then(client.PutOp(key, []byte("new"), negativeTTL), client.PutOp(otherGroupKey, nil)).Commit(ctx)
			return err
		},
	} {
		const key = "passed:k"
		if _, err := c.Put(ctx, key, []byte("old")); err != nil {
			t.Fatal(err)
		}
		if err := write(key); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if item, err := c.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("%s: Get returned %q, which expires at %v, and the error %v; want ErrNotFound", name, item.Value, item.Expires, err)
		}
	}
}

// inTwoGroups returns two keys that different groups serve.
func inTwoGroups(t *testing.T, c *client.Client, prefix string) (a, b string) {
	t.Helper()
	m, err := c.WaitMap(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_, prefixOwner := m.Owner([]byte(prefix))
	for i := 0; ; i++ {
		key := fmt.Sprint(prefix, i)
		if _, keyOwner := m.Owner([]byte(key)); keyOwner.Group != prefixOwner.Group {
			return prefix, key
		}
	}
}

// mapsAtLevel8 hides the cluster's level from a client.
type mapsAtLevel8 struct{ m *shardmap.Map }

func (s mapsAtLevel8) Current() *shardmap.Map { return s.m }
func (mapsAtLevel8) Changed() <-chan struct{} { return nil }
func (mapsAtLevel8) Refresh(uint64)           {}

// TestAllOrNothingOnANode runs random transactions on two identical sets of keys. With Independently, they show which
// operation fails first. By default that must undo the transaction, and so it must with AllOrNothing below level 9.
func TestAllOrNothingOnANode(t *testing.T) {
	c := connect(t)
	a, b := inTwoGroups(t, c, "node:whole")
	old := *c.Map()
	old.Level = protocol.Level8
	atLevel8 := must(client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}, Maps: mapsAtLevel8{&old}}))
	defer atLevel8.Close()
	byDefault := func(txn *client.Txn) *client.Txn { return txn }
	t.Run("two groups", func(t *testing.T) { compareWithIndependently(t, c, byDefault, a, b) })
	t.Run("one shard", func(t *testing.T) { compareWithIndependently(t, c, byDefault, "{node:whole}a", "{node:whole}b") })
	t.Run("level 8", func(t *testing.T) { compareWithIndependently(t, atLevel8, (*client.Txn).AllOrNothing, a, b) })
}

func compareWithIndependently(t *testing.T, c *client.Client, choose func(*client.Txn) *client.Txn, a, b string) {
	ctx, rng := t.Context(), rand.New(rand.NewPCG(1, 2))
	allOrNothing, plain := c.Database(1), c.Database(2)
	keys, values := []string{a, b}, []string{"", "1", "01", "20.50", "9223372036854775807"}
	content := func(c *client.Client) string {
		return describeResults(must(c.Txn().Then(client.GetOp(a), client.GetOp(b)).Independently().Commit(ctx)))
	}
	for range size.Choose(t, 100, 3000) {
		key := func() string { return keys[rng.IntN(2)] }
		value := func() []byte { return []byte(values[rng.IntN(len(values))]) }
		ops := func() (ops []client.Op) {
			for range rng.IntN(4) {
				choices := []client.Op{
					client.GetOp(key()), client.IncrOp(key(), 1),
					client.AppendOp(key(), value()), client.PutOp(key(), value()),
					client.PutOp(key(), value(), client.IfAbsent()), client.PutOp(key(), value(), client.IfPresent()),
					client.PutOp(key(), value(), client.IfValue(value())),
					client.PutOp(key(), value(), client.IfVersion(0)),
					client.PutOp(key(), value(), client.Previous()), client.DeleteOp(key()),
					client.DeleteOp(key(), client.DeletePrevious()),
					client.DeleteOp(key(), client.DeleteVersion(1<<50)),
				}
				ops = append(ops, choices[rng.IntN(len(choices))])
			}
			return ops
		}
		setupOps := []client.Op{client.CommandOp("DEL", a, b), client.CommandOp("SET", key(), value()),
			client.CommandOp("HSET", key(), "f", 1)}
		setupOps = setupOps[:1+rng.IntN(3)]
		condition := []client.Compare{client.Exists(key()), client.Absent(key()),
			client.ValueIs(key(), value())}[rng.IntN(3)]
		thenOps, elseOps := ops(), ops()
		for _, c := range []*client.Client{allOrNothing, plain} {
			if _, err := c.Txn().Then(setupOps...).Independently().Commit(ctx); err != nil {
				t.Fatal(err)
			}
		}
		contentBefore := content(allOrNothing)
		want, err := plain.Txn().If(condition).Then(thenOps...).Else(elseOps...).Independently().Commit(ctx)
		if err != nil {
			t.Fatal(err)
		}
		got, err := choose(allOrNothing.Txn()).If(condition).Then(thenOps...).Else(elseOps...).Commit(ctx)
		var wantErr, gotErr *client.OpError
		if errors.As(want.Err(), &wantErr) {
			if !errors.As(err, &gotErr) || gotErr.Index != wantErr.Index ||
				failureKind(gotErr.Err) != failureKind(wantErr.Err) || content(allOrNothing) != contentBefore {
				t.Fatalf("got the error %v, want %v; the keys were %s and are now %s, want no change", err, wantErr, contentBefore, content(allOrNothing))
			}
		} else if err != nil || describeResults(got) != describeResults(want) || content(allOrNothing) != content(plain) {
			t.Fatalf("on %s: %s, %v; want %s", contentBefore, describeResults(got), err, describeResults(want))
		}
	}
}

// describeResults describes the results of a transaction, without their versions.
func describeResults(r client.TxnResult) string {
	text := fmt.Sprint(r.Succeeded)
	for _, result := range r.Results {
		text += fmt.Sprintf(" [%q %d %v]", result.Item.Value, result.Number, failureKind(result.Err))
	}
	return text
}

func failureKind(err error) error {
	if errors.Is(err, client.ErrConditionFailed) {
		return client.ErrConditionFailed
	}
	return err
}

// A transfer is whole while another client keeps switching the second account between a number and a text.
func TestAllOrNothingWhileOthersWrite(t *testing.T) {
	c, ctx := connect(t), t.Context()
	source, destination := inTwoGroups(t, c, "node:account")
	if _, err := c.Batch(ctx, client.DeleteOp(source), client.DeleteOp(destination)); err != nil {
		t.Fatal(err)
	}
	var writer sync.WaitGroup
	writer.Go(func() {
		for i := range 60 {
			if _, err := c.Put(ctx, destination, []byte([]string{"text", "0"}[i%2])); err != nil {
				t.Error(err)
			}
		}
	})
	transfers := int64(0)
	for range 30 {
		r, err := c.Txn().Then(client.IncrOp(source, -1), client.IncrOp(destination, 1)).Commit(ctx)
		if err == nil {
			transfers++
		}
		isOtherError := err != nil && !errors.Is(err, client.ErrNotAnInteger)
		if r.Err() != nil || isOtherError {
			t.Errorf("an operation failed with %v and Commit with %v, want only ErrNotAnInteger from Commit", r.Err(), err)
		}
	}
	writer.Wait()
	if balance, err := c.Incr(ctx, source, 0); err != nil || balance != -transfers {
		t.Errorf("after %d transfers of 1 from an empty account, its balance is %d (%v)", transfers, balance, err)
	}
}

func TestAFailedCommandUndoesItsTxnOnANode(t *testing.T) {
	c, ctx := connect(t), t.Context()
	a, b := inTwoGroups(t, c, "node:undone")
	must(c.Put(ctx, b, []byte("20.50")))
	for name, c := range map[string]struct {
		txn   *client.Txn
		index int
	}{
		"commands":  {c.Txn().Then(client.CommandOp("INCR", a), client.CommandOp("INCR", b)), 1},
		"condition": {c.Txn().If(client.Exists(b)).Then(client.CommandOp("INCR", a), client.CommandOp("INCR", b)), 1},
		"script":    {c.Txn().Then(client.CommandOp("EVAL", "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2])", 2, a, b)), 0},
	} {
		_, err := c.txn.Commit(ctx)
		if failed, ok := errors.AsType[*client.OpError](err); !ok || failed.Index != c.index {
			t.Errorf("%s: got %v, want an OpError for operation %d", name, err, c.index)
		}
	}
	if item, err := c.Get(ctx, a); !errors.Is(err, client.ErrNotFound) {
		t.Fatalf("the first key has %q (%v), want that it was never written", item.Value, err)
	}
	r, err := c.Txn().Then(client.CommandOp("INCR", a), client.CommandOp("INCR", b)).Independently().Commit(ctx)
	if err != nil || r.Err() == nil || !must(c.Delete(ctx, a)).Existed {
		t.Errorf("with Independently got %v and %v, want that only the second command fails", err, r.Err())
	}
}

func TestAForwardedRequestIsAllOrNothingOnANode(t *testing.T) {
	c, ctx := connect(t), t.Context()
	a, b := inTwoGroups(t, c, "node:forwarded")
	must(c.Put(ctx, b, []byte("20.50")))
	for name, incr := range map[string]func(key string) *flotillav1.Op{
		"operations": func(key string) *flotillav1.Op {
			return &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: []byte(key), By: 1}}}
		},
		"commands": func(key string) *flotillav1.Op {
			return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: [][]byte{[]byte("INCR"), []byte(key)}, Keys: []uint32{1}}}}
		},
	} {
		q := &flotillav1.Request{Ops: []*flotillav1.Op{incr(a), incr(b)}}
		r := nodeapi.Forward(ctx, c, q)
		if r.Code != flotillav1.Code_INVALID || !r.Undone || len(r.Failures) != 1 || r.Failures[0].Index != 1 || must(c.Delete(ctx, a)).Existed {
			t.Errorf("%s: got %v, want that the second undoes the first", name, r)
		}
		q.Independently = true
		if r := nodeapi.Forward(ctx, c, q); r.Code != flotillav1.Code_OK || !must(c.Delete(ctx, a)).Existed {
			t.Errorf("%s with independently: got %v, want that the first takes effect", name, r)
		}
	}
}

func TestClearCountsOnANode(t *testing.T) {
	c := connect(t)
	_, err := c.Batch(t.Context(), client.PutOp("node:cleared:a", nil), client.PutOp("node:cleared:b", nil))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []uint64{2, 0} {
		if n, err := c.Clear(t.Context(), client.Prefix("node:cleared:")); err != nil || n != want {
			t.Errorf("Clear counted %d keys, %v; want %d", n, err, want)
		}
	}
}

// The calls of a lane take effect in order, even if the group refuses one of them in a frame.
func TestALaneOnANode(t *testing.T) {
	c := connect(t)
	lane, versions := nodeapi.NewLane(c), make([]uint64, 300)
	var done sync.WaitGroup
	for i := range versions {
		put := &flotillav1.Put{Key: []byte("node:lane"), Previous: i == 201}
		// This value makes the response of the next call too large for a frame.
		if i == 200 {
			put.Value = make([]byte, 20<<10)
		}
		q := &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Put{Put: put}}}}
		q.TimeoutMs = uint32(wait.Deadline.Milliseconds())
		done.Add(1)
		lane.Submit(q, func(p *flotillav1.Response, err error) {
			defer done.Done()
			if err != nil {
				t.Errorf("put %d: %v", i, err)
				return
			}
			versions[i] = p.Results[0].Version
		})
	}
	done.Wait()
	if !slices.IsSorted(versions) {
		t.Errorf("the puts have the versions %v", versions)
	}
}
