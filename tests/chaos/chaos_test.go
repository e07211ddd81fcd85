//go:build chaos

package chaos

import (
	"fmt"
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
	seed := chosenSeed()
	if *nodes != 3 && *nodes != 5 {
		t.Fatalf("-nodes is %d, want 3 or 5", *nodes)
	}
	replay := fmt.Sprintf("make chaos DURATION=%v NODES=%d SEED=%d NETWORK=%s", *duration, *nodes, seed, *networkKind)
	r := newRunner(t, clusterOptions{nodes: *nodes}, replay)
	r.cluster.SetSetting("verify-every", "20s") // The background checks must raise no false alarm during faults.
	operator := r.startOperator(seed)
	rounds := r.chaos(newSchedule(seed, *nodes), *duration)
	operator.end()
	if !r.failed() {
		r.finish()
	}
	r.summary(t, fmt.Sprintf("%d nodes on %s, seed %d, %s: %d rounds in %d epochs",
		*nodes, r.cluster.network, seed, time.Since(r.began).Round(time.Second), rounds, len(r.epochs)))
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
func (r *runner) round(number int, plan round) bool {
	var names []string
	plan.healOrder = slices.Clone(plan.healOrder)
	var injected []int
	for i, f := range plan.faults {
		if f.supportedBy != nil && !f.supportedBy(r.cluster.network) {
			r.skipped[f.name] = "not possible on " + r.cluster.network.String()
			continue
		}
		r.inject(f)
		names = append(names, f.name)
		injected = append(injected, i)
	}
	if len(injected) == 0 {
		return false
	}
	r.wait(plan.holdTime)
	for _, i := range plan.healOrder {
		if slices.Contains(injected, i) {
			r.heal(plan.faults[i])
		}
	}
	healedAt := time.Now()
	description := fmt.Sprintf("round %d: %s", number, strings.Join(names, "+"))
	r.logEvent("healed", "", fmt.Sprintf("%s, held %s", description, plan.holdTime))
	r.waitRecovered(healedAt, description)
	return true
}

func (r *runner) inject(f fault) {
	affectedNodes, err := f.inject(r, f)
	r.must(err)
	r.logEvent(f.name, affectedNodes, "")
	r.injected[f.name]++
}

func (r *runner) heal(f fault) {
	if f.heal == nil {
		r.must(r.healClass(f.class, f.order))
		return
	}
	r.must(f.heal(r, f))
}
