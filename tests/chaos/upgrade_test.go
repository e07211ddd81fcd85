//go:build chaos

package chaos

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestUpgrade is TestChaos during a rolling upgrade from the newest release. Each mixture of builds gets its share of
// the time, and so does the higher feature level. The load goes on while nodes are replaced and the level rises.
func TestUpgrade(t *testing.T) {
	s, from := chosenSeed(), releases.All[len(releases.All)-1]
	replay := fmt.Sprintf("make chaos-upgrade DURATION=%v NODES=%d SEED=%d NETWORK=%s", *duration, *nodes, s,
		*networkKind)
	r := newRunner(t, clusterOptions{nodes: *nodes, binary: from.Binary(t, "chaos")}, replay)
	r.cluster.Binary = binary // for commands
	o, faults, rounds := r.operate(s), newSchedule(s, *nodes), 0
	for step := 0; step <= *nodes && !r.failed(); step++ {
		r.load()
		r.must(wait.Poll(wait.Deadline, r.epoch.enough))
		if step < *nodes {
			r.replace(step)
		} else {
			r.finishUpgrade()
		}
		rounds += r.chaos(faults, *duration/time.Duration(*nodes+1))
	}
	o.end()
	if !r.failed() {
		r.finish()
	}
	r.summary(t, fmt.Sprintf("from %s, %d nodes on %s, seed %d, %s: %d rounds in %d epochs",
		from.Version, *nodes, r.cluster.network, s, time.Since(r.began).Round(time.Second), rounds, len(r.epochs)))
}

// replace kills a node, and starts it with the present build.
func (r *runner) replace(i int) {
	r.must(r.cluster.kill([]int{i}))
	r.cluster.binaries[i] = binary
	r.cluster.start(i)
	r.note("upgraded", r.cluster.Nodes[i].Name, "")
	r.recovered(time.Now(), "the upgrade of "+r.cluster.Nodes[i].Name)
}

func (r *runner) finishUpgrade() {
	r.must(wait.Poll(wait.Deadline, func() error {
		_, err := r.cluster.Try(r.t.Context(), "upgrade", "finish")
		return err
	}))
	r.note("upgraded", "", "the feature level has risen")
}
