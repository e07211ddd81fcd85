package node

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/vitals"
)

// concerns lists what this node knows to be wrong with itself. Each source returns lines without a final period.
func (n *Node) concerns() []*flotillav1.Concern {
	toDiskConcerns := concern.DiskSpaceLow.Warnings
	if n.stores.diskSpace.space.Level() == disk.SpaceExhausted {
		toDiskConcerns = concern.DiskFull.Problems
	}
	return slices.Concat(
		toDiskConcerns(n.diskSpaceWarnings()...),
		concern.ClockWrong.Warnings(n.clockWatch.Warnings()...),
		concern.CannotRestart.Problems(n.tlsProblems()...),
		concern.CannotRestart.Problems(n.restart.problems(n.options.CheckRestart)...),
		concern.DamageNotRepaired.Problems(findings.DamageWarnings(n.stores.states.Damaged())...),
		concern.FileDamaged.Problems(findings.FileWarnings(n.fileProblems())...),
		concern.ReplicasDiffered.Warnings(n.damage.DifferenceWarnings()...),
		concern.NodeOnProbation.Warnings(n.diskErrorWarnings()...),
		concern.Other.Warnings(n.gossip.memory.warnings(n.admission.Budget().Peak)...),
		concern.Other.Warnings(clusterNameWarnings(n.options.ClusterName, n.gossip.currentMap())...),
		concern.MoveHeld.Warnings(n.kv.HeldMoves()...),
		concern.CompactionsBehind.Warnings(vitals.CompactionWarnings(n.stores.states.Stats, n.stores.states.WriteRate())...),
	)
}
