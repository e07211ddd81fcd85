package moves

import (
	"bytes"
	"cmp"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// attemptsMax is how many copies may fail the digest check before the target refuses the shard.
const attemptsMax = 3

// comparedPagesDefault is how many pages are compared before the progress is committed, unless the
// server's limits say otherwise. A new leader continues from there.
const comparedPagesDefault = 64

// Bounds of the backoff after a failed request or proposal.
const (
	retryMin = 10 * time.Millisecond
	retryMax = time.Second
)

// phase is the current activity of an importer.
type phase int

const (
	// copying pulls the initial copy, and then the later changes. The applied state determines the next page.
	copying phase = iota
	// handingOff asks the source to hand the shard off, because little is left to copy.
	handingOff
	// dropping deletes the import, because the source has ended the move.
	dropping
	// refusing rejects a handed-off shard, because no majority of the source has confirmed its leader's copy.
	refusing

	// In the remaining phases the target already serves the shard.

	// comparingPages compares the stored copy with the source's, page by page. A move that is verified by digests
	// does that only to name what differs.
	comparingPages
	// comparingDigest checks the digest of the stored copy.
	comparingDigest
	// comparisonDone means that nothing is left to compare.
	comparisonDone
	// rechecking compares this group's replicas after a mismatch, before the pages are compared again.
	rechecking
	// differing means that the stored copy differs from the source's.
	differing
	// finishing means that the source has deleted its copy.
	finishing
)

func (p phase) isServed() bool { return p >= comparingPages }

// Importer decides the next step of moving one shard into a group, at that group's leader. It does no I/O. It pulls the
// shard from the source group in batches (pages), catches up with later changes, and asks the source to stop serving (the
// hand-off). It then serves the shard, verifies what it has stored (its copy), and lets the source delete its own.
//
// Its only inputs are the applied state and the source's responses. After a leader change, the new importer asks the
// source again.
type Importer struct {
	phase phase
	// node has all imports of the node. It may be nil.
	node *Importers
	// inFlight counts the requests, comparisons and proposals in flight, apart from the chunks in the window.
	inFlight int
	fetch    fetch
	inflight inflightChunks
	links    links
	// isByDigests is true if the move is known to have machine.ByDigests.
	isByDigests bool
	// hasFailedEntry is true if one of the most recently proposed entries had no effect.
	hasFailedEntry bool

	// failures counts consecutive failures.
	failures int
	// retryAt is the earliest time of the next action.
	retryAt time.Time

	// sourceLevel is the source's feature level when it sent its last page. Nothing from the source
	// is committed before the target has that level.
	sourceLevel uint32
	// sourceLost is true if the source was recovered from an earlier state.
	sourceLost bool
	// cancelRefused is true if the source had handed the shard off before it was asked to cancel.
	cancelRefused bool
	mismatch      mismatchState
	hold          holdState

	handOff struct {
		// appliedAt is when the source applied HandOff, or zero if unknown.
		appliedAt time.Time
		// isActivating is true while Activate is in flight.
		isActivating bool
		// pause is the time from HandOff to Activate, or 0 if unknown.
		pause time.Duration
	}
	// comparison is the progress of comparing the served copy with the source's.
	comparison struct {
		position []byte
		bytes    uint64
		// pages counts the pages since the progress was last committed. It is committed again when pages reaches
		// pagesMax.
		pages    int
		pagesMax int
		// readAt is when Action.CheckDigest began or last made progress. It is zero while no such check runs.
		readAt time.Time
	}
	// report describes the progress, and what delays it.
	report struct {
		// totalBytes is the size of the source's copy, or 0 if unknown.
		totalBytes uint64
		// waitingFor describes what delays the move, or is "".
		waitingFor   string
		waitingSince time.Time
		// isSourceComparing is true if the source last reported that it is still comparing its replicas or computing
		// its digest.
		isSourceComparing bool
	}
}

// Action is the next step that the caller must carry out. At most one field is set, apart from Probe. If none is, the
// importer waits for a result or for a state change.
type Action struct {
	// Delay is the delay after which to call Next again.
	Delay time.Duration
	// RaiseToLevel is the feature level to which the target group must be raised.
	RaiseToLevel uint32
	// Request is a request to send to the source. If it has Ahead set, the caller must call Next again at once.
	Request *flotillav1.PullRequest
	// Probe may accompany Request. It asks to measure the round trips to the source and to a majority of the target.
	Probe bool
	// Entries are to be proposed in the target's log, in order.
	Entries []*machine.MoveEntry
	// Chunk is to be proposed in the target's log. The caller must call Next again without waiting for the result.
	Chunk *Chunk
	// PageToCompare is a page to compare with the stored copy.
	PageToCompare *Page
	// CheckDigest asks to check the digest of the stored copy.
	CheckDigest bool
	// ReplicaComparisonRound asks for the next step in comparing the target's own replicas. Its value is the round number.
	ReplicaComparisonRound uint64
}

// Target is the state of the target group, as this replica has applied it.
type Target struct {
	*machine.ImportStatus
	// Level is the group's feature level.
	Level uint32
	// IsTimeAhead is true if the group's time is ahead of the clock, and must be set back before the group can serve the shard.
	IsTimeAhead bool
	// FullDisks names the nodes of the group that have no room for new data, or is "".
	FullDisks string
	// IsHeld is true if the config group wants the move to wait.
	IsHeld bool
	// IsBusy is true if the node has more than a few clients, or has any and a slow disk; see pace.Pacer.IsBusy.
	IsBusy bool
	// IsBelowMinRate is true if the node's first copies are slower than the operator has asked for.
	IsBelowMinRate bool
	// PageBytes is the size of the pages that the node asks for. 0 means PageBytesDefault.
	PageBytes int
	// PacedRate is how many bytes a second the pace lets the group store, or 0 if there is no limit.
	PacedRate int64
	// ResponseBytes limits the credits for responses. All imports of the node share it.
	ResponseBytes int
}

// Next decides what to do next.
func (v *Importer) Next(now time.Time, target Target) Action {
	v.reviewHold(now, target)
	switch {
	case v.inFlight > 0 && !v.fetch.isAhead:
		return Action{}
	case now.Before(v.retryAt):
		return Action{Delay: v.retryAt.Sub(now)}
	case v.sourceLevel > target.Level:
		v.inFlight = 1
		return Action{RaiseToLevel: v.sourceLevel}
	}
	if v.inflight.chunks > 0 || v.fetch.isAhead {
		return v.nextInWindow(now, target)
	}
	if target.Record.State != machine.ShardImporting {
		return v.nextWhileServing(now, target)
	}
	progress := &target.Import
	switch {
	case v.phase == dropping:
		return v.propose(target.NewEntry(machine.MoveDropImport))
	case progress.Refused:
		return v.ask(target, flotillav1.PullRequest_WANT_TAKE_BACK, nil)
	case (progress.Cancelled || v.hold.hasGivenUp) && !v.cancelRefused:
		return v.ask(target, flotillav1.PullRequest_WANT_CANCEL, nil)
	case progress.Unequal && progress.Attempt < attemptsMax:
		nextAttempt := target.NewEntry(machine.MoveBeginImport)
		nextAttempt.Attempt++
		return v.propose(nextAttempt)
	case progress.Unequal || v.phase == refusing:
		return v.propose(target.NewEntry(machine.MoveRefuse))
	}
	if page := v.fetch.take(); page != nil {
		if entries := page.entries(target.ImportStatus); entries != nil {
			if v.usesWindow(page) {
				return v.proposeChunk(now, page, entries[0])
			}
			if c := entries[len(entries)-1]; c.Kind == machine.MoveActivate {
				v.handOff.isActivating = true
				c.PauseMicros = v.timeSinceHandOff(now).Microseconds()
			}
			return v.propose(entries...)
		}
		v.fetch.pages = nil
	}
	switch {
	case v.mustWait(target):
		return v.waitWhileHeld(now, target)
	case !progress.HasAllChunks && progress.Attempt == 1 && target.FullDisks != "":
		// Only the first copy pauses. At any later step the source may have stopped serving the shard.
		if v.hold.takeCheck(now) {
			// If a clear has ended the move, the partial copy only takes space.
			return v.ask(target, flotillav1.PullRequest_WANT_BACKLOG, nil)
		}
		v.tryLater(now, "free disk space on %s", target.FullDisks)
		v.report.isSourceComparing = false
		return Action{Delay: v.retryAt.Sub(now)}
	case !progress.HasAllChunks:
		return v.askForCopy(now, target, progress.ChunkPosition)
	case v.phase == handingOff && target.IsTimeAhead:
		v.tryLater(now, "this group to remove keys that expired while its clocks were ahead")
		return Action{Delay: v.retryAt.Sub(now)}
	case v.phase == handingOff:
		return v.ask(target, flotillav1.PullRequest_WANT_HAND_OFF, progress.ChangesPosition)
	}
	return v.askForPages(now, target, flotillav1.PullRequest_WANT_TOUCHED, progress.ChangesPosition)
}

// nextWhileServing verifies the served copy. Then it asks the source to delete its copy. The cases are in order of priority:
// finishing, an operator's order to finish anyway, copies that differ, and the ordinary steps of the verification.
func (v *Importer) nextWhileServing(now time.Time, target Target) Action {
	if !v.phase.isServed() {
		v.resetFailures()
		v.isByDigests = target.Record.Verification == machine.ByDigests
		v.beginVerification()
		v.comparison.position = target.Import.ComparePosition
		v.fetch.pages = nil
		v.cancelRefused = false
	}
	page := v.fetch.take()
	awaitsOperator := target.Import.Unequal && !v.isSearching()
	switch {
	case v.phase == finishing:
		return v.propose(target.NewEntry(machine.MoveDone))
	case v.mismatch.isForced && target.Import.Verified && !target.Record.Quarantined:
		return v.askToDelete(target)
	case v.mismatch.isForced:
		return v.propose(target.NewEntry(machine.MoveVerified))
	case target.Import.Unequal && v.isByDigests && !v.mismatch.hasSearched:
		v.beginSearch()
		return v.nextWhileServing(now, target)
	case awaitsOperator && v.sourceLost:
		v.waitFor(now, "an operator: the stored copy differs from what was handed off, and the recovered source may have lost its copy")
		return Action{}
	case awaitsOperator:
		v.waitFor(now, "an operator: the stored copy differs from what was handed off, and both copies are kept")
		return Action{}
	case v.phase == differing && v.mismatch.rechecks == rechecksMax:
		return v.propose(target.NewEntry(machine.MoveDiffers))
	case v.phase == differing || v.phase == rechecking:
		return v.recheck()
	case target.Import.Verified && !v.isSearching():
		return v.askToDelete(target)
	case page != nil:
		v.inFlight = 1
		return Action{PageToCompare: page}
	case !v.isByDigests && v.comparison.pages >= cmp.Or(v.comparison.pagesMax, comparedPagesDefault):
		v.comparison.pages = 0
		c := target.NewEntry(machine.MoveCompared)
		c.To = v.comparison.position
		return v.propose(c)
	case v.phase == comparingPages && v.mustWait(target):
		return v.waitWhileHeld(now, target)
	case v.phase == comparingPages:
		return v.askForCopy(now, target, v.comparison.position)
	case v.phase == comparingDigest && v.isByDigests && v.mustWait(target):
		return v.waitWhileHeld(now, target)
	case v.phase == comparingDigest:
		v.inFlight = 1
		v.comparison.readAt = now
		return Action{CheckDigest: true}
	}
	c := target.NewEntry(machine.MoveVerified)
	c.PauseMicros = v.handOff.pause.Microseconds()
	return v.propose(c)
}

// beginVerification begins or resumes the check of the served copy.
func (v *Importer) beginVerification() {
	v.phase = comparingPages
	if v.isByDigests {
		v.phase = comparingDigest
		v.comparison.bytes = 0
	}
}

func (v *Importer) propose(entries ...*machine.MoveEntry) Action {
	v.inFlight = len(entries)
	return Action{Entries: entries}
}

func (v *Importer) ask(target Target, want flotillav1.PullRequest_Want, position []byte) Action {
	v.inFlight = 1
	return Action{Request: &flotillav1.PullRequest{
		Group: uint64(target.Source()), Shard: uint64(target.Shard), Migration: uint64(target.Record.Migration),
		Generation: target.Import.Generation, Want: want, From: position, Round: target.Import.Attempt - 1 + v.mismatch.rechecks,
	}}
}

// OnResponse handles the source's response r to the request q. r is nil if the request has failed.
func (v *Importer) OnResponse(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	v.inFlight = 0
	v.fetch.isAhead = false
	v.report.isSourceComparing = r.GetAgreement() == flotillav1.PullResponse_AGREEMENT_PARTIAL
	ok := r.GetCode() == flotillav1.Code_OK
	hasSourceLostCopy := r.GetEnded() && v.sourceLost
	switch want := q.GetWant(); {
	case want == flotillav1.PullRequest_WANT_BACKLOG:
		v.hold.onBacklog(r)
	case r == nil:
		v.tryLater(now, "group %d to answer", q.GetGroup())
	case r.GetLevel() > protocol.Highest:
		v.tryLater(now, "this node to be upgraded: group %d has feature level %d", q.GetGroup(), r.GetLevel())
	case r.GetAgreement() != flotillav1.PullResponse_AGREEMENT_UNSPECIFIED:
		v.onAgreementResponse(now, q, r)
	case want == flotillav1.PullRequest_WANT_SCAN || want == flotillav1.PullRequest_WANT_TOUCHED || want == flotillav1.PullRequest_WANT_HAND_OFF:
		v.onPageResponse(now, q, r)
	case want == flotillav1.PullRequest_WANT_CANCEL && r.GetEnded():
		v.cancelRefused = true
	case want == flotillav1.PullRequest_WANT_DELETE && (ok || hasSourceLostCopy):
		v.phase = finishing
	case want != flotillav1.PullRequest_WANT_DELETE && (ok || r.GetEnded()):
		// The source has cancelled the move or taken the shard back.
		v.phase = dropping
	default:
		v.noteRefusal(now, q, r)
	}
}

// onPageResponse handles the response to a request for a page.
func (v *Importer) onPageResponse(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	ok := r.GetCode() == flotillav1.Code_OK
	isServed := v.phase.isServed()
	isUnfrozen := ok && !r.GetFrozen()
	hasSourceLostCopy := isServed && v.sourceLost && (r.GetEnded() || isUnfrozen)
	pages := splitPages(q, r)
	switch {
	case ok && len(v.fetch.pages) == 0 && !pages[0].decode():
		v.tryLater(now, "an undamaged page from group %d", q.GetGroup())
	case hasSourceLostCopy && v.isSearching():
		// The digests have already shown a difference. Only the name of the item stays unknown.
		v.phase = differing
	case hasSourceLostCopy:
		// The source has lost the copy that it handed off, so there is nothing to compare with.
		v.phase = comparisonDone
	case r.GetEnded() && !isServed:
		// Only a refusal with Ended set is final. Other refusals may just mean that the wrong replica was asked.
		v.phase = dropping
	case !ok:
		v.noteRefusal(now, q, r)
	case isServed && !r.GetFrozen():
		v.tryLater(now, "the leader of group %d to apply the hand-off", q.GetGroup())
	default:
		if q.GetWant() != flotillav1.PullRequest_WANT_HAND_OFF {
			v.fetch.credit.follow(ResponseBytes(r), now.Sub(v.fetch.askedAt), v.links.responseTime())
		}
		for _, page := range pages {
			v.keepPage(now, q, page)
		}
	}
}

func (v *Importer) noteRefusal(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	v.tryLater(now, "group %d: %s", q.GetGroup(), cmp.Or(r.GetMessage(), r.GetCode().String()))
}

func (v *Importer) keepPage(now time.Time, q *flotillav1.PullRequest, page *Page) {
	r := page.PullResponse
	v.resetFailures()
	v.fetch.pages = append(v.fetch.pages, page)
	if !v.phase.isServed() {
		v.isByDigests = r.GetByDigests()
	}
	v.sourceLevel = r.GetLevel()
	v.report.totalBytes = r.GetTotal()
	if r.GetHanded() != nil {
		v.handOff.appliedAt = now.Add(-time.Duration(r.GetHanded().GetAgoUs()) * time.Microsecond)
	}
	if q.GetWant() != flotillav1.PullRequest_WANT_SCAN {
		v.pace().CountChanges(now, PageBytes(r))
	}
	switch {
	case q.GetWant() == flotillav1.PullRequest_WANT_SCAN:
		v.countCopied(PageBytes(r))
		if !v.phase.isServed() {
			v.phase = copying
		}
	case !r.GetDone():
		v.phase = copying
	case q.GetWant() == flotillav1.PullRequest_WANT_HAND_OFF && r.GetHanded() == nil && bytes.Equal(r.GetTo(), q.GetFrom()):
		v.tryLater(now, "group %d to compute the digest of its copy", q.GetGroup())
		// Computing the digest takes minutes for a large shard. That is not a stall while the source still serves it.
		v.report.isSourceComparing = !r.GetFrozen()
	default:
		v.phase = handingOff
	}
}

// OnCompared handles the result of Action.PageToCompare, or of Action.CheckDigest if page is nil. If err is not nil, the
// comparison is retried. It returns what the log should name as different, or "".
func (v *Importer) OnCompared(now time.Time, page *Page, difference machine.Difference, err error) (differs string) {
	v.inFlight = 0
	v.comparison.readAt = time.Time{}
	if err != nil {
		if page == nil && v.isByDigests {
			v.comparison.bytes = 0
		}
		v.tryLater(now, "%v", err)
		return ""
	}
	v.resetFailures()
	switch {
	case difference.What != "" && !difference.MayBeDeleted:
		v.phase = differing
		return difference.What
	case page == nil:
		v.phase = comparisonDone
		return ""
	}
	v.mismatch.firstMissing = cmp.Or(v.mismatch.firstMissing, difference.What)
	v.comparison.position = page.GetTo()
	v.comparison.bytes += uint64(PageBytes(page.PullResponse))
	v.comparison.pages++
	switch {
	case !page.GetDone():
	case v.isByDigests:
		return v.endSearch()
	default:
		v.phase = comparingDigest
	}
	return ""
}

// OnDigestRead notes the progress of Action.CheckDigest. It returns false if the result is no longer needed. A hold does
// not end the scan, which would have to begin anew.
func (v *Importer) OnDigestRead(now time.Time, bytes int) (isNeeded bool) {
	v.comparison.readAt = now
	if v.isByDigests {
		v.comparison.bytes += uint64(bytes)
	}
	return !v.mismatch.isForced
}

// OnApplied handles the result of a proposed entry. ok is true if the entry took effect. hasActivated is true if the target
// now serves the shard. pause is then the time for which no group served it, or 0 if unknown.
func (v *Importer) OnApplied(now time.Time, ok bool) (pause time.Duration, hasActivated bool) {
	v.inFlight--
	v.hasFailedEntry = v.hasFailedEntry || !ok
	if v.inFlight > 0 {
		return 0, false
	}
	failed := v.hasFailedEntry
	hasActivated = v.handOff.isActivating
	v.hasFailedEntry = false
	v.handOff.isActivating = false
	if failed {
		v.tryLater(now, "the group's log")
		return 0, false
	}
	v.resetFailures()
	if hasActivated {
		v.handOff.pause = v.timeSinceHandOff(now)
	}
	return v.handOff.pause, hasActivated
}

// timeSinceHandOff returns how long ago the source handed the shard off, or 0 if that is not known.
func (v *Importer) timeSinceHandOff(now time.Time) time.Duration {
	if v.handOff.appliedAt.IsZero() {
		return 0
	}
	return max(time.Microsecond, now.Sub(v.handOff.appliedAt))
}

func (v *Importer) resetFailures() {
	v.failures = 0
	v.mismatch.failedComparisons = 0
	v.report.waitingFor = ""
}

// tryLater records what the importer waits for, as a phrase that follows "waits for", and makes it try again later.
func (v *Importer) tryLater(now time.Time, format string, args ...any) {
	v.waitFor(now, format, args...)
	v.retryAt = now.Add(backoff.Backoff{First: retryMin, Max: retryMax}.Delay(v.failures))
	v.failures++
	// The link may have become too narrow for the credit, and other imports take this one's share meanwhile.
	v.fetch.credit = 0
	if v.phase == handingOff {
		// Many changes may accumulate before the retry, so catch up first.
		v.phase = copying
	}
}

// waitFor records what holds the move up, as a phrase that follows "waits for".
func (v *Importer) waitFor(now time.Time, format string, args ...any) {
	if description := fmt.Sprintf(format, args...); description != v.report.waitingFor {
		v.report.waitingFor = description
		v.report.waitingSince = now
	}
}
