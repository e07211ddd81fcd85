//go:build long

package virtual

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

func TestLongANodeWhoseStateDoesNotOpenComesBack(t *testing.T) {
	TestANodeWhoseStateDoesNotOpenComesBack(t)
}

// TestLongAllNodesWithDamagedManifests checks that nothing is given up, so that one repaired file saves the cluster.
func TestLongAllNodesWithDamagedManifests(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		r.stopAndDamageManifest(0, 1, 2)
		for node := range 3 {
			r.wantRefusal(node, "no running node has a whole replica")
		}
		r.must(flipByte(10)(r.stateFile(0, "pebble/MANIFEST-*")))
		for node := range 3 {
			c.Start(node)
		}
		r.waitWhole(0, 1, 2)
		r.checkAllValues()
	})
}
