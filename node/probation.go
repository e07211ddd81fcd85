package node

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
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
	n.metrics.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "flotilla", Name: "nodes_on_probation",
		Help: "Nodes of the cluster that are on probation, as far as this node knows.",
	}, n.nodesOnProbation))
	n.life.running.Go(func() { n.countFaults(n.life.ctx) })
	n.life.running.Go(func() { n.checkAfterDiskError(n.life.ctx) })
}

func (n *Node) nodesOnProbation() (count float64) {
	if m := n.ctrl.Maps().Current(); m != nil {
		for _, node := range m.Nodes {
			if node.OnProbation {
				count++
			}
		}
	}
	return count
}

// onProbation reports whether this node is on probation, according to its map.
func (n *Node) onProbation(self raft.NodeID) bool {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return false
	}
	node, known := m.Node(self)
	return known && node.OnProbation
}

// countDamage counts damage for the metrics, the vitals and the probation of the node. It does not block.
func (n *Node) countDamage() {
	n.damage.foundCount.Inc()
	n.vitals.damageFindings.Add(1)
	wakeup.Send(n.life.damaged)
}

// countFaults records damage and lasting faults as failures, until ctx ends.
func (n *Node) countFaults(ctx context.Context) {
	ticker := tick.New(faultEvery)
	defer ticker.Stop()
	var damagedAt time.Time
	lastFault := n.lastingFault()
	for {
		select {
		case <-n.life.damaged:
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
