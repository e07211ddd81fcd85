package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

type watchSender = grpc.ServerStreamingServer[flotillav1.WatchResponse]

// watchPart returns a WatchPart for one shard. The parameters after and version become its fields After and Version. It
// has a put of the key "k" for each of the remaining versions. For example, watchPart(partChanges, 0, 5, 7, 6, 7) has
// the changes of shard 0 after version 5 and up to version 7, which are puts at the versions 6 and 7.
func watchPart(kind flotillav1.WatchPart_Kind, shard, after, version uint64, versions ...uint64) *flotillav1.WatchPart {
	p := &flotillav1.WatchPart{Kind: kind, Shard: shard, After: after, Version: version}
	for _, v := range versions {
		p.Events = append(p.Events, &flotillav1.WatchEvent{Key: []byte("k"), Value: fmt.Append(nil, v), Version: v})
	}
	return p
}

func sendParts(stream watchSender, parts ...*flotillav1.WatchPart) {
	_ = stream.Send(&flotillav1.WatchResponse{Parts: parts})
}

// scriptWatches makes the cluster serve each watch stream with the next script. Streams after the last script stay
// silent. The returned function lists the requests so far.
func (f *fakeCluster) scriptWatches(scripts ...func(q *flotillav1.WatchRequest, stream watchSender)) (requestsSoFar func() []string) {
	var mu sync.Mutex
	var requests []string
	f.withLock(func() {
		f.watch = func(node uint64, q *flotillav1.WatchRequest, stream watchSender) error {
			mu.Lock()
			n := len(requests)
			line := fmt.Sprintf("node %d group %d:", node, q.Group)
			for _, s := range q.Shards {
				line += fmt.Sprintf(" %d %v @%d", s.Shard, s.Start, s.Version)
			}
			requests = append(requests, line)
			mu.Unlock()
			if n < len(scripts) {
				scripts[n](q, stream)
				return nil
			}
			<-stream.Context().Done()
			return nil
		}
	})
	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		return requests
	}
}

// nextEvents reads n events, and formats each as kind@version.
func nextEvents(t *testing.T, w *Watcher, n int) string {
	t.Helper()
	var events []string
	for range n {
		e, err := w.Next(contextWithTimeout(t, 10*time.Second))
		if err != nil {
			t.Fatalf("after %q: %v", events, err)
		}
		events = append(events, fmt.Sprintf("%v@%d", e.Kind, e.Version))
	}
	return strings.Join(events, " ")
}

const (
	partBegin     = flotillav1.WatchPart_BEGIN
	partChanges   = flotillav1.WatchPart_CHANGES
	partState     = flotillav1.WatchPart_STATE
	partStateEnd  = flotillav1.WatchPart_STATE_END
	partMoved     = flotillav1.WatchPart_MOVED
	partCompacted = flotillav1.WatchPart_COMPACTED
)

// A watch follows changes of leader and moves, and resumes from its last version each time. It delivers duplicate
// events only once.
func TestAWatchFollowsLeadersAndMoves(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		moved := watchPart(partMoved, 0, 0, 9)
		moved.Group = 3
		requestsSoFar := f.scriptWatches(
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				_ = stream.Send(&flotillav1.WatchResponse{Code: flotillav1.Code_NOT_LEADER, LeaderNode: 3, LeaderAddr: f.nodes[2].addr})
			},
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, 5))
				sendParts(stream, watchPart(partChanges, 0, 5, 7, 6, 7))
			}, // The stream ends here.
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, 7), watchPart(partChanges, 0, 6, 8, 7, 8), watchPart(partChanges, 0, 8, 9), moved)
			},
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, 9), watchPart(partChanges, 0, 9, 10, 10))
				<-stream.Context().Done()
			},
		)
		w, err := f.client(Options{}).Watch(contextWithTimeout(t, 20*time.Second), keyOf(0, "k"))
		if err != nil {
			t.Fatal(err)
		}
		if got := nextEvents(t, w, 4); got != "put@6 put@7 put@8 put@10" {
			t.Errorf("got the events %s", got)
		}
		got := requestsSoFar()
		want := []string{"node 1 group 2: 0 NOW @0", "node 3 group 2: 0 NOW @0", "group 2: 0 AFTER @7", "group 3: 0 AFTER @9"}
		for i := range max(len(got), len(want)) {
			if i >= len(got) || i >= len(want) || !strings.HasSuffix(got[i], want[i]) {
				t.Fatalf("got the requests\n%s\n\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
		}
		w.Close()
		if _, err := w.Next(context.Background()); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	})
}

