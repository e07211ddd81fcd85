package moves

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// This file handles a move whose data differs between replicas, or between the source group and the target group. The
// importer has both groups compare their replicas, which repairs a corrupt one. If a difference remains, both groups keep
// their data (their copies) until an operator decides.

const (
	// rechecksMax is how many times both groups compare their replicas before a difference between their leaders is final.
	rechecksMax = 2
	// failedComparisonsMax is how many comparisons in a row may fail to reach a majority before the move is reported as
	// held up. Together they take several seconds, which is enough time to replace a leader that differs.
	failedComparisonsMax = 12
	// stuckRetryInterval is the pause between comparisons while a move is held up.
	stuckRetryInterval = 5 * time.Second
)

// mismatchState tracks an importer's handling of copies that differ.
type mismatchState struct {
	// rechecks counts the differences that were found while the shard was served here.
	rechecks uint64
	// failedComparisons counts the comparisons in a row that have ended without a majority.
	failedComparisons int
	// isForced is true if an operator wants the old copies deleted in any case.
	isForced bool
	// hasSearched is true once the search for the item that differs has begun.
	hasSearched bool
	// firstMissing is the first key that this search has found to be either lost or deleted, or "".
	firstMissing string
}

// beginSearch fetches the source's copy again, after the digests have shown a difference that no repair has removed. The
// search only names an item for the node's log. It cannot prove the copy right, because a client may have overwritten what
// was wrong. So the difference is committed first: the search may take long, and needs the source.
func (v *Importer) beginSearch() {
	v.mismatch.hasSearched = true
	v.phase = comparingPages
	v.comparison.position = nil
	v.comparison.bytes = 0
}

func (v *Importer) isSearching() bool { return v.isByDigests && v.phase == comparingPages }

// endSearch ends a search that has found no certain difference, and returns what the log can say instead.
func (v *Importer) endSearch() string {
	v.phase = differing
	if key := v.mismatch.firstMissing; key != "" {
		return key + " is the first key that is missing, but a client may have deleted it"
	}
	return "a record that a client has overwritten since"
}

// askToDelete asks the source to delete its copy. The request carries the digest of the activated copy, if known, so
// that the source can check that its own copy is the same.
func (v *Importer) askToDelete(target Target) Action {
	action := v.ask(target, flotillav1.PullRequest_WANT_DELETE, nil)
	action.Request.Forced = v.mismatch.isForced
	if d := target.Import.HandOffDigest; d != nil {
		action.Request.Served = &flotillav1.HandedOff{Keys: wireform.EncodeSum(d.Keys), Answers: wireform.EncodeSum(d.Answers)}
	}
	return action
}

// onAgreementResponse handles a response in which the source reports on the comparison of its replicas.
func (v *Importer) onAgreementResponse(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	switch agreement := r.GetAgreement(); {
	case agreement == flotillav1.PullResponse_AGREEMENT_PARTIAL:
		v.resetFailures()
		v.waitFor(now, "group %d to compare its replicas", q.GetGroup())
	case agreement == flotillav1.PullResponse_AGREEMENT_ON_OTHER_COPY && v.phase.isServed():
		v.phase = differing
	case r.GetFrozen() && !v.phase.isServed() && v.mismatch.failedComparisons+1 >= failedComparisonsMax:
		v.phase = refusing
	default:
		v.onNoMajority(now, r.GetMessage())
	}
}

func (v *Importer) onNoMajority(now time.Time, waitingFor string) {
	v.tryLater(now, "%s", waitingFor)
	v.mismatch.failedComparisons++
	if v.mismatch.failedComparisons >= failedComparisonsMax {
		v.retryAt = now.Add(stuckRetryInterval)
	}
}

// recheck begins or continues a round of replica comparisons, after the copies of the two leaders have differed. Either
// leader may be the only corrupt replica of its group. The new round number makes the source compare its replicas too.
func (v *Importer) recheck() Action {
	if v.phase == differing {
		v.phase = rechecking
		v.mismatch.rechecks++
	}
	v.inFlight = 1
	return Action{ReplicaComparisonRound: v.mismatch.rechecks}
}

// OnReplicasCompared handles the result of Action.ReplicaComparisonRound. If no majority has confirmed the step, waitingFor says
// why. Otherwise isComplete says whether it was the last step.
func (v *Importer) OnReplicasCompared(now time.Time, isComplete bool, waitingFor string) {
	v.inFlight = 0
	if waitingFor != "" {
		v.onNoMajority(now, waitingFor)
		return
	}
	v.resetFailures()
	if isComplete {
		v.beginVerification()
	}
}

// ForceFinish notes that an operator wants the old copies of a served shard deleted without a comparison.
func (m *Importers) ForceFinish(id ImportID) {
	if v := m.byID[id]; v != nil {
		v.mismatch.isForced = true
	}
}

// AdviceIfStuck returns advice for the operator if differing copies hold up an import. It returns "" if they do not, or if this
// node does not drive the import.
func (m *Importers) AdviceIfStuck(group raft.GroupID, status *machine.ImportStatus) string {
	id := status.Record.Migration
	v := m.byID[ImportID{group, status.Shard, id}]
	switch isServed := status.Record.State != machine.ShardImporting; {
	case v == nil || v.mismatch.isForced:
		return ""
	case isServed && status.Import.Unequal && v.sourceLost:
		return fmt.Sprintf("move %d holds up the recovery of group %d, which may have lost its old copies of shard %d, "+
			"and group %d has received other data: see `flotilla move finish --help`", id, status.Source(), status.Shard, group)
	case isServed && status.Import.Unequal:
		return fmt.Sprintf("move %d keeps the old copies of shard %d in group %d, because group %d has received other data: "+
			"see `flotilla move finish --help`", id, status.Shard, status.Source(), group)
	case v.mismatch.failedComparisons < failedComparisonsMax:
		return ""
	case isServed:
		return fmt.Sprintf("move %d keeps the old copies of shard %d, and waits for %s: "+
			"start nodes that are down, or see `flotilla move finish --help`", id, status.Shard, v.report.waitingFor)
	}
	return fmt.Sprintf("move %d does not copy shard %d, and waits for %s: "+
		"start nodes that are down, or run `flotilla move cancel %d`", id, status.Shard, v.report.waitingFor, id)
}
