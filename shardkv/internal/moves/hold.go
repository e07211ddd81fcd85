package moves

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// The config group can pause the move of a shard, which is called a hold. This file decides at which steps the target may
// wait, and when it gives the move up instead. During a hold, the source keeps recording each change of the shard. What the
// target must fetch to catch up with those changes is the backlog. The move is given up when the backlog exceeds what was
// copied, or when it has grown by that size divided by backlogDivisor during one hold. Catching up cannot be paused and
// slows down the shard's clients, so a new copy is then the better choice. Neither limit is below backlogBytesMin.
const (
	backlogBytesMin = 32 << 20
	backlogDivisor  = 10
	// backlogCheckEvery is how often the importer of a held move asks for the size of the backlog.
	backlogCheckEvery = 5 * time.Second
)

// holdMax limits how long one leader holds a move. The second copy takes disk space until the move ends.
// After this time a first copy is given up, and a comparison continues.
const holdMax = 6 * time.Hour

// holdState is what an importer knows about the hold on its move.
type holdState struct {
	wait holdWait
	// checkAt is when to ask for the size of the backlog next.
	checkAt time.Time
	// hasGivenUp is true once the hold of a first copy has exceeded a limit, or the source has ended the move.
	hasGivenUp bool
	// isSourceFrozen is true if the source has handed the shard off before this group has finished its first copy. That
	// happens if this group was recovered from an earlier state. No group serves the shard until the copy is complete.
	isSourceFrozen bool
	// isOverdue is true if a comparison has waited for holdMax, and the config group still holds it.
	isOverdue bool
}

// holdWait is one period in which the importer asks for no pages because of a hold. It is zero at all other times.
type holdWait struct {
	since time.Time
	// backlogBytes is the size that the source has last reported, and lowestBytes is the lowest that it has reported.
	// Both are valid only if hasBacklog is true.
	backlogBytes, lowestBytes int64
	hasBacklog                bool
}

func (w *holdWait) isOn() bool { return !w.since.IsZero() }

func (w *holdWait) isOver(now time.Time) bool { return w.isOn() && now.Sub(w.since) >= holdMax }

// isBacklogTooLarge compares the backlog with the size of what was copied.
func (w *holdWait) isBacklogTooLarge(copiedBytes int64) bool {
	grownBytes := w.backlogBytes - w.lowestBytes
	return w.backlogBytes > max(backlogBytesMin, copiedBytes) || grownBytes > max(backlogBytesMin, copiedBytes/backlogDivisor)
}

// takeCheck reports whether it is time to ask for the backlog. If so, it schedules the next request.
func (h *holdState) takeCheck(now time.Time) bool {
	if now.Before(h.checkAt) {
		return false
	}
	h.checkAt = now.Add(backlogCheckEvery)
	return true
}

// MustNotWait reports whether the source should end a move whose target waits. That is so if the move refuses large
// clears, or if clients have deleted all keys. The target's outdated copy would then block a restore or an import.
func MustNotWait(x *machine.ExportStatus) bool {
	digest, hasDigest := x.Export.Digest()
	isEmpty := hasDigest && digest.Keys.Count == 0
	return x.Record.State == machine.ShardExporting && (isEmpty || x.Record.RefusesLargeClears())
}

// onBacklog handles the response to a request for the backlog. r is nil if the request has failed.
func (h *holdState) onBacklog(r *flotillav1.PullResponse) {
	if r == nil || r.GetCode() != flotillav1.Code_OK {
		return
	}
	h.hasGivenUp = h.hasGivenUp || r.GetEnded()
	h.isSourceFrozen = r.GetFrozen()
	w := &h.wait
	if !w.isOn() {
		return
	}
	w.backlogBytes = r.GetBacklogBytes()
	if !w.hasBacklog || w.backlogBytes < w.lowestBytes {
		w.lowestBytes = w.backlogBytes
	}
	w.hasBacklog = true
}

// mustWait reports whether the move is held at a step at which it can wait. That is so during the first copy while the
// source serves the shard, and before each step of the verification, unless only a page is left. At any other step the
// source may be slowing down the shard's clients, or may have stopped serving the shard.
func (v *Importer) mustWait(target Target) bool {
	if !target.IsHeld {
		return false
	}
	if target.Record.State == machine.ShardImporting {
		return !target.Import.HasAllChunks && target.Import.Attempt == 1 && !v.hold.isSourceFrozen
	}
	if target.Import.IsAwaited || target.Import.Digest.Keys.Count == 0 {
		// A clear waits for the verification, or the source's copy still has the keys that clients have deleted.
		return false
	}
	return !v.hold.isOverdue && v.comparison.bytes+PageBytesDefault < target.Record.CopiedBytes
}

// waitWhileHeld takes the place of the request for the next page.
func (v *Importer) waitWhileHeld(now time.Time, target Target) Action {
	w := &v.hold.wait
	if !w.isOn() {
		w.since = now
	}
	v.report.isSourceComparing = false
	v.waitFor(now, "the end of a pause, or of more urgent copies")
	switch {
	case target.Record.State != machine.ShardImporting:
		// The source's copy no longer changes.
	case w.isOver(now) || w.isBacklogTooLarge(int64(target.Import.Digest.Bytes())):
		v.hold.hasGivenUp = true
		return v.ask(target, flotillav1.PullRequest_WANT_CANCEL, nil)
	case v.hold.takeCheck(now):
		return v.ask(target, flotillav1.PullRequest_WANT_BACKLOG, nil)
	}
	return Action{}
}

// reviewHold ends a wait that no longer applies.
func (v *Importer) reviewHold(now time.Time, target Target) {
	h := &v.hold
	switch {
	case !target.IsHeld:
		h.isOverdue = false
	case target.Record.State != machine.ShardImporting && h.wait.isOver(now):
		h.isOverdue = true
	}
	if h.wait.isOn() && !v.mustWait(target) {
		h.wait = holdWait{}
		h.checkAt = time.Time{}
		v.report.waitingFor = ""
	}
}
