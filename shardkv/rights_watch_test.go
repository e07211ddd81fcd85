package shardkv

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// watchAs starts a watch of one shard. Its messages are buffered until the test reads them.
func (w *tenantFixture) watchAs(ctx context.Context, q *flotillav1.WatchRequest) *watchStream {
	ctx, stop := context.WithCancel(ctx)
	s := &watchStream{ctx: ctx, stop: stop, responses: make(chan *flotillav1.WatchResponse, 256), result: make(chan error, 1)}
	b := w.ownerOf(shardmap.ShardID(q.Shards[0].Shard))
	q = proto.CloneOf(q)
	q.Group = uint64(b.id)
	go func() { s.result <- b.server.Watch(q, s) }()
	synctest.Wait()
	return s
}

// drain returns the events that were sent since the last call, and whether the watch was refused.
func (s *watchStream) drain() (events []*flotillav1.WatchEvent, isRefused bool) {
	synctest.Wait()
	for len(s.responses) > 0 {
		r := <-s.responses
		isRefused = isRefused || (strings.HasPrefix(r.Message, "NOPERM") && r.Refusal.GetKind() == refusals.Denied)
		for _, part := range r.Parts {
			events = append(events, part.Events...)
		}
	}
	return events, isRefused
}

// eventsAffecting returns the kind and the version of each event that affects a key.
func eventsAffecting(key []byte, events []*flotillav1.WatchEvent) (kindsAndVersions [][2]uint64) {
	for _, e := range events {
		affects := bytes.Equal(e.Key, key)
		if e.Kind == flotillav1.WatchEvent_CLEAR {
			affects = bytes.HasPrefix(key, e.Prefix) && bytes.Compare(e.Key, key) <= 0 && (len(e.End) == 0 || bytes.Compare(key, e.End) < 0)
		}
		if affects {
			kindsAndVersions = append(kindsAndVersions, [2]uint64{uint64(e.Kind), e.Version})
		}
	}
	return kindsAndVersions
}

// randomWatch returns a random watch request and the keys that it covers. mayBeReserved is true if its
// prefix may be reserved.
func (w *tenantFixture) randomWatch() (q *flotillav1.WatchRequest, coveredKeys [][]byte, mayBeReserved bool) {
	key := oneOf(w, w.nameableKeys...)
	q = watchRequest(oneOf(w, flotillav1.WatchFrom_NOW, flotillav1.WatchFrom_STATE), 0, shardOf(key))
	switch w.IntN(5) {
	case 0:
		q.Key = key
	case 1:
		q.Names = true
		q.Shards[0].Start = flotillav1.WatchFrom_NOW
	default:
		_, _, q.Prefix, mayBeReserved = w.randomRange()
	}
	for _, k := range w.keys {
		inRange := bytes.HasPrefix(k, q.Prefix) && keyname.IsReserved(k) == keyname.IsReserved(q.Prefix)
		matchesPrefix := q.Key == nil && inRange
		if shardOf(k) == shardOf(key) && (q.Names || bytes.Equal(k, q.Key) || matchesPrefix) {
			coveredKeys = append(coveredKeys, k)
		}
	}
	return q, coveredKeys, mayBeReserved
}

// clearAndRewrite clears random ranges whose bounds are key names, and then writes all keys of the shard again.
func (w *tenantFixture) clearAndRewrite(shard shardmap.ShardID) {
	q := inShard(shard)
	for range 3 {
		key := oneOf(w, w.keys...)
		db, _ := keyname.Split(key)
		base := keyname.InDatabase(db, nil)
		c := oneOf(w, &flotillav1.Clear{Prefix: key}, &flotillav1.Clear{Prefix: base, Start: key}, &flotillav1.Clear{Prefix: base, End: key},
			&flotillav1.Clear{Start: oneOf(w, w.keys...), End: key}, &flotillav1.Clear{Prefix: base})
		q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: c}})
	}
	for _, key := range w.keys {
		if shardOf(key) == shard {
			q.Ops = append(q.Ops, wirePut(string(key), w.secrets[string(key)]))
		}
	}
	w.wantCode(w.do(q), flotillav1.Code_OK)
}

