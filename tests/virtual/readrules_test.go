package virtual

import (
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// The ways by which forEachReader reads.
const (
	redisAtLeader   = "Redis at the leader"
	redisAtFollower = "Redis at a follower"
	goAtLeader      = "Go at the leader"
	goAtFollower    = "Go at a follower"
)

// reader sends all reads of one port to one replica of the lower group.
type reader struct {
	*scenario
	way string
	// expand replaces @ and ^ by hash tags of the lower and the higher group.
	expand func(string) string
}

func forEachReader(t *testing.T, test func(*reader)) {
	t.Parallel()
	for _, way := range []string{redisAtLeader, redisAtFollower, goAtLeader, goAtFollower} {
		t.Run(way, func(t *testing.T) {
			runScenario(t, fault{hasZones: way == goAtFollower}, "", func(s *scenario) {
				tags := keyOfEachGroup(s.Cluster)
				_, group := s.Locate(tags[0])
				s.targetGroup(group)
				test(&reader{s, way, strings.NewReplacer("@", tags[0], "^", tags[1]).Replace})
			})
		})
	}
}

func (r *reader) reads(expand func(string) string) []namedRead {
	switch r.way {
	case redisAtLeader:
		return redisReads(r.dial(r.leader), expand)
	case redisAtFollower:
		return redisReads(r.dial(r.follower), expand)
	case goAtFollower:
		return goReads(r.ctx, r.ClientInZone("abc"[r.follower:][:1]), expand, client.Follower())
	}
	kv := r.Client()
	return append(goReads(r.ctx, kv, expand), goLeaderReads(r.ctx, kv, expand)...)
}

// TestReadsOfKeysThatAreAlwaysLocked runs each read beside writers that lock its keys without a pause, and leave their
// values alone. It must return what it does without them, and no writer may fail. The reads run one at a time, so that
// none profits from the locks that another holds back.
func TestReadsOfKeysThatAreAlwaysLocked(t *testing.T) {
	t.Parallel()
	t.Run("by transactions", func(t *testing.T) {
		forEachReader(t, func(r *reader) { r.checkLockedReads(r.newTxnWriter) })
	})
	t.Run("by scripts", func(t *testing.T) {
		forEachReader(t, func(r *reader) { r.checkLockedReads(r.newScriptWriter) })
	})
}

func (r *reader) newTxnWriter(node int, keys []string) func() error {
	kv, ops := r.Client(node), []client.Op{client.IncrOp(r.expand("@count"), 1), client.IncrOp(r.expand("^count"), 1)}
	for _, key := range keys {
		ops = append(ops, client.GetOp(key))
	}
	return func() error {
		// A GetOp of a collection fails, but locks its key.
		_, err := kv.Txn().Independently().Then(ops...).Commit(r.t.Context())
		return err
	}
}

func (r *reader) newScriptWriter(node int, keys []string) func() error {
	const script = `"redis.call('exists', unpack(KEYS)) redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2])"`
	c := r.dial(node)
	return func() error {
		_, err := c.do("EVAL", script, 2+len(keys), r.expand("@count ^count"), strings.Join(keys, " "))
		return err
	}
}

func (r *reader) checkLockedReads(newWriter func(node int, keys []string) func() error) {
	const writers = 16
	c := r.dial(r.leader)
	var keys []string
	for _, command := range readKeys {
		r.mustDo(c, r.expand(command))
		keys = append(keys, r.expand(strings.Fields(command)[1]))
	}
	r.mustDo(c, r.expand("XGROUP CREATE @stream group 0"))
	r.mustDo(c, r.expand("MSET @count 0 ^count 0"))
	reads := r.reads(r.expand)
	if r.way == goAtLeader {
		stream := r.Client().Stream(r.expand("@stream"))
		reads = append(reads, namedRead{"Stream.Read", func() (string, error) { return formatted(stream.Read(r.ctx, "0", 1)) }})
	}
	var wants []string
	for _, read := range reads {
		result, err := read.run()
		if err != nil && !strings.HasPrefix(read.name, "object freq") { // As in Redis without eviction.
			r.t.Fatalf("%s has failed without writers: %v", read.name, err)
		}
		wants = append(wants, fmt.Sprint(result, err))
	}

	var writes atomic.Int64
	for i := range writers {
		write := newWriter(i%nodes, keys)
		r.clients.Go(func() {
			for r.ctx.Err() == nil {
				if err := write(); err != nil {
					r.t.Errorf("a writer has failed: %v", err)
					return
				}
				writes.Add(1)
			}
		})
	}
	time.Sleep(100 * time.Millisecond)
	for i, read := range reads {
		began, stopWriters := time.Now(), time.AfterFunc(lockedReadMax, r.stop)
		result, err := read.run()
		isRandom := err == nil && strings.HasPrefix(read.name, "randomkey")
		if got := fmt.Sprint(result, err); !stopWriters.Stop() || (got != wants[i] && !isRandom) {
			r.t.Fatalf("%s returned %q after %v, want %q within %v", read.name, got, time.Since(began), wants[i], lockedReadMax)
		}
	}
	r.t.Logf("%d reads beside %d writes", len(reads), writes.Load())
}

// lockedReadMax is how long a read may wait for locks. The docs give no figure. It is less than a node takes to give up
// on a request, so that a read that starves cannot pass by a lucky retry.
const lockedReadMax = time.Second

// TestAHashEndsWithItsLastField sends each read just after the fields of a hash have expired, and before the hash is
// swept. It must return what it does for a key that never existed.
func TestAHashEndsWithItsLastField(t *testing.T) {
	t.Parallel()
	t.Run("small", func(t *testing.T) { forEachReader(t, func(r *reader) { r.checkExpiredHash(1) }) })
	t.Run("in pages", func(t *testing.T) { forEachReader(t, func(r *reader) { r.checkExpiredHash(40) }) })
}

func TestWatchingAnExpiredHashAbortsNothing(t *testing.T) {
	forEachReader(t, func(r *reader) {
		c, key := r.dial(r.leader), r.expand("@hash")
		for _, command := range []string{"SET @hash 1", "GET @hash", "HLEN @hash", "HSET @hash f v"} {
			r.mustDo(c, "SET", key, 0)
			r.mustDo(c, "DEL", key)
			// A sweep would abort the transaction. Just after a full second, the next one is furthest away.
			expiry := time.Now().Truncate(time.Second).Add(2*time.Second + time.Millisecond)
			r.mustDo(c, "HSETEX", key, "PXAT", expiry.UnixMilli(), "FIELDS 1 f v")
			sleepUntil(expiry)
			r.mustDo(c, "WATCH", key)
			r.mustDo(c, "MULTI")
			r.mustDo(c, r.expand(command))
			if replies, _ := r.mustDo(c, "EXEC").([]any); len(replies) != 1 {
				r.t.Errorf("the transaction with %s was aborted", command)
			}
		}
	})
}

func (r *reader) checkExpiredHash(fields int) {
	c, key, anyKey := r.dial(r.leader), r.expand("@hash"), regexp.MustCompile(`@\w+`)
	pairs := "f v"
	for f := range fields - 1 {
		pairs += fmt.Sprintf(" %d %0500d", f, f)
	}
	for _, read := range r.reads(func(text string) string { return r.expand(anyKey.ReplaceAllString(text, "@hash")) }) {
		want := fmt.Sprint(read.run())
		expiry := time.Now().Add(20 * time.Millisecond)
		r.mustDo(c, "HSETEX", key, "PXAT", expiry.UnixMilli(), "FIELDS", fields, pairs)
		if got := r.mustDo(c, "HLEN", key); got != fields {
			r.t.Fatalf("the hash has %v fields before their expiry, want %d", got, fields)
		}
		sleepUntil(expiry)
		if r.way == goAtFollower {
			r.mustDo(c, "HLEN", key) // A follower goes by the group's time, which this read commits.
		}
		// The first read finds the fields expired by the clock, and the second by the group's time.
		for range 2 {
			if got := fmt.Sprint(read.run()); got != want {
				r.t.Errorf("%s returned %.100q, want %q", read.name, got, want)
				break
			}
		}
		r.mustDo(c, "SET", key, 0) // DEL alone might leave the expired hash to the sweep.
		r.mustDo(c, "DEL", key)
	}
}
