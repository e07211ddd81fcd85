package node

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/neighbours"
	"github.com/flotilla-kv/flotilla/node/internal/vitals"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// concerns lists what this node knows to be wrong with itself. Each source returns lines without a final period.
func (n *Node) concerns() []*flotillav1.Concern {
	toDiskConcerns := concern.DiskSpaceLow.Warnings
	if n.stores.diskSpace.Level() == disk.SpaceExhausted {
		toDiskConcerns = concern.DiskFull.Problems
	}
	return slices.Concat(
		toDiskConcerns(n.stores.diskSpace.Warnings()...),
		concern.ClockWrong.Warnings(n.clockWatch.Warnings(n.view.Name)...),
		concern.CannotRestart.Problems(n.security.Problems()...),
		concern.CannotRestart.Problems(n.restart.Problems(n.options.CheckRestart)...),
		concern.DamageNotRepaired.Problems(findings.DamageWarnings(n.stores.states.Damaged())...),
		concern.FileDamaged.Problems(findings.FileWarnings(n.stores.checker.Problems())...),
		concern.ReplicasDiffered.Warnings(n.damage.DifferenceWarnings()...),
		concern.NodeOnProbation.Warnings(n.probation.DiskErrorWarnings()...),
		concern.Other.Warnings(n.peerMemory.Warnings(n.admission.Budget().Peak)...),
		concern.Other.Warnings(neighbours.ClusterNameWarnings(n.options.ClusterName, n.gossip.CurrentMap())...),
		concern.Other.Warnings(neighbours.ReplacedWarnings(n.options.Name, n.view.Self(), n.gossip.CurrentMap())...),
		concern.Other.Warnings(n.gossip.SplitWarnings(n.view.Self(), n.transport.Alive)...),
		concern.Other.Warnings(n.security.Warnings()...),
		concern.Other.Warnings(n.newerUsers.Warnings()...),
		concern.Other.Warnings(shardkv.ViewWarnings(n.kv)...),
		concern.ShardQuarantined.Problems(shardkv.Migration{Server: n.kv}.QuarantinedShards()...),
		concern.MoveHeld.Warnings(n.kv.HeldMoves()...),
		concern.CompactionsBehind.Warnings(vitals.CompactionWarnings(n.stores.states.Stats, n.stores.states.WriteRate())...),
	)
}
