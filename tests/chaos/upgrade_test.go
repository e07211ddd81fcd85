//go:build chaos

package chaos

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestUpgrade is like TestChaos, but runs during a rolling upgrade from the newest release. Each mix of builds gets an
// equal share of the time, and so does the new feature level. The load continues while nodes are replaced and the
// level rises.
func TestUpgrade(t *testing.T) {
	seed, release := chosenSeed(), releases.Latest()
	replay := fmt.Sprintf("make run NAME=chaos-upgrade ARGS='-duration %v -nodes %d -chaos.seed %d -chaos.network %s'", *duration, *nodes, seed,
		*networkKind)
	r := newRunner(t, clusterOptions{nodes: *nodes, binary: release.Binary(t, "chaos")}, replay)
	r.cluster.Binary = binary // commands use the current build
	r.clients.lacksViews = true
	operator, faults, rounds := r.startOperator(seed), newSchedule(seed, *nodes), 0
	for step := 0; step <= *nodes && !r.failed(); step++ {
		r.startEpoch()
		r.must(wait.Poll(wait.Deadline, r.epoch.checkProgress))
		if step < *nodes {
			r.replace(step)
		} else {
			r.finishUpgrade()
		}
		rounds += r.chaos(faults, *duration/time.Duration(*nodes+1))
	}
	operator.end()
	if !r.failed() {
		r.finish()
	}
	r.summary(t, fmt.Sprintf("from %s, %d nodes on %s, seed %d, %s: %d rounds in %d epochs",
		release.Version, *nodes, r.cluster.network, seed, time.Since(r.began).Round(time.Second), rounds, len(r.epochs)))
}

// replace kills a node, and restarts it with the current build.
func (r *runner) replace(i int) {
	r.must(r.cluster.kill([]int{i}))
	r.cluster.binaries[i] = binary
	r.cluster.start(i)
	r.logEvent("upgraded", r.cluster.Nodes[i].Name, "")
	r.waitRecovered(time.Now(), "the upgrade of "+r.cluster.Nodes[i].Name)
}

func (r *runner) finishUpgrade() {
	r.must(wait.Poll(wait.Deadline, func() error {
		_, err := r.cluster.TryRun(r.t.Context(), "upgrade", "finish")
		return err
	}))
	r.clients.lacksViews = false
	r.logEvent("upgraded", "", "the feature level has risen")
}
