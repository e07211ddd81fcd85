package shardctrler

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
)

// Only the leader of the config group knows of lost shards and of the planner's warnings. This file takes them through
// its node report to the node that builds the status.

// addPlannerNotes adds the lost shards and the planner's notes to a report.
func addPlannerNotes(r *flotillav1.NodeReport, plannerWaits []*flotillav1.Wait, notes planner.Notes) {
	r.LostShards, _ = splitLostShards(plannerWaits)
	addNodeWarnings(r, concern.NodeOnProbation, notes.Probations)
	addNodeWarnings(r, concern.NodeSlow, notes.SlowNodes)
	r.PlannerConcerns = append(r.PlannerConcerns, concern.CannotPlace.Warnings(notes.Warnings...)...)
	r.PlannerWarnings = slices.Concat(notes.AllWarnings(), waits.Texts(r.LostShards))
	r.PlannerAdvice = notes.Advice
}

func addNodeWarnings(r *flotillav1.NodeReport, kind concern.Kind, warnings []planner.NodeWarning) {
	for _, w := range warnings {
		warning := kind.Warnings(w.Text)[0]
		warning.NodeId = uint64(w.Node)
		r.PlannerConcerns = append(r.PlannerConcerns, warning)
	}
}

// readPlannerNotes returns the lost shards and the planner's warnings in a report, which may have them only as text.
func readPlannerNotes(r *flotillav1.NodeReport) (lost []*flotillav1.Wait, warnings []*flotillav1.Concern) {
	if len(r.GetLostShards())+len(r.GetPlannerConcerns()) > 0 {
		return r.LostShards, r.PlannerConcerns
	}
	lost, others := splitLostShards(waits.Read(nil, r.GetPlannerWarnings()))
	for _, line := range waits.Texts(others) {
		kind := concern.CannotPlace
		if storedtext.IsProbation(line) {
			kind = concern.NodeOnProbation
		}
		warnings = append(warnings, kind.Warnings(storedtext.Reason(line).Show(nil))...)
	}
	return lost, warnings
}

func splitLostShards(all []*flotillav1.Wait) (lost, others []*flotillav1.Wait) {
	for _, w := range all {
		if w.Kind == flotillav1.Wait_LOST_SHARDS {
			lost = append(lost, w)
		} else {
			others = append(others, w)
		}
	}
	return lost, others
}

// concernsOfPlanner returns the lost shards and the planner's warnings in a report as concerns.
func concernsOfPlanner(r *flotillav1.NodeReport) (all []*flotillav1.Concern) {
	lost, warnings := readPlannerNotes(r)
	for _, w := range lost {
		problem := concern.ShardsLost.Problems("waiting for: " + w.Text)[0]
		problem.Group = w.Group
		all = append(all, problem)
	}
	return append(all, warnings...)
}
