package client

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// resultChecker checks the results of methods against expected values.
type resultChecker struct{ t *testing.T }

func (r resultChecker) expect(want string, got any, err error) {
	r.t.Helper()
	if text := fmt.Sprintf("%v", got); text != want || err != nil {
		r.t.Errorf("got %s, %v; want %s", text, err, want)
	}
}

func (r resultChecker) wantNotFound(_ any, err error) {
	r.t.Helper()
	if !errors.Is(err, ErrNotFound) {
		r.t.Errorf("the error is %v, want ErrNotFound", err)
	}
}

func (r resultChecker) wantNoError(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Error(err)
	}
}

func TestHash(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		h, r, ctx := newFakeCluster(t, 1).client(Options{}).Hash("h"), resultChecker{t}, contextWithTimeout(t, 10*time.Second)
		n, err := h.Len(ctx)
		r.expect("0", n, err)
		all, err := h.All(ctx)
		r.expect("map[]", all, err)
		r.wantNotFound(h.Get(ctx, "a"))

		r.wantNoError(h.Put(ctx, "a", []byte("1")))
		r.wantNoError(h.MultiPut(ctx, map[string][]byte{"b": nil, "c\x00": []byte("\xff")}))
		r.wantNoError(h.MultiPut(ctx, nil))
		all, err = h.All(ctx)
		r.expect(`map["a":"1" "b":"" "c\x00":"\xff"]`, fmt.Sprintf("%q", all), err)
		value, err := h.Get(ctx, "b")
		r.expect("true", value != nil && len(value) == 0, err)
		fields, err := h.MultiGet(ctx, "x", "a", "b")
		r.expect(`map["a":"1" "b":""]`, fmt.Sprintf("%q", fields), err)
		fields, err = h.MultiGet(ctx)
		r.expect("map[]", fields, err)

		n, err = h.Incr(ctx, "a", 41)
		r.expect("42", n, err)
		if _, err = h.Incr(ctx, "a", math.MaxInt64); !errors.Is(err, ErrOverflow) {
			t.Errorf("Incr beyond MaxInt64: got %v, want ErrOverflow", err)
		}
		if _, err = h.Incr(ctx, "b", 1); !errors.Is(err, ErrNotAnInteger) {
			t.Errorf("Incr of an empty field: got %v, want ErrNotAnInteger", err)
		}
		n, err = h.Delete(ctx, "a", "x")
		r.expect("1", n, err)
		n, err = h.Delete(ctx)
		r.expect("0", n, err)
		n, err = h.Len(ctx)
		r.expect("2", n, err)
	})
}

func TestList(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		l, r, ctx := newFakeCluster(t, 1).client(Options{}).List("l"), resultChecker{t}, contextWithTimeout(t, 10*time.Second)
		r.wantNotFound(l.PopLeft(ctx))
		r.wantNotFound(l.PopRight(ctx))
		n, err := l.PushRight(ctx, []byte("c"), []byte("d"))
		r.expect("2", n, err)
		n, err = l.PushLeft(ctx, []byte("b"), []byte("a"))
		r.expect("4", n, err)
		n, err = l.PushLeft(ctx)
		r.expect("4", n, err)
		all, err := l.Range(ctx, 0, -1)
		r.expect("[a b c d]", fmt.Sprintf("%s", all), err)
		all, err = l.Range(ctx, 7, 9)
		r.expect("[]", all, err)
		first, err := l.PopLeft(ctx)
		r.expect("a", string(first), err)
		last, err := l.PopRightWait(ctx)
		r.expect("d", string(last), err)
		r.wantNoError(l.Trim(ctx, -1, -1))
		first, err = l.PopLeftWait(ctx)
		r.expect("c", string(first), err)
		n, err = l.Len(ctx)
		r.expect("0", n, err)
	})
}

func TestSet(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, r, ctx := newFakeCluster(t, 1).client(Options{}).Set("s"), resultChecker{t}, contextWithTimeout(t, 10*time.Second)
		members, err := s.Members(ctx)
		r.expect("[]", members, err)
		n, err := s.Add(ctx, "b", "a", "", "b")
		r.expect("3", n, err)
		isMember, err := s.Has(ctx, "")
		r.expect("true", isMember, err)
		n, err = s.Remove(ctx, "", "x")
		r.expect("1", n, err)
		isMember, err = s.Has(ctx, "")
		r.expect("false", isMember, err)
		members, err = s.Members(ctx)
		r.expect("[a b]", slices.Sorted(slices.Values(members)), err)
		n, err = s.Len(ctx)
		r.expect("2", n, err)
	})
}

