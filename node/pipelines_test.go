package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
)

// TestMixedPipelinesKeepTheirOwnReplies sends commands that share a request, of which the group refuses some.
func TestMixedPipelinesKeepTheirOwnReplies(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		disks := cl.startOnAdjustableDisks()
		// expect sends a pipeline on a new connection. Each row is a command and the beginning of its reply.
		expect := func(rows ...string) {
			t.Helper()
			pipeline := goredis.DialNode(t, cl.Cluster.Cluster, 0).Pipeline()
			for _, row := range rows {
				command, _, _ := strings.Cut(row, ": ")
				var args []any
				for arg := range strings.FieldsSeq(command) {
					args = append(args, arg)
				}
				pipeline.Do(t.Context(), args...)
			}
			results, _ := pipeline.Exec(t.Context()) // The results have the errors.
			for i, row := range rows {
				if got := results[i].String(); !strings.HasPrefix(got, row) {
					t.Errorf("got %.100q, want %q", got, row)
				}
			}
		}
		// The first value is too large for a frame, and the second for any combined request.
		for _, size := range []int{20_000, 200_000} {
			succeed(cl.Client().Put(t.Context(), "{a}large", []byte(strings.Repeat("v", size))))(t)
			for _, write := range []string{"INCR {a}n%d: %d", "RPUSH {a}l%d x: %d"} {
				expect(fmt.Sprintf(write, size, 1), "GET {a}large: vvv", fmt.Sprintf(write, size, 2), "EXISTS {a}large: 1")
			}
		}
		// The commands have other names when they reach the leader.
		expect("ACL SETUSER app on >secret ~{a}* +incr +del +expire +hset: OK", "AUTH app secret: OK",
			"HSET {a}h f 1: 1", "EXPIRE {a}h 600: 1", "INCR {a}n: 1", "INCRBY {a}n 1: NOPERM", "DEL {a}no: 0", "INCR {a}h: WRONGTYPE")
		cl.fillDisks(disks)
		expect("HGET {a}h f: 1", "HSET {a}h f 2: OOM", "GET {a}n: 1", "DEL {a}n: 1", "HGET {a}h f: 1", "SET {a}k v: OOM", "EXISTS {a}n {a}k: 0")
	})
}
