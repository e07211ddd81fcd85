package shardctrler

import (
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// These types were exported by an earlier release. Flotilla itself does not use these names.
//
// Deprecated: they are internal to the config group. Use the Cluster service of package api.
type (
	Policy               = topology.Policy
	ConfigGroup          = topology.ConfigGroup
	MoveState            = topology.MoveState
	Event                = topology.Event
	EventID              = topology.EventID
	Decision             = topology.Decision
	Doubt                = topology.Doubt
	Lost                 = topology.Lost
	Span                 = topology.Span
	Prefer               = topology.Prefer
	Ordered              = topology.Ordered
	ReportMove           = topology.ReportMove
	StallMove            = topology.StallMove
	Added                = topology.Added
	Left                 = topology.Left
	RecoverGroup         = topology.RecoverGroup
	TakeOver             = topology.TakeOver
	ReportShards         = topology.ReportShards
	Claim                = topology.Claim
	AdoptGroup           = topology.AdoptGroup
	RemakeShard          = topology.RemakeShard
	OperationID          = topology.OperationID
	Body                 = topology.Body
	CreateGroups         = topology.CreateGroups
	NewGroup             = topology.NewGroup
	SetNodeState         = topology.SetNodeState
	TransferLeader       = topology.TransferLeader
	StartMove            = topology.StartMove
	DestroyGroup         = topology.DestroyGroup
	SetPreferred         = topology.SetPreferred
	Reassign             = topology.Reassign
	Expectation          = topology.Expectation
	NoteEffect           = topology.NoteEffect
	ObservedGroup        = topology.ObservedGroup
	ObservedMember       = topology.ObservedMember
	ShardLoad            = topology.ShardLoad
	Site                 = planner.CandidateNode
	WhatIf               = planner.WhatIf
	Foresight            = planner.Foresight
	ShardChange          = planner.ShardChange
	ReplicaChange        = planner.ReplicaChange
	LeaderChange         = planner.LeaderChange
	Candidate            = planner.Candidate
	InvalidError         = topology.InvalidError
	StaleError           = topology.StaleError
	NameTakenError       = topology.NameTakenError
	ForgottenConfigError = topology.ForgottenConfigError
	Drive                = Reconciler
	DriveInput           = TurnInput
	DriveOutput          = TurnOutput
)

// These constants were exported by an earlier release. Flotilla itself does not use these names.
//
// Deprecated: they are internal to the config group. Use the Cluster service of package api.
const (
	MoveCancelled = topology.MoveCancelled
	MoveFailed    = topology.MoveFailed
)

// These errors were exported by an earlier release. Flotilla itself does not use these names.
//
// Deprecated: they are internal to the config group. Use the Cluster service of package api.
var (
	ErrInitialised  = topology.ErrInitialised
	ErrOtherCluster = topology.ErrOtherCluster
	ErrUnknownNode  = topology.ErrUnknownNode
	ErrTooManyNodes = topology.ErrTooManyNodes
	ErrNoConfig     = topology.ErrNoConfig
)

// Decision.Replay needs the planner, which package topology cannot import.
func init() { topology.ReplayDecision = planner.Replay }

// NewDrive is the name that NewReconciler had in release 0.2.
//
// Deprecated: use NewReconciler.
func NewDrive() *Drive { return NewReconciler() }
