package node

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	// damageEpisode is the time within which all damage counts as one failure. One bad block can mark many replicas.
	damageEpisode = time.Minute
	// faultEvery is how often a fault that the node cannot repair counts as a failure. That keeps the node on
	// probation, so that its replicas move to other nodes once the time in the setting replace-after has passed.
	faultEvery = 5 * time.Minute
)

// startProbation starts the work that reports the node's failures, and that acts on its probation.
func (n *Node) startProbation() {
	n.life.running.Go(func() { n.countFaults(n.life.ctx) })
	n.life.running.Go(func() { n.checkAfterDiskError(n.life.ctx) })
}

// countFaults records damage and lasting faults as failures, until ctx ends.
func (n *Node) countFaults(ctx context.Context) {
	ticker := tick.New(faultEvery)
	defer ticker.Stop()
	var damagedAt time.Time
	lastFault := n.lastingFault()
	for {
		select {
		case <-n.damage.Found():
			if time.Since(damagedAt) >= damageEpisode {
				damagedAt = time.Now()
				n.failures.add(failure{Cause: "damaged data"})
			}
		case <-ticker.C:
			ticker.ScheduleNext()
			fault := n.lastingFault()
			if fault != "" && lastFault != "" {
				n.failures.add(failure{Cause: fault, Severe: true})
			}
			lastFault = fault
		case <-ctx.Done():
			return
		}
	}
}

// lastingFault describes damage that the node cannot repair, or returns "".
func (n *Node) lastingFault() string {
	switch {
	case n.stores.log.Lost():
		return "lost votes"
	case slices.ContainsFunc(n.fileProblems(), func(p filecheck.Problem) bool { return p.IsDamage }):
		return "a damaged file that it cannot repair"
	}
	return ""
}
