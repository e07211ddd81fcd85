//go:build long

package virtual

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestLongListingsBeyondARequestAreRefused adds a key to 16 listings. Each is within its own limit, but no group compares all.
func TestLongListingsBeyondARequestAreRefused(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		const prefix = "{one group}/key/"
		kv, puts := c.Client(), make([]client.Op, limits.RangeKeysMax/len(prefix)+1)
		for i := range puts {
			puts[i] = client.PutOp(fmt.Sprint(prefix, i), nil)
		}
		mustSucceed(t, errorOnly(kv.Batch(t.Context(), puts...)))
		const add = `for n = 1, #ARGV[1] do redis.call('KEYS', ARGV[1]:sub(1, n) .. '*') end return redis.call('SET', KEYS[1], 1)`
		_, err := kv.Do(t.Context(), "EVAL", add, 1, prefix+"new", prefix)
		if err == nil || !strings.Contains(err.Error(), "ranges with 262144 keys together") {
			t.Errorf("the script returns %v, want the limit", err)
		}
		if n := countKeys(t, kv, prefix); int(n) != len(puts) {
			t.Errorf("there are %d keys, want %d", n, len(puts))
		}
	})
}
