package shardctrler

import (
	"fmt"
	"maps"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Reconciler drives the cluster towards what the config group has decided, for one term in which a node leads the
// config group. It does no I/O: Turn takes the current observations, and returns the commands to commit and the
// requests to send. The Controller runs it with real nodes (reconciler_loop.go), and a simulator with simulated
// ones.
//
// Its own state may be lost at any time, because operations and moves are in the replicated state and every request is
// idempotent.
type Reconciler struct {
	holdTimer holdTimer
	speeds    planner.SpeedWatch
	links     linkCache
	// attempts tracks the attempts to send each pending operation and move.
	attempts map[topology.OperationID]*sendState
	// hasManyMoves is true if more than fewMovesMax moves were running at the last turn.
	hasManyMoves bool
	// heardAt records when each node last responded.
	heardAt map[raft.NodeID]time.Time
	leaders map[raft.GroupID]observedLeader
	// transfers maps each group to its latest leader transfer. Entries expire after transferHold.
	transfers map[raft.GroupID]endedTransfer
	learners  map[raft.ReplicaKey]learnerProgress
	// config is the number of the latest config at the last turn.
	config shardmap.ConfigNum
	// lastMoved is when a shard was last moving or a config was last created.
	lastMoved time.Time

	capacities capacities
	steadiness nodeSetAge
	// notes are the warnings and advice of the last plan.
	notes    planner.Notes
	refusals refusedOperations
	stalls   stallTracker
	// observed is what the last turn has observed. It is not modified afterwards.
	observed   topology.Observed
	observedAt time.Time

	damaged map[raft.ReplicaKey]damageRecord
	// silentSince records when each node that is down fell silent. The entry stays until the node reports again.
	silentSince map[raft.NodeID]time.Time
}

// NewReconciler returns a Reconciler that remembers nothing.
func NewReconciler() *Reconciler {
	return &Reconciler{
		refusals:    make(refusedOperations),
		attempts:    make(map[topology.OperationID]*sendState),
		heardAt:     make(map[raft.NodeID]time.Time),
		leaders:     make(map[raft.GroupID]observedLeader),
		transfers:   make(map[raft.GroupID]endedTransfer),
		damaged:     make(map[raft.ReplicaKey]damageRecord),
		silentSince: make(map[raft.NodeID]time.Time),
	}
}

// TurnInput is the input of a turn.
type TurnInput struct {
	Now time.Time
	// State is the state of the config group as applied on this node. It must be initialised.
	State *topology.State
	Self  raft.NodeID
	// Config is the status of the config group according to the local replica, which is its leader.
	Config GroupStatus
	// Alive reports whether a node responds.
	Alive func(raft.NodeID) bool
	// Reports holds the latest report of each node that has sent one.
	Reports []*flotillav1.NodeReport
	// Results holds the outcomes of earlier sends, and Hints holds news about leaders. Both have arrived since the last
	// turn.
	Results []SendResult
	Hints   []LeaderHint
	// CopiesMax limits the copies that run in the cluster, apart from repairs. 0 selects the default.
	CopiesMax uint64
}

// LeaderHint says that a node has become the leader of a group.
type LeaderHint struct {
	Group raft.GroupID
	Node  raft.NodeID
}

// TurnOutput is the work that the caller must do after a turn.
type TurnOutput struct {
	// Commands must be proposed to the config group.
	Commands []topology.Command
	// Sends are the requests to send. Each must produce a SendResult.
	Sends []Send
	// Next is the latest time for the next turn, or zero if there is none.
	Next time.Time
}

// Turn runs one iteration of the reconciler. In this order, it
//
//  1. forgets operations and moves that have ended;
//  2. records the results of earlier attempts, and reports what is done (reconciler_results.go);
//  3. observes the cluster (reconciler_observe.go), and reports new memberships, failures and slow nodes;
//  4. plans operations, if there is nothing to report (package planner);
//  5. sends each pending operation and move to its group, if that is due (reconciler_send.go).
//
// Below protocol.Serving, it only raises the level.
func (r *Reconciler) Turn(in TurnInput) TurnOutput {
	if !in.State.Has(protocol.Serving) {
		return TurnOutput{Commands: []topology.Command{raiseToServing(in)}}
	}
	var out TurnOutput
	r.forgetEnded(in)
	for _, result := range in.Results {
		if c := r.recordResult(in, result); c != nil {
			out.Commands = append(out.Commands, c)
		}
	}
	for _, h := range in.Hints {
		r.retryAt(in, h)
	}
	observed := r.observe(in)
	out.Commands = append(out.Commands, r.speedCommands(in, &observed)...)
	r.observed, r.observedAt = observed, in.Now
	out.Commands = append(out.Commands, topology.MembershipCommands(in.State, observed)...)
	out.Commands = append(out.Commands, probationCommands(in)...)
	out.Commands = append(out.Commands, r.absenceCommands(in)...)
	r.holdTimer.expire(in, &out)
	if len(out.Commands) == 0 {
		var planned []topology.Operation
		if planned, r.notes = planner.PlanWithNotes(in.State, observed); r.refusals.admit(in.Now, planned) {
			out.Commands = append(out.Commands, topology.CommitPlan(in.State, observed, planned))
		}
	}
	r.send(in, observed, &out)
	return out
}

// Outlook tells whether the planner has anything left to do in the given state, and what blocks it. It uses what the
// last turn has observed.
func (r *Reconciler) Outlook(s *topology.State) planner.Outlook {
	return planner.LookAhead(s, r.observed)
}

func (r *Reconciler) forgetEnded(in TurnInput) {
	for id := range r.attempts {
		m, isMove := in.State.Move(id)
		if _, pending := in.State.Operation(id); !pending && !(isMove && m.Active()) {
			delete(r.attempts, id)
		}
	}
	if len(r.leaders) > len(in.State.Groups) {
		maps.DeleteFunc(r.leaders, func(id raft.GroupID, _ observedLeader) bool { _, exists := in.State.Group(id); return !exists })
	}
	maps.DeleteFunc(r.transfers, func(_ raft.GroupID, t endedTransfer) bool { return in.Now.Sub(t.at) >= transferHold })
}

// Waits lists what the pending operations and the stuck moves wait for, with their age.
func (r *Reconciler) Waits(s *topology.State, now time.Time) []string {
	return waits.Texts(r.listWaits(s, now))
}

func (r *Reconciler) listWaits(s *topology.State, now time.Time) (all []*flotillav1.Wait) {
	// A response has the form of a stored reason, because the last one becomes the reason of an event.
	names := s.Names()
	for _, o := range s.Operations {
		lastResponse := "sent"
		if a := r.attempts[o.ID]; a != nil && a.lastResponse != "" {
			lastResponse = a.lastResponse
		}
		id, _ := o.Group()
		all = append(all, &flotillav1.Wait{Group: uint64(id), Text: names.Sprintf("operation %d (%s of group %d, %v old): %s", o.ID, o.Body.Kind(), id,
			now.Sub(time.UnixMilli(o.At)).Round(time.Second), storedtext.Reason(lastResponse))})
	}
	for _, doubt := range s.Doubts {
		if _, hasUnreported := s.Unreported(doubt.Group); doubt.Settled && !hasUnreported {
			text := fmt.Sprintf("an operator: shards %v of group %d are lost; `flotilla shard remake` creates them again without keys: "+
				"run it with --group %[2]d, or with --all", doubt.Missing, doubt.Group)
			all = append(all, &flotillav1.Wait{Kind: flotillav1.Wait_LOST_SHARDS, Group: uint64(doubt.Group), Text: text})
		}
	}
	for _, m := range s.MovesUnderWay() {
		a := r.attempts[m.ID]
		if !a.isStuck(now) {
			continue
		}
		all = append(all, waits.New(names.Sprintf("move %d (shard %d from group %d to group %d, %v old): %s", m.ID, m.Shard, m.From, m.To,
			now.Sub(a.began).Round(time.Second), storedtext.Reason(a.lastResponse))))
	}
	return all
}
