package batches

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestListing lists shards that have two pages each. The node scans only the first shard of each run.
func TestListing(t *testing.T) {
	const shards = 2*concurrentScansMax + 1
	page := func(q *flotillav1.Request, nameCount int) *flotillav1.Response {
		scan := q.Ops[0].GetScan()
		r := new(flotillav1.Result)
		for i := range nameCount {
			r.Pairs = append(r.Pairs, &flotillav1.KeyValue{Key: fmt.Appendf(nil, "%s%d:%s%d", scan.Prefix, q.Shard, scan.Start, i)})
		}
		if len(scan.Start) == 0 {
			r.Next = []byte("second")
		}
		return &flotillav1.Response{Results: []*flotillav1.Result{r}}
	}
	for _, test := range []struct {
		name      string
		send      func(q *flotillav1.Request) (*flotillav1.Response, error)
		wantNames int
		wantError string
	}{
		{"all", func(q *flotillav1.Request) (*flotillav1.Response, error) { return page(q, 3), nil }, 6 * shards, ""},
		{"too many", func(q *flotillav1.Request) (*flotillav1.Response, error) { return page(q, listedKeysMax/shards), nil }, 0, "cannot list more than"},
		{"error", func(q *flotillav1.Request) (*flotillav1.Response, error) {
			if q.Shard == shards-1 {
				return nil, errors.New("no leader")
			}
			return page(q, 1), nil
		}, 0, "no leader"},
	} {
		t.Run(test.name, func(t *testing.T) {
			calls, seen := 0, make(map[string]bool)
			send := func(q *flotillav1.Request, done func(*flotillav1.Response, error)) { done(test.send(q)) }
			p := new(Program)
			p.List(send, &shardmap.Map{Shards: make([]shardmap.Assignment, shards)}, []byte("page:"), func(err error) {
				calls++
				if (err == nil) != (test.wantError == "") || !strings.Contains(fmt.Sprint(err), test.wantError) {
					t.Errorf("the listing failed with %v, want the error %q", err, test.wantError)
				}
			})
			for _, name := range p.Listings["page:"] {
				seen[string(name)] = true
			}
			if calls != 1 || len(seen) != test.wantNames {
				t.Errorf("%d answers with %d names, want 1 with %d", calls, len(seen), test.wantNames)
			}
		})
	}
}
