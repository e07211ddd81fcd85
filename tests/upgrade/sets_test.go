//go:build process && long

package upgrade

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestSetsThroughAnUpgrade runs transactions that read a set at the leader of its group, and may commit at another. Both
// must return the members in the same order, whatever their releases are.
func TestSetsThroughAnUpgrade(t *testing.T) {
	const sets, attemptsMax = 24, 5
	old, current := releasedBuild(t, releases.Named("0.7.0")), currentBuild(t)
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 16, Groups: 3, Replicas: 1})
	c.restart(c.LeaderOf("count"), current)
	c.waitHealthy()
	kv := c.Client()
	for i := range sets {
		key := fmt.Sprint("set", i)
		if err := c.Redis(0).SAdd(t.Context(), key, 3, 1, 2).Err(); err != nil {
			t.Fatal(err)
		}
		// One of the two directions leads from a group with a lower ID to one with a higher ID, whose leader commits.
		if err := c.Redis(0).SAdd(t.Context(), "{count}"+key, 3, 1, 2).Err(); err != nil {
			t.Fatal(err)
		}
		for set, target := range map[string]string{key: "count", "{count}" + key: "{" + key + "}count"} {
			attempts := 0
			err := kv.Update(t.Context(), func(tx *client.Tx) error {
				if attempts++; attempts > attemptsMax {
					return fmt.Errorf("%d attempts have conflicted without another client", attemptsMax)
				}
				members, err := tx.Set(set).Members()
				tx.Put(target, fmt.Append(nil, len(members)))
				return err
			})
			if err != nil {
				t.Fatalf("counting %s into %s: %v", set, target, err)
			}
		}
	}
}
