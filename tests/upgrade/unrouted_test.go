//go:build process && long

package upgrade

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/prototext"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestANewNodeForwardsRequestsToOldLeaders sends requests without a group to the only new node of a cluster.
func TestANewNodeForwardsRequestsToOldLeaders(t *testing.T) {
	const keys = 24
	old := releasedBuild(t, releases.Latest())
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 16, Groups: 3, Replicas: 1})
	c.restart(0, currentBuild(t))
	c.waitHealthy()
	c.waitSuccess("user", "set", "--wait", "app", "on", ">pw", "~k*", "+@all", "-@admin", "-@dangerous")
	ctx := metadata.AppendToOutgoingContext(t.Context(), "flotilla-login-user-bin", "app", "flotilla-login-password-bin", "pw")
	do := func(format string, args ...any) (r *flotillav1.Response) {
		q := new(flotillav1.Request)
		if err := prototext.Unmarshal(fmt.Appendf(nil, format, args...), q); err != nil {
			t.Fatal(err)
		}
		wait.NoError(t, func() (err error) {
			r, err = flotillav1.NewKVClient(c.Conn(0)).Do(ctx, q)
			return err
		})
		if r.Code != flotillav1.Code_OK {
			t.Fatalf("%v: %v", q, r)
		}
		return r
	}
	kv := c.Client()
	if _, err := kv.Put(t.Context(), "secret", []byte("hidden")); err != nil {
		t.Fatal(err)
	}

	birth, atOldLeaders := time.Now().UnixMilli(), 0
	for i := range keys {
		if c.LeaderOf(fmt.Sprint("k", i)) != 0 {
			atOldLeaders++
		}
		for range 2 {
			if r := do(`session{client_id:7 birth_ms:%d seq:%d} ops{incr{key:"k%d" by:1}}`, birth, i+1, i); r.Results[0].Number != 1 {
				t.Errorf("a repeated increment has the result %v", r)
			}
		}
		r := do(`ops{run{args:["EVAL","return redis.call('GET','secret')","1","k%d"]}}`, i)
		if !strings.Contains(string(r.Results[0].Value), "can't access") {
			t.Errorf("a script that reads a forbidden key has the result %v", r)
		}
	}
	if atOldLeaders == 0 {
		t.Error("no key has an old leader, so the test proves nothing")
	}
	do(`ops{incr{key:"k0" by:1}} ops{incr{key:"k1" by:1}} ops{incr{key:"k2" by:1}} ops{incr{key:"k3" by:1}}`)
	if page := do(`ops{scan{}}`).Results[0]; len(page.Pairs) != keys || string(page.Pairs[0].Value) != "2" {
		t.Errorf("got the page %v, want the %d readable keys with their values", page, keys)
	}
}
