package shardctrler

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file re-exports names of the packages topology and planner for package node, the simulator and the tests, which
// cannot import an internal package. The names are documented in those packages.

// State is the replicated state of the config group. The other types are its parts.
type (
	State        = topology.State
	Node         = topology.Node
	Registration = topology.Registration
	Group        = topology.Group
	Config       = topology.Config
	Move         = topology.Move
	DecisionID   = topology.DecisionID
)

// The states of a move.
const (
	MoveOrdered = topology.MoveOrdered
	MoveServed  = topology.MoveServed
	MoveDone    = topology.MoveDone
)

// Command is an entry of the config group's log. The other types are commands and their results.
type (
	Command     = topology.Command
	Init        = topology.Init
	Register    = topology.Register
	Registered  = topology.Registered
	Commit      = topology.Commit
	Committed   = topology.Committed
	Finish      = topology.Finish
	Observe     = topology.Observe
	OrderMove   = topology.OrderMove
	CancelMove  = topology.CancelMove
	AddGroups   = topology.AddGroups
	RemoveGroup = topology.RemoveGroup
	DrainNode   = topology.DrainNode
	RemoveNode  = topology.RemoveNode
	RaiseLevel  = topology.RaiseLevel
	Set         = topology.Set
)

// These commands pause, resume and cancel the copies of shards and replicas. They need feature level 6.
type (
	PauseMoves     = topology.PauseMoves
	ResumeMoves    = topology.ResumeMoves
	CancelAllMoves = topology.CancelAllMoves
)

// Operation is a step that the planner decides on. The other types are its possible bodies,
// with their parts.
type (
	Operation        = topology.Operation
	Birth            = topology.Birth
	ChangeMembership = topology.ChangeMembership
	Recover          = topology.Recover
	Settle           = topology.Settle
)

// After a recovery, IDs and epochs skip this far past the last known ones, so that none is used twice.
const (
	LostReplicas  = topology.LostReplicas
	RecoverEpochs = topology.RecoverEpochs
)

// Observed is what the planner knows about the running cluster.
type (
	Observed     = topology.Observed
	ObservedNode = topology.ObservedNode
	Disk         = topology.Disk
)

// Outlook is the result of [Reconciler.Outlook].
type Outlook = planner.Outlook

// The kinds of obstacles in an Outlook.
const (
	ObstacleBusy    = planner.ObstacleBusy
	ObstacleBlocked = planner.ObstacleBlocked
	ObstacleHeld    = planner.ObstacleHeld
)

// Explanation says why something is where it is.
type Explanation = planner.Explanation

// Errors with which the config group refuses a command.
var (
	ErrNotInitialised = topology.ErrNotInitialised
	ErrNodeRemoved    = topology.ErrNodeRemoved
)

// EncodeCommand encodes a command for the log.
func EncodeCommand(c Command) []byte { return topology.EncodeCommand(c) }

// DecodeCommand decodes what EncodeCommand returned.
func DecodeCommand(b []byte) (Command, error) { return topology.DecodeCommand(b) }

// Plan returns the operations that bring the cluster nearer to its policy.
func Plan(s *State, o Observed) []Operation { return planner.Plan(s, o) }

// CommitPlan returns the command that commits a plan together with its inputs.
func CommitPlan(s *State, o Observed, planned []Operation) Commit {
	return topology.CommitPlan(s, o, planned)
}

// Join returns the command that adds n groups on the emptiest nodes. It adds groups, not nodes. The command is refused
// unless the given config number is the latest, or 0.
func Join(s *State, observed Observed, n int, config shardmap.ConfigNum) (Command, error) {
	return planner.AddGroupsCommand(s, observed, n, config)
}

// ExplainShard explains why a shard is at its group.
func ExplainShard(s *State, o Observed, shard shardmap.ShardID) (*Explanation, error) {
	return planner.ExplainShard(s, o, shard)
}

// ExplainGroup explains why a group's replicas are on their nodes.
func ExplainGroup(s *State, o Observed, id raft.GroupID) (*Explanation, error) {
	return planner.ExplainGroup(s, o, id)
}

// ExplainNode explains why a node has its replicas and leaders.
func ExplainNode(s *State, o Observed, id raft.NodeID) (*Explanation, error) {
	return planner.ExplainNode(s, o, id)
}

// ExplainDecision explains a decision and its outcome.
func ExplainDecision(s *State, id DecisionID) (*Explanation, error) {
	return planner.ExplainDecision(s, id)
}

// CheckExplained is for tests: it checks the explanation of everything in s.
func CheckExplained(s *State, o Observed, after DecisionID) (last DecisionID, err error) {
	return planner.CheckExplained(s, o, after)
}

// IDsText formats ascending IDs, and shortens three or more consecutive ones to first-last.
func IDsText[T ~uint64](ids []T) string { return topology.IDsText(ids) }
