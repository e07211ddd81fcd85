package moves

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// While a move is held, its source keeps recording each change of the shard on its disks. That record is the backlog.
// The move is given up when the backlog exceeds both backlogBytesMin and what was copied, divided by backlogDivisor.
// Catching up would then take about as long as a new copy, and would slow down the shard's clients meanwhile.
const (
	backlogBytesMin = 32 << 20
	backlogDivisor  = 10
	// backlogCheckEvery is how often the importer of a held move asks for the size of the backlog.
	backlogCheckEvery = 5 * time.Second
)

// holdState is what an importer knows about the hold on its move.
type holdState struct {
	// isWaiting is true while the importer asks for no pages because of the hold.
	isWaiting bool
	// checkAt is when to ask for the size of the backlog next.
	checkAt time.Time
	// backlogBytes is the size that the source has last reported during this hold.
	backlogBytes int64
	// hasGivenUp is true once the backlog has exceeded its limit.
	hasGivenUp bool
}

// mustWait reports whether the move is held at a step at which it can wait. That is so during the first copy, and
// while the served copy is compared, unless only a page is left. At any other step the source may be slowing down the
// shard's clients, or may have stopped serving the shard.
func (v *Importer) mustWait(target Target) bool {
	if !target.IsHeld {
		return false
	}
	if target.Record.State == machine.ShardImporting {
		return !target.Import.HasAllChunks && target.Import.Attempt == 1
	}
	return v.comparison.bytes+PageBytesDefault < target.Record.CopiedBytes
}

// waitWhileHeld takes the place of the request for the next page.
func (v *Importer) waitWhileHeld(now time.Time, target Target) Action {
	v.hold.isWaiting = true
	v.report.isSourceComparing = false
	v.waitFor(now, "the end of a pause, or of more urgent copies")
	switch limit := max(backlogBytesMin, int64(target.Import.Digest.Bytes())/backlogDivisor); {
	case target.Record.State != machine.ShardImporting:
		// The source's copy no longer changes.
	case v.hold.backlogBytes > limit:
		v.hold.hasGivenUp = true
		return v.ask(target, flotillav1.PullRequest_WANT_CANCEL, nil)
	case !now.Before(v.hold.checkAt):
		v.hold.checkAt = now.Add(backlogCheckEvery)
		return v.ask(target, flotillav1.PullRequest_WANT_BACKLOG, nil)
	}
	return Action{}
}

// endHold forgets a hold that no longer applies.
func (v *Importer) endHold() {
	if v.hold.isWaiting {
		v.hold = holdState{hasGivenUp: v.hold.hasGivenUp}
		v.report.waitingFor = ""
	}
}
