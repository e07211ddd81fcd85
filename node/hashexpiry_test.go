package node

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestExpiredFieldsAreSwept checks that expired fields are deleted from hashes that nobody
// reads, even if their shard moves or its leader stops first.
func TestExpiredFieldsAreSwept(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const shard = 5
		cl.createCluster(3)
		ctx := t.Context()
		c := cl.Client()
		allExpire, someExpire := "{"+keyIn(shard, 16)+"}whole", "{"+keyIn(shard, 16)+"}part"
		do := func(db int, name string, args ...any) {
			t.Helper()
			if _, err := c.Database(db).Do(ctx, name, args...); err != nil {
				t.Fatal(err)
			}
		}
		// storedRecord reads the record of a key without reading its fields.
		storedRecord := func(key string) *flotillav1.Result {
			responses := make(chan *flotillav1.Response, 1)
			get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key), NoValue: true}}}
			c.Submit(&flotillav1.Request{Shard: shard, Ops: []*flotillav1.Op{get}, TimeoutMs: 5000}, func(r *flotillav1.Response, _ error) { responses <- r })
			if results := (<-responses).GetResults(); len(results) == 1 {
				return results[0]
			}
			return nil
		}
		inDatabase3 := func(key string) string { return string(keyname.InDatabase(3, []byte(key))) }
		// expireDuring writes fields that expire in ms milliseconds, calls disturb, and waits for their deletion.
		expireDuring := func(when string, ms int, disturb func()) {
			t.Helper()
			for _, db := range []int{0, 3} {
				do(db, "hset", someExpire, "stays", 1)
				do(db, "hsetex", someExpire, "px", ms, "fields", 1, "goes", 1)
			}
			do(0, "hsetex", allExpire, "px", ms, "fields", 2, "a", 1, "b", 1)
			do(3, "hsetex", allExpire, "px", ms, "fields", 1, "a", 1)
			disturb()
			wait.For(t, "fields are swept "+when, func() bool {
				// largeHash is the stored type of a large hash without the flag for expiring fields.
				const largeHash = 0x41
				// Only someExpire proves a sweep, because a read takes a hash with only expired fields for absent.
				return storedRecord(someExpire).GetType() == largeHash && storedRecord(allExpire).GetStatus() == flotillav1.Result_ABSENT &&
					storedRecord(inDatabase3(someExpire)).GetType() == largeHash &&
					storedRecord(inDatabase3(allExpire)).GetStatus() == flotillav1.Result_ABSENT
			})
			if got, err := c.Hash(someExpire).Len(ctx); got != 1 || err != nil {
				t.Fatalf("%s the hash has %d fields (%v), want 1", when, got, err)
			}
		}
		expireDuring("in an idle group", 100, func() {})
		expireDuring("after a move", 1000, func() { cl.MoveShardOf(someExpire) })
		expireDuring("after the leader was killed", 500, func() { cl.Kill(cl.LeaderOf(someExpire)) })
	})
}