// mayKnow reports whether the user may see a bound of a cleared range. That is the case if the bound starts with the
// literal prefix of a pattern that allows reading.
func (w *tenantFixture) mayKnow(bound []byte) bool {
	prefixGrants := slices.Clone(w.grants)
	for i, g := range prefixGrants {
		if wildcard := strings.IndexAny(g.pattern, "*?"); wildcard >= 0 {
			prefixGrants[i].pattern = g.pattern[:wildcard]
		}
		prefixGrants[i].pattern += "*"
	}
	return prefixGrants.allows("R", bound)
}

// TestAWatchHasExactlyTheReadableKeys compares the watches of random users with unrestricted watches. The user's rights
// change during each watch.
func TestAWatchHasExactlyTheReadableKeys(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		eventCount, refusals := 0, 0
		for range *requestsFlag / 8 {
			w.setRandomUser()
			q, coveredKeys, mayBeReserved := w.randomWatch()
			nodeWatch, userWatch := w.watchAs(t.Context(), q), w.watchAs(w.callerContext(), q)
			for range 2 {
				w.clearAndRewrite(shardmap.ShardID(q.Shards[0].Shard))
				allEvents, _ := nodeWatch.drain()
				got, isRefused := userWatch.drain()
				for _, e := range got {
					if key := w.leakedKey(e); key != nil && (e.Kind != flotillav1.WatchEvent_CLEAR || !w.mayKnow(key)) {
						t.Fatalf("with the rules %q, the watch %v leaks %q: %v", w.grants.rules(), q, key, e)
					}
					if e.Kind != flotillav1.WatchEvent_CLEAR && !w.grants.allows("R", e.Key) {
						t.Fatalf("with the rules %q, the watch %v has an event for an unreadable key: %v", w.grants.rules(), q, e)
					}
				}
				for _, key := range coveredKeys {
					if w.grants.allows("R", key) && !(isRefused && mayBeReserved) && !slices.Equal(eventsAffecting(key, got), eventsAffecting(key, allEvents)) {
						t.Fatalf("with the rules %q, the watch %v differs from a node's watch in the events of %q\n got %v\nwant %v", w.grants.rules(), q, key, got, allEvents)
					}
				}
				eventCount += len(got)
				if isRefused {
					refusals++
					break
				}
				w.setRandomUser()
			}
			nodeWatch.stop()
			userWatch.stop()
		}
		if n := *requestsFlag / 8; eventCount < n || refusals < n/10 {
			t.Errorf("%d watches had %d events and %d refusals: the generator has to be adapted", n, eventCount, refusals)
		}
	})
}

// TestAWatchEndsWithItsRight checks that a watch ends when its user loses the right to it, even if no key changes.
func TestAWatchEndsWithItsRight(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		q := watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0)
		q.Prefix = []byte("a:")
		for _, rules := range [][]string{{"on", "+get", "%W~a:*", "~b:*"}, {"on", "+set", "~a:*"}, {"off", "+@all", "~*", "&*"}} {
			w.setUser("on", "+get", "%R~a:*")
			s := w.watchAs(w.callerContext(), q)
			if _, refused := s.drain(); refused {
				t.Fatal("the watch is refused at once")
			}
			w.setUser(rules...)
			time.Sleep(watchHeartbeatInterval)
			if _, refused := s.drain(); !refused || len(s.result) == 0 || grpcstatus.Code(<-s.result) != codes.PermissionDenied {
				t.Errorf("with the rules %q, the watch goes on, want it to end with PermissionDenied", rules)
			}
			s.stop()

			indexesBefore := len(w.participant.host.readIndexCalls)
			s = w.watchAs(w.callerContext(), q)
			if _, refused := s.drain(); !refused || len(w.participant.host.readIndexCalls) > indexesBefore {
				t.Errorf("with the rules %q, a new watch begins, want a refusal before it asks for a read index", rules)
			}
			s.stop()
		}
	})
}
