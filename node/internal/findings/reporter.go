package findings

import (
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// Reporter tells operators about damaged data. The stores and the replicas' host call it when they find or repair damage.
// It counts these events for the metrics, and journals them as findings, which become events of the cluster.
type Reporter struct {
	dir         string
	logger      *slog.Logger
	journal     *journal
	differences *differences

	foundCount, repairedCount atomic.Uint64
	// found signals that damage was found; see the method Found.
	found chan struct{}
}

// Open loads the reports about damage in a data dir, and writes nothing. It must be called before the stores open,
// because they may find damage at once.
func Open(dir string, logger *slog.Logger) *Reporter {
	return &Reporter{dir: dir, logger: logger, journal: openJournal(dir, logger), differences: openDifferences(dir), found: make(chan struct{}, 1)}
}

// Counts returns how often damage was found, and how often it was repaired, since the node started.
func (r *Reporter) Counts() (found, repaired uint64) {
	return r.foundCount.Load(), r.repairedCount.Load()
}

// Found returns a channel that signals new damage. It is meant for a single receiver, and merges signals that wait.
func (r *Reporter) Found() <-chan struct{} { return r.found }

// After returns the findings whose number is higher than the given one.
func (r *Reporter) After(number uint64) []Finding { return r.journal.after(number) }

// LastNumber returns the number of the latest finding, or 0 if there is none.
func (r *Reporter) LastNumber() uint64 { return lastNumber(r.journal.after(0)) }

// countDamage counts damage for the metrics, the vitals and the probation of the node. It does not block.
func (r *Reporter) countDamage() {
	r.foundCount.Add(1)
	wakeup.Send(r.found)
}

// ReplicaDamaged records that the state store has just marked a replica as damaged.
func (r *Reporter) ReplicaDamaged(key raft.ReplicaKey, isDifferent bool) {
	r.countDamage()
	r.recordDamagedReplica(key, isDifferent)
}

// recordDamagedReplica adds to the journal of findings that a replica on this node was marked as damaged.
func (r *Reporter) recordDamagedReplica(key raft.ReplicaKey, isDifferent bool) {
	kind, problem := shardctrler.FindingDamaged, "has unreadable records"
	if isDifferent {
		kind = shardctrler.FindingDifferent
		problem = "differs from the majority"
	}
	r.journal.add(Finding{Kind: kind, Here: true, Group: key.Group, Text: fmt.Sprintf("its replica of group %d %s", key.Group, problem)})
}

// RecordMissed adds the events that the journal of findings lacks because the node crashed right after them:
// that a replica was marked as damaged, or that it was repaired.
func (r *Reporter) RecordMissed(states *statestore.Store, replicas []raft.ReplicaKey) {
	isUnrepaired := make(map[raft.GroupID]bool)
	for _, f := range r.journal.after(0) {
		if f.Here {
			isUnrepaired[f.Group] = f.Kind != shardctrler.FindingRepaired
		}
	}
	for _, key := range states.Damaged() {
		if !isUnrepaired[key.Group] {
			r.recordDamagedReplica(key, states.Replica(key).Different())
		}
		delete(isUnrepaired, key.Group)
	}
	for _, key := range replicas {
		if isUnrepaired[key.Group] {
			text := fmt.Sprintf("its replica of group %d is whole again", key.Group)
			r.journal.add(Finding{Kind: shardctrler.FindingRepaired, Here: true, Group: key.Group, Text: text})
		}
	}
}

// ReplicaRepaired is the host's callback when a damaged replica has been repaired.
func (r *Reporter) ReplicaRepaired(repair multiraft.Repair) {
	text := fmt.Sprintf("its replica of group %d is whole again after %v", repair.Key.Group, repair.Took.Round(time.Millisecond))
	if repair.Snapshot {
		text += ", with a full copy from another replica"
	}
	r.repairedCount.Add(1)
	r.journal.add(Finding{Kind: shardctrler.FindingRepaired, Here: true, Group: repair.Key.Group, Text: text})
}

// ReplicasDiffer is the host's callback when a comparison of the replicas of a group that this node leads has found a
// difference. If a majority of the replicas agree, the differing replica adds the finding itself, on its own node.
func (r *Reporter) ReplicasDiffer(group raft.GroupID, c multiraft.Comparison) {
	dispute := Finding{Kind: shardctrler.FindingDifferent, Group: group,
		Text: fmt.Sprintf("its replicas differ, and no majority says which is right: run flotilla verify --group %d", group)}
	if slices.ContainsFunc(c.Replicas, IsDisputed) && !r.journal.addUnlessRecent(dispute) {
		return // The dispute is already known. It is not repaired, so the replicas themselves keep the evidence.
	}
	r.logger.Error("replicas differ", "group", group, "index", c.Index, "records_in", r.differences.path)
	if err := r.differences.save(group, c); err != nil {
		r.logger.Warn("could not keep the records that differ", "error", err)
	}
}

// NoteFileProblem records that a problem of a file was found, repaired, or both.
func (r *Reporter) NoteFileProblem(p filecheck.Problem, isNewDamage bool) {
	if isNewDamage {
		r.countDamage()
	}
	if isNewDamage || !p.Repaired {
		r.journal.add(Finding{Kind: shardctrler.FindingDamaged, Here: true, Text: p.Path + ": " + p.Cause})
	}
	if p.Repaired {
		r.repairedCount.Add(1)
		r.journal.add(Finding{Kind: shardctrler.FindingRepaired, Here: true, Text: p.Path + " is repaired"})
	}
}

// IsDisputed reports whether a replica differs from others, while no majority says which is right.
func IsDisputed(v multiraft.Verdict) bool { return v.Finding == multiraft.Disputed }

// RecordLogRepair records the damage that the log store skipped when it opened. path is "" if there was none.
func (r *Reporter) RecordLogRepair(path string) {
	if path != "" {
		r.NoteFileProblem(filecheck.Problem{Path: path, Cause: "a part of the log was unreadable at the start", Repaired: true}, true /* isNewDamage */)
	}
}

// NoteLoss records that a group cannot be repaired. It may be called again and again for the same loss.
func (r *Reporter) NoteLoss(loss *flotillav1.Loss) {
	text := loss.Reason
	if len(loss.Shards) > 0 {
		text += fmt.Sprintf(" (shards: %s)", phrase.IDs(loss.Shards))
	}
	if r.journal.addUnlessRecent(Finding{Kind: shardctrler.FindingLost, Group: raft.GroupID(loss.Group), Text: text}) {
		r.logger.Error("a group cannot be repaired, see flotilla status", "group", loss.Group, "reason", text)
	}
}