// Nodes omit large strings from events, so the client reads them. If the string has changed since the event, the
// watch resets to the current keys.
func TestAWatchReadsLargeStrings(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c, key := f.client(Options{}), keyOf(0, "k")
		var v uint64
		for range 2 {
			item, err := c.Put(contextWithTimeout(t, 5*time.Second), key, []byte("a large string"))
			if err != nil {
				t.Fatal(err)
			}
			v = item.Version
		}
		asLargeStrings := func(p *flotillav1.WatchPart) *flotillav1.WatchPart {
			for _, e := range p.Events {
				e.Key, e.Value, e.Type = []byte(key), nil, largestring.Type
			}
			return p
		}
		requestsSoFar := f.scriptWatches(
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, v-1), asLargeStrings(watchPart(partChanges, 0, v-1, v, v)), asLargeStrings(watchPart(partChanges, 0, v, v+1, v+1)))
				<-stream.Context().Done()
			},
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, v+1), asLargeStrings(watchPart(partStateEnd, 0, 0, v+1, v+1)))
				<-stream.Context().Done()
			},
		)
		w, err := c.Watch(contextWithTimeout(t, 20*time.Second), key, FromVersion(v-1))
		if err != nil {
			t.Fatal(err)
		}
		for _, kind := range []EventKind{EventPut, EventReset, EventPut, EventComplete} {
			e, err := w.Next(contextWithTimeout(t, 10*time.Second))
			hasWrongValue := kind == EventPut && string(e.Value) != "a large string"
			if err != nil || e.Kind != kind || hasWrongValue {
				t.Fatalf("got an event %v with the value %q and the error %v, want an event %v", e.Kind, e.Value, err, kind)
			}
		}
		if got := requestsSoFar(); len(got) != 2 || !strings.Contains(got[1], "STATE") {
			t.Errorf("got the requests %q, want two, of which the second asks for the current keys", got)
		}
	})
}

// A gap in a server's events ends the watch with an error.
func TestAGapEndsAWatch(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		for name, parts := range map[string][]*flotillav1.WatchPart{
			"changes":     {watchPart(partBegin, 0, 0, 5), watchPart(partChanges, 0, 6, 7, 7)},
			"begin":       {watchPart(partBegin, 0, 0, 6)},
			"moved":       {watchPart(partBegin, 0, 0, 5), watchPart(partMoved, 0, 0, 6)},
			"other shard": {watchPart(partBegin, 1, 0, 5)},
			"state":       {watchPart(partBegin, 0, 0, 5), watchPart(partState, 0, 0, 5, 1)},
		} {
			f := newFakeCluster(t, 1)
			f.scriptWatches(func(_ *flotillav1.WatchRequest, stream watchSender) { sendParts(stream, parts...) })
			w, err := f.client(Options{}).Watch(contextWithTimeout(t, 10*time.Second), keyOf(0, "k"), FromVersion(5))
			// Watch itself fails if the gap arrives before it returns.
			if err == nil {
				_, err = w.Next(contextWithTimeout(t, 5*time.Second))
			}
			if !errors.Is(err, ErrInternal) {
				t.Errorf("%s: got %v, want ErrInternal", name, err)
			}
		}
	})
}

// The gRPC status Internal may come from the connection, so the watch reconnects. The code INTERNAL in a node's
// response ends the watch.
func TestALostStreamIsNotTheEnd(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var streams atomic.Int64
		f.withLock(func() {
			f.watch = func(_ uint64, _ *flotillav1.WatchRequest, stream watchSender) error {
				switch n := uint64(streams.Add(1)); n {
				case 4:
					return stream.Send(&flotillav1.WatchResponse{Code: flotillav1.Code_INTERNAL, Message: "a hole"})
				default:
					sendParts(stream, watchPart(partBegin, 0, 0, 4+n), watchPart(partChanges, 0, 4+n, 5+n, 5+n))
					return status.Error(codes.Internal, "stream terminated by RST_STREAM")
				}
			}
		})
		w, err := f.client(Options{}).Watch(contextWithTimeout(t, 20*time.Second), keyOf(0, "k"))
		if err != nil {
			t.Fatal(err)
		}
		if got := nextEvents(t, w, 3); got != "put@6 put@7 put@8" {
			t.Errorf("got the events %s", got)
		}
		if _, err := w.Next(contextWithTimeout(t, 5*time.Second)); !errors.Is(err, ErrInternal) || !strings.Contains(err.Error(), "a hole") {
			t.Errorf("the watch ended with %v", err)
		}
	})
}

