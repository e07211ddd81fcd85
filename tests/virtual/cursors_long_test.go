//go:build long

package virtual

import (
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestLongScriptsScanLargeDatabases exceeds each limit of a listing.
func TestLongScriptsScanLargeDatabases(t *testing.T) {
	for _, x := range []struct {
		name                    string
		keys, valueBytes, count int
	}{
		{"many keys", 281_000, 0, 1000},
		{"large values", 1400, 200 << 10, 50},
	} {
		t.Run(x.name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(1, cluster.Shape{Shards: 64, Groups: 2})
				putNumbered(t, c, "token%d", x.keys, make([]byte, x.valueBytes))
				redis := connTo(c, 0)
				defer redis.close()
				r := newScanRecord(t)
				for !r.hasEnded() {
					if got := r.add(redis.do("EVAL", strconv.Quote(expireStep), 0, r.cursor, 0, x.count)); got > x.count {
						t.Fatalf("page %d has %d keys, want at most %d", r.pages, got, x.count)
					}
				}
				r.expect(x.keys, 0)

				const endless = `local c = '0' repeat c = redis.call('SCAN', c, 'COUNT', 10)[1] until c == '0'`
				if _, err := redis.do("EVAL", strconv.Quote(endless), 0); err == nil || !strings.Contains(err.Error(), "steps of SCAN") {
					t.Errorf("a script that scans all keys ends with %v, want a refusal", err)
				}
			})
		})
	}
}
