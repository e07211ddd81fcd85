//go:build chaos

package chaos

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// roundsPerEpoch is the number of rounds after which the load is checked and
// started again with new keys.
const roundsPerEpoch = 3

// TestChaos runs rounds of random faults until its time is up.
func TestChaos(t *testing.T) {
	s := chosenSeed()
	if *nodes != 3 && *nodes != 5 {
		t.Fatalf("-nodes is %d, want 3 or 5", *nodes)
	}
	replay := fmt.Sprintf("make chaos DURATION=%v NODES=%d SEED=%d NETWORK=%s", *duration, *nodes, s, *networkKind)
	// Lease reads are an option that the product does not use yet. Half of the
	// seeds turn it on.
	leases := rand.New(rand.NewPCG(s, 1)).IntN(2) == 0
	r := newRunner(t, clusterOptions{nodes: *nodes, leases: leases}, replay)
	r.cluster.Set("verify-every", "20s") // The background checks must raise no false alarm during faults.
	o := r.operate(s)
	rounds := r.chaos(newSchedule(s, *nodes), *duration)
	o.end()
	if !r.failed() {
		r.finish()
	}
	r.summary(t, fmt.Sprintf("%d nodes on %s, seed %d, leases %v, %s: %d rounds in %d epochs",
		*nodes, r.cluster.network, s, leases, time.Since(r.began).Round(time.Second), rounds, len(r.epochs)))
}

// chaos runs rounds until the time is up or a check fails. Every few rounds a new
// epoch starts.
func (r *runner) chaos(s *schedule, d time.Duration) (rounds int) {
	for end := time.Now().Add(d); time.Now().Before(end) && !r.failed(); {
		if r.epoch == nil {
			r.startEpoch()
		}
		if !r.round(rounds+1, s.next()) {
			continue
		}
		rounds++
		if rounds%roundsPerEpoch == 0 {
			r.checkEpoch()
		}
	}
	if r.epoch != nil {
		r.checkEpoch()
	}
	return rounds
}

// round injects the faults of a round, waits, heals them, and checks that everything serves again. It returns false if
// this network supports none of the faults.
func (r *runner) round(number int, drawn round) bool {
	var names []string
	drawn.heal = slices.Clone(drawn.heal)
	var done []int
	for i, f := range drawn.faults {
		if f.needs != nil && !f.needs(r.cluster.network) {
			r.skipped[f.name] = "not possible on " + r.cluster.network.String()
			continue
		}
		r.inject(f)
		names = append(names, f.name)
		done = append(done, i)
	}
	if len(done) == 0 {
		return false
	}
	r.wait(drawn.hold)
	for _, i := range drawn.heal {
		if slices.Contains(done, i) {
			r.heal(drawn.faults[i])
		}
	}
	healed := time.Now()
	what := fmt.Sprintf("round %d: %s", number, strings.Join(names, "+"))
	r.logEvent("healed", "", fmt.Sprintf("%s, held %s", what, drawn.hold))
	r.waitRecovered(healed, what)
	return true
}

func (r *runner) inject(f fault) {
	where, err := f.inject(r, f)
	r.must(err)
	r.logEvent(f.name, where, "")
	r.injected[f.name]++
}

func (r *runner) heal(f fault) {
	if f.heal == nil {
		r.must(r.healClass(f.class, f.order))
		return
	}
	r.must(f.heal(r, f))
}