// A watch ends if it repeatedly reaches nodes of another cluster.
func TestAWatchOfAnotherCluster(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var streams atomic.Int64
		// The first streams fail as unavailable, which never ends a watch.
		const unavailableStreams = 2 * otherClusterTriesMax
		f.withLock(func() {
			f.watch = func(_ uint64, _ *flotillav1.WatchRequest, stream watchSender) error {
				n := uint64(streams.Add(1) - 1)
				if n < unavailableStreams {
					return status.Error(codes.Unavailable, "not yet")
				}
				n -= unavailableStreams
				// The right cluster responds again just before the limit is reached.
				if round := n / otherClusterTriesMax; n%otherClusterTriesMax == 0 && round < 3 {
					sendParts(stream, watchPart(partBegin, 0, 0, 5+round), watchPart(partChanges, 0, 5+round, 6+round, 6+round))
					return nil
				}
				return status.Error(codes.FailedPrecondition, "this is cluster b, not a")
			}
		})
		w, err := f.client(Options{}).Watch(contextWithTimeout(t, 30*time.Second), keyOf(0, "k"))
		if err != nil {
			t.Fatal(err)
		}
		if got := nextEvents(t, w, 3); got != "put@6 put@7 put@8" {
			t.Errorf("got the events %s", got)
		}
		if _, err := w.Next(contextWithTimeout(t, 20*time.Second)); !errors.Is(err, ErrOtherCluster) {
			t.Errorf("the watch ended with %v", err)
		}
	})
}

// If a shard's history is compacted, the watch resets the shard, delivers its current keys, and continues from there.
// A watch that resumes from a token taken during the reset delivers the keys again. One that resumes from a later
// token does not.
func TestACompactedShardIsReset(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		requestsSoFar := f.scriptWatches(
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partCompacted, 0, 0, 8))
			},
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, 9), watchPart(partState, 0, 0, 9, 3, 4), watchPart(partStateEnd, 0, 0, 9, 9))
				sendParts(stream, watchPart(partChanges, 0, 9, 10, 10), watchPart(partChanges, 0, 10, 12))
				<-stream.Context().Done()
			},
		)
		c := f.client(Options{})
		key := keyOf(0, "k")
		w, err := c.Watch(contextWithTimeout(t, 20*time.Second), key, FromVersion(5))
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		tokens := [][]byte{w.Token()}
		for _, want := range []string{"reset@9 put@3 put@4 put@9", "complete@9", "put@10"} {
			if got := nextEvents(t, w, len(strings.Fields(want))); got != want {
				t.Fatalf("got the events %s, want %s", got, want)
			}
			tokens = append(tokens, w.Token())
		}
		if _, err := w.Next(contextWithTimeout(t, 50*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("want no further event, got: %v", err)
		}
		// The last part had no events, but it has advanced the token to version 12.
		tokens = append(tokens, w.Token())
		for i, want := range []string{"0 AFTER @5", "0 STATE @0", "0 AFTER @9", "0 AFTER @10", "0 AFTER @12"} {
			resumed, err := c.Watch(contextWithTimeout(t, 10*time.Second), key, FromToken(tokens[i]))
			if err != nil {
				t.Fatal(err)
			}
			wait.For(t, "asked "+want, func() bool { return len(requestsSoFar()) == 3+i })
			resumed.Close()
			if got := requestsSoFar()[2+i]; !strings.HasSuffix(got, want) {
				t.Errorf("with token %d the watch requested %s, want %s", i, got, want)
			}
		}
		if _, err := c.Watch(contextWithTimeout(t, time.Second), keyOf(0, "other"), FromToken(tokens[0])); !errors.Is(err, ErrInvalid) {
			t.Errorf("a token of another key: %v", err)
		}
		foreignToken := slices.Clone(tokens[0])
		foreignToken[1]++
		if _, err := c.Watch(contextWithTimeout(t, time.Second), key, FromToken(foreignToken)); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "another cluster") {
			t.Errorf("a token of another cluster: %v", err)
		}
		for i := range tokens[0] {
			if _, err := c.Watch(contextWithTimeout(t, time.Second), key, FromToken(tokens[0][:i])); !errors.Is(err, ErrInvalid) {
				t.Errorf("a token cut to %d bytes: %v", i, err)
			}
		}
	})
}