func TestSortedSet(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		z, r, ctx := newFakeCluster(t, 1).client(Options{}).SortedSet("z"), resultChecker{t}, contextWithTimeout(t, 10*time.Second)
		r.wantNotFound(z.Score(ctx, "ann"))
		r.wantNotFound(z.Rank(ctx, "ann"))
		for member, score := range map[string]float64{"ann": 0.1, "bob": math.Inf(1), "cleo": -5} {
			r.wantNoError(z.Add(ctx, member, score))
		}
		score, err := z.Incr(ctx, "ann", 0.2)
		// The score must keep its full precision.
		r.expect("0.30000000000000004", score, err)
		score, err = z.Score(ctx, "bob")
		r.expect("+Inf", score, err)
		descending := z.Descending()
		rank, err := z.Rank(ctx, "bob")
		r.expect("2", rank, err)
		rank, err = descending.Rank(ctx, "bob")
		r.expect("0", rank, err)
		members, err := z.Range(ctx, 0, -1)
		r.expect("[{cleo -5} {ann 0.30000000000000004} {bob +Inf}]", members, err)
		members, err = descending.Range(ctx, 0, 0)
		r.expect("[{bob +Inf}]", members, err)
		members, err = z.RangeByScore(ctx, -5, 1, 0)
		r.expect("[{cleo -5} {ann 0.30000000000000004}]", members, err)
		members, err = descending.RangeByScore(ctx, math.Inf(-1), 1, 1)
		r.expect("[{ann 0.30000000000000004}]", members, err)
		n, err := z.Remove(ctx, "ann", "x")
		r.expect("1", n, err)
		n, err = z.Len(ctx)
		r.expect("2", n, err)
	})
}

func TestStream(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, r, ctx := newFakeCluster(t, 1).client(Options{}).Stream("x"), resultChecker{t}, contextWithTimeout(t, 10*time.Second)
		workers := s.Group("workers")
		r.wantNoError(workers.Create(ctx, "0"))
		r.wantNoError(workers.Create(ctx, "0"))
		var ids []string
		for i := range 5 {
			id, err := s.Add(ctx, map[string][]byte{"n": fmt.Append(nil, i), "": nil})
			r.wantNoError(err)
			ids = append(ids, id)
		}
		joinNumbers := func(entries []StreamEntry) (joined string) {
			for _, e := range entries {
				if !slices.Equal(slices.Sorted(maps.Keys(e.Fields)), []string{"", "n"}) {
					t.Errorf("an entry has the fields %q", e.Fields)
				}
				joined += string(e.Fields["n"])
			}
			return joined
		}
		expectEntries := func(want string, entries []StreamEntry, err error) {
			t.Helper()
			r.expect(want, joinNumbers(entries), err)
		}
		entries, err := s.Range(ctx, "-", "+", 0)
		expectEntries("01234", entries, err)
		entries, err = s.Range(ctx, "("+ids[1], "+", 2)
		expectEntries("23", entries, err)
		entries, err = s.Read(ctx, ids[2], 0)
		expectEntries("34", entries, err)

		entries, err = workers.Read(ctx, "w1", 3)
		expectEntries("012", entries, err)
		entries, err = workers.Read(ctx, "w2", 0)
		expectEntries("34", entries, err)
		n, err := workers.Ack(ctx, ids[0], ids[3], "9-9")
		r.expect("2", n, err)
		n, err = workers.Ack(ctx)
		r.expect("0", n, err)
		entries, err = workers.Claim(ctx, "w2", time.Hour, 0)
		expectEntries("", entries, err)
		entries, err = workers.Claim(ctx, "w2", 0, 2)
		expectEntries("12", entries, err)

		n, err = s.Trim(ctx, 2)
		r.expect("3", n, err)
		n, err = s.Len(ctx)
		r.expect("2", n, err)
		var commandErr *CommandError
		if _, err := s.Group("nobody").Read(ctx, "w1", 1); !errors.As(err, &commandErr) || commandErr.Code != "NOGROUP" {
			t.Errorf("a group that does not exist: %v", err)
		}
	})
}

// A collection's read options apply to its reads, and never to its writes.
func TestCollectionReadOptionsApplyOnlyToReads(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var sent []string
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			sent = append(sent, fmt.Sprintf("%s %v %t", q.GetOps()[0].GetRun().GetArgs()[0], q.GetConsistency(), q.GetFollower()))
			return nil, false
		}
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		c.Set("s", Stale(time.Second)).Add(ctx, "a")
		c.Set("s", Stale(time.Second)).Has(ctx, "a")
		c.Set("s", Follower()).Len(ctx)
		if want := []string{"SADD LINEARIZABLE false", "SISMEMBER STALE false", "SCARD LINEARIZABLE true"}; !slices.Equal(sent, want) {
			t.Errorf("sent %q, want %q", sent, want)
		}
	})
}
