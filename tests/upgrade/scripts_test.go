//go:build process && long

package upgrade

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestScriptsThroughAnUpgrade calls scripts at a new node: with old leaders, and after the upgrade has finished.
func TestScriptsThroughAnUpgrade(t *testing.T) {
	const keys = 24
	old, current := releasedBuild(t, releases.Named("0.7.0")), currentBuild(t)
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 16, Groups: 3, Replicas: 1})
	callAll := func(want int) {
		c.waitHealthy()
		redis := c.Redis(0)
		for i := range keys {
			// Each script is new, so that the node would try it as a read.
			source := fmt.Sprint("if not redis.call('get', KEYS[1]) then return redis.call('incr', KEYS[2]) end -- ", want, i)
			key := fmt.Sprint("k", i)
			if got, err := redis.Eval(t.Context(), source, []string{"", key}).Int(); got != want {
				t.Errorf("the script has counted %s to %d (%v), want %d", key, got, err, want)
			}
			if got, err := redis.Exists(t.Context(), "", key).Result(); got != 1 {
				t.Errorf("EXISTS of the empty key and %s replies %d (%v), want 1", key, got, err)
			}
		}
	}
	c.restart(0, current)
	callAll(1)
	c.restart(1, current)
	c.restart(2, current)
	c.waitHealthy()
	c.finishAndVerify()
	callAll(2)
}