// A watch backs off if a shard keeps being compacted while its keys are read.
func TestACompactedShardIsTriedLessAndLess(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		for name, parts := range map[string][]*flotillav1.WatchPart{
			"at once":        {watchPart(partCompacted, 0, 0, 8)},
			"when it begins": {watchPart(partBegin, 0, 0, 9), watchPart(partState, 0, 0, 9, 3), watchPart(partCompacted, 0, 0, 10)},
		} {
			f := newFakeCluster(t, 1)
			var streams atomic.Int64
			f.withLock(func() {
				f.watch = func(_ uint64, _ *flotillav1.WatchRequest, stream watchSender) error {
					streams.Add(1)
					sendParts(stream, parts...)
					return nil
				}
			})
			w, err := f.client(Options{}).Watch(contextWithTimeout(t, 20*time.Second), keyOf(0, "k"), WithState())
			if err != nil {
				t.Fatal(err)
			}
			for ctx := contextWithTimeout(t, time.Second); ; {
				if _, err := w.Next(ctx); err != nil {
					break
				}
			}
			// The pauses double from 4 ms, and jitter shortens each by at most half.
			if n := streams.Load(); n < 3 || n > 12 {
				t.Errorf("compacted %s: the watch opened %d streams, want 3 to 12", name, n)
			}
			w.Close()
		}
	})
}

// One stream watches all shards of a group, including those that move into it.
func TestAPrefixHasAStreamForEachGroup(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var mu sync.Mutex
		// For each group, streamCounts has the number of open streams, and shardCounts the number of shards in the
		// latest one.
		streamCounts, shardCounts := make(map[uint64]int), make(map[uint64]int)
		begun := make(map[uint64]bool)
		f.withLock(func() {
			f.watch = func(_ uint64, q *flotillav1.WatchRequest, stream watchSender) error {
				mu.Lock()
				streamCounts[q.Group]++
				// Ignore a stream that the client has already ended.
				if stream.Context().Err() == nil {
					shardCounts[q.Group] = len(q.Shards)
				}
				// An earlier stream may have only some of the group's shards.
				isFirstFullStream := !begun[q.Group] && len(q.Shards) == fakeShards/fakeGroups
				begun[q.Group] = begun[q.Group] || isFirstFullStream
				mu.Unlock()
				defer func() {
					mu.Lock()
					streamCounts[q.Group]--
					mu.Unlock()
				}()
				var parts []*flotillav1.WatchPart
				for _, s := range q.Shards {
					parts = append(parts, watchPart(partBegin, s.Shard, 0, s.Version))
				}
				sendParts(stream, parts...)
				if isFirstFullStream && q.Group == 2 {
					for i := range 3 {
						moved := watchPart(partMoved, uint64(2*i), 0, 0)
						moved.Group = 3
						sendParts(stream, moved)
					}
				}
				<-stream.Context().Done()
				return nil
			}
		})
		w, err := f.client(Options{}).WatchPrefix(contextWithTimeout(t, 10*time.Second), "")
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		wait.For(t, "5 shards watched at group 2 and 11 at group 3", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return streamCounts[2] == 1 && shardCounts[2] == 5 && streamCounts[3] == 1 && shardCounts[3] == 11
		})
	})
}

