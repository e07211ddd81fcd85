package virtual

import (
	"fmt"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestAShortScanFetchesLittle checks the keys of scans with a limit, and counts the bytes that the node sends for them.
func TestAShortScanFetchesLittle(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const ip, valueBytes = "10.2.0.1", 1000
		c.Bootstrap(1, cluster.Shape{Shards: 1024, Groups: 2})
		kv := clientAt(t, c, ip, client.Options{})
		var keys []string
		var puts []client.Op
		for i := range 6000 {
			key := fmt.Sprintf("k%04d", i)
			if i/100 == 30 { // These keys share a shard.
				key += "{tag}"
			}
			keys = append(keys, key)
			puts = append(puts, client.PutOp(key, make([]byte, valueBytes)))
		}
		_, err := kv.Batch(t.Context(), puts...)
		mustSucceed(t, err)

		for _, first := range []int{0, 2990, 3000, 5980} {
			for _, limit := range []int{1, 2, 50, 700} {
				before := c.Net.SentBytes(c.Nodes[0].Host, ip)
				var got []string
				for item, err := range kv.Scan(t.Context(), client.Range(keys[first], ""), client.Limit(limit)) {
					mustSucceed(t, err)
					got = append(got, item.Key)
				}
				if want := keys[first:min(first+limit, len(keys))]; !slices.Equal(got, want) {
					t.Errorf("a scan of %d keys from %s returned the wrong keys: %v", limit, keys[first], got)
				}
				if ratio := (c.Net.SentBytes(c.Nodes[0].Host, ip) - before) / (limit * valueBytes); limit >= 50 && ratio > 20 {
					t.Errorf("a scan of %d keys from %s fetched %d bytes for each byte of the result, want at most 20", limit, keys[first], ratio)
				}
			}
		}
	})
}
