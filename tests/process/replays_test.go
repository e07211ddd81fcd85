//go:build process && long

package process

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestRedisInsightReplay replays the commands of Redis Insight, which CI cannot install. The commands were taken
// from its source code.
func TestRedisInsightReplay(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	insight := javaScript("the replay of Redis Insight", "insight.js", "ioredis")
	insight.runAgainst(t, []string{c.RESP(2)})
}