// A watch that cannot begin fails at its timeout. A watch on a closed client fails at once, and an invalid watch
// says why.
func TestWatchesThatDoNotBegin(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.scriptWatches()
		c := f.client(Options{Timeout: 50 * time.Millisecond})
		if _, err := c.Watch(context.Background(), "k"); !errors.Is(err, ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("nobody answers: %v", err)
		}
		f.scriptWatches(slices.Repeat([]func(*flotillav1.WatchRequest, watchSender){func(_ *flotillav1.WatchRequest, stream watchSender) {
			_ = stream.Send(&flotillav1.WatchResponse{Code: flotillav1.Code_BUSY, Message: "too many watches"})
		}}, 100)...)
		if _, err := c.Watch(context.Background(), "k"); !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "node 1 ") || !strings.Contains(err.Error(), "too many watches") {
			t.Errorf("everybody refuses: %v", err)
		}
		// The last request of that watch may still be in flight, and would take the next script.
		time.Sleep(time.Second)
		if _, err := c.Watch(context.Background(), ""); !errors.Is(err, ErrInvalid) {
			t.Errorf("an empty key: %v", err)
		}
		if _, err := c.WatchPrefix(context.Background(), "k", FromVersion(3)); !errors.Is(err, ErrInvalid) {
			t.Errorf("a prefix from a version: %v", err)
		}
		f.scriptWatches(func(_ *flotillav1.WatchRequest, stream watchSender) {
			_ = stream.Send(&flotillav1.WatchResponse{Code: flotillav1.Code_INVALID, Message: "so it is"})
		})
		if _, err := c.Watch(context.Background(), "k"); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "so it is") {
			t.Errorf("refused: %v", err)
		}
		f.scriptWatches(func(q *flotillav1.WatchRequest, stream watchSender) {
			sendParts(stream, watchPart(partBegin, q.Shards[0].Shard, 0, 5))
			<-stream.Context().Done()
		})
		// Use the default timeout, because 50 ms may be too short for a watch to begin.
		c = f.client(Options{})
		ctx, cancel := context.WithCancel(context.Background())
		w, err := c.Watch(ctx, "k")
		if err != nil {
			t.Fatal(err)
		}
		cancel()
		if _, err := w.Next(context.Background()); !errors.Is(err, context.Canceled) {
			t.Errorf("its context ended: %v", err)
		}
		w, err = c.Watch(context.Background(), "k", FromVersion(5))
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
		if _, err := w.Next(context.Background()); !errors.Is(err, ErrClosed) {
			t.Errorf("the client was closed: %v", err)
		}
		if _, err := c.Watch(context.Background(), "k", FromVersion(5)); !errors.Is(err, ErrClosed) {
			t.Errorf("a watch of a closed client: %v", err)
		}
	})
}

// A watch that is not read blocks only its own stream, and loses no event.
func TestAWatchThatIsNotReadWaits(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		const messages = 5 * watchQueueMax
		f.scriptWatches(func(_ *flotillav1.WatchRequest, stream watchSender) {
			sendParts(stream, watchPart(partBegin, 0, 0, 0))
			for v := range uint64(messages) {
				sendParts(stream, watchPart(partChanges, 0, v, v+1, v+1))
			}
			<-stream.Context().Done()
		})
		c := f.client(Options{})
		w, err := c.Watch(contextWithTimeout(t, 20*time.Second), keyOf(0, "k"))
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		wait.For(t, "the queue is full", func() bool { return len(w.items) == watchQueueMax })
		if _, err := c.Put(contextWithTimeout(t, 5*time.Second), "k", nil); err != nil {
			t.Fatal(err)
		}
		for v := range uint64(messages) {
			if e, err := w.Next(contextWithTimeout(t, 5*time.Second)); err != nil || e.Version != v+1 {
				t.Fatalf("got version %d after %d: %v", e.Version, v, err)
			}
		}
	})
}

// A watch leaves a node that stays silent, even though the connection is open.
func TestASilentNodeIsLeft(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		requestsSoFar := f.scriptWatches(
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, 5))
				<-stream.Context().Done()
			},
			func(_ *flotillav1.WatchRequest, stream watchSender) {
				sendParts(stream, watchPart(partBegin, 0, 0, 5), watchPart(partChanges, 0, 5, 6, 6))
				<-stream.Context().Done()
			},
		)
		w, err := f.client(Options{}).Watch(contextWithTimeout(t, 20*time.Second), keyOf(0, "k"))
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		began := time.Now()
		if got := nextEvents(t, w, 1); got != "put@6" || requestsSoFar()[0][:6] == requestsSoFar()[1][:6] {
			t.Errorf("got the events %s and the requests %q", got, requestsSoFar())
		}
		if took := time.Since(began); took > watchSilence+time.Second {
			t.Errorf("leaving the silent node took %v", took)
		}
	})
}
