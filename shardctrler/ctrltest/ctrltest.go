package ctrltest

import (
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These types are parts of the config group's state, and of what the planner observes.
type (
	Node         = topology.Node
	Group        = topology.Group
	DecisionID   = topology.DecisionID
	Observed     = topology.Observed
	ObservedNode = topology.ObservedNode
)

// The states of a move.
const (
	MoveOrdered = topology.MoveOrdered
	MoveServed  = topology.MoveServed
	MoveDone    = topology.MoveDone
)

// Command is an entry of the config group's log. The other types are commands and their results.
type (
	Command        = topology.Command
	Init           = topology.Init
	Register       = topology.Register
	Registered     = topology.Registered
	OrderMove      = topology.OrderMove
	CancelMove     = topology.CancelMove
	MoveShards     = topology.MoveShards
	Reassigned     = topology.Reassigned
	MoveReplica    = topology.MoveReplica
	AddGroups      = topology.AddGroups
	RemoveGroup    = topology.RemoveGroup
	DrainNode      = topology.DrainNode
	DrainNodes     = topology.DrainNodes
	RemoveNode     = topology.RemoveNode
	RaiseLevel     = topology.RaiseLevel
	Set            = topology.Set
	PauseMoves     = topology.PauseMoves
	ResumeMoves    = topology.ResumeMoves
	CancelAllMoves = topology.CancelAllMoves
	InvalidError   = topology.InvalidError
)

// Outlook says whether the planner has anything left to do.
type Outlook = planner.Outlook

// These are kinds of obstacles in an Outlook.
const (
	ObstacleBusy = planner.ObstacleBusy
	ObstacleHeld = planner.ObstacleHeld
)

// EncodeCommand encodes a command for the log.
func EncodeCommand(c Command) []byte { return topology.EncodeCommand(c) }

// DecodeCommand decodes what EncodeCommand returned.
func DecodeCommand(b []byte) (Command, error) { return topology.DecodeCommand(b) }

// AddGroupsCommand returns the command that adds n groups on the emptiest nodes. The command is refused unless the given
// config number is the latest, or 0.
func AddGroupsCommand(s *topology.State, o Observed, n int, config shardmap.ConfigNum) (Command, error) {
	return planner.AddGroupsCommand(s, o, n, config)
}

// Replay makes a decision again from its stored inputs. It describes how the result differs, or returns "".
func Replay(d *topology.Decision) (difference string, err error) { return planner.Replay(d) }

// CheckExplained checks the explanations of everything in s, and of the decisions after the given one.
func CheckExplained(s *topology.State, o Observed, after DecisionID) (last DecisionID, err error) {
	return planner.CheckExplained(s, o, after)
}
