package moves

import (
	"bytes"
	"cmp"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// attemptsMax is how often a copy is made before the target refuses the shard, if each copy
// differs from what was handed off.
const attemptsMax = 3

// comparedPages is how many pages are compared before the progress is committed, unless the
// server's limits say otherwise. A new leader continues from there.
const comparedPages = 64

// Waits after a failed question or entry.
const (
	retryMin = 10 * time.Millisecond
	retryMax = time.Second
)

// phase is what an importer does now. In the first two phases the log says what to ask for: pages
// of the copy, then what clients have changed since.
type phase int

const (
	copying    phase = iota
	handingOff       // little is left to copy: the source is asked to hand the shard off
	dropping         // the source says that the move is over, and the shard is not served here
	refusing         // the shard was handed off, but the source cannot supply a confirmed copy

	// The shard is served here.
	comparingPages  // its stored copy is compared with the source's
	comparingDigest // all pages are equal: the digest of the stored copy is compared with the expected one
	compared        // nothing is left to compare
	rechecking      // something differs, so this group's replicas are compared before the next round
	differing       // the stored copy differs
	finishing       // the source has deleted its copy
)

func (p phase) served() bool { return p >= comparingPages }

// Importer decides the next step of one import, at the leader of the target group. It does no
// I/O.
//
// Besides the applied state it knows only what the source has answered. If another node becomes
// the leader, its importer asks again.
type Importer struct {
	phase   phase
	page    *Page // from the source; not proposed or compared yet
	pending int   // results to wait for: an answer, a comparison, or entries to be applied
	failed  bool  // one of the entries proposed last had no effect

	failures int       // in a row
	retryAt  time.Time // do nothing before

	own    pace  // of this import alone
	shared *pace // of all imports of the node; it counts instead if it has a rate. May be nil

	began time.Time // when the source answered first; zero if it has not
	// sourceLevel is the source's feature level when it sent its last page. Nothing from the source
	// is committed before the target has that level.
	sourceLevel   uint32
	sourceLost    bool // the source was recovered from an earlier state
	cancelRefused bool // the source had handed the shard off before it was asked to cancel
	doubts        doubts

	handOff struct {
		at         time.Time     // when the source applied HandOff; zero if not known
		activating bool          // Activate is proposed
		pause      time.Duration // from HandOff to Activate, 0 if not known
	}
	comparison struct { // of the served copy with the source's
		through  []byte
		bytes    uint64
		pages    int // since the progress was committed
		pagesMax int // after which it is committed
	}
	report struct { // what only reports need
		total        uint64 // size of the source's copy, 0 if not known
		waitingFor   string // what holds the move up, "" if nothing does
		waitingSince time.Time
		// comparing is true if the source's last answer was a part of its comparison.
		comparing bool
	}
}

// Action is what an importer wants done next. At most one field is set. If none is, the importer waits
// for a result or for another state.
type Action struct {
	Wait        time.Duration // and then call Next again
	Raise       uint32        // to this feature level
	Ask         *flotillav1.PullRequest
	Entries     []*machine.MoveEntry
	Compare     *Page // with the stored copy
	CheckDigest bool  // of the stored copy
	// CompareReplicas asks for the next step of this round of comparing the target's own replicas.
	CompareReplicas uint64
}

// Target is the state of the target group, as this replica has applied it.
type Target struct {
	*machine.ImportStatus
	Level uint32 // the group's feature level
	Ahead bool   // the group's time has to step back before it can serve the shard
}

// Next decides what to do next.
func (v *Importer) Next(now time.Time, x Target) Action {
	switch {
	case v.pending > 0:
		return Action{}
	case now.Before(v.retryAt):
		return Action{Wait: v.retryAt.Sub(now)}
	case v.sourceLevel > x.Level:
		v.pending = 1
		return Action{Raise: v.sourceLevel}
	}
	if x.Record.State != machine.ShardImporting {
		return v.nextServed(now, x)
	}
	in := &x.Import
	switch {
	case v.phase == dropping:
		return v.propose(x.Step(machine.MoveDropImport))
	case in.Refused:
		return v.ask(x, flotillav1.PullRequest_WANT_TAKE_BACK, nil)
	case in.Cancelled && !v.cancelRefused:
		return v.ask(x, flotillav1.PullRequest_WANT_CANCEL, nil)
	case in.Unequal && in.Attempt < attemptsMax:
		again := x.Step(machine.MoveBeginImport)
		again.Attempt++
		return v.propose(again)
	case in.Unequal || v.phase == refusing:
		return v.propose(x.Step(machine.MoveRefuse))
	}
	if page := v.page; page != nil {
		v.page = nil
		if entries := page.entries(x.ImportStatus); entries != nil {
			if c := entries[len(entries)-1]; c.Kind == machine.MoveActivate {
				v.handOff.activating, c.Pause = true, v.pausedFor(now).Microseconds()
			}
			return v.propose(entries...)
		}
	}
	switch {
	case !in.Scanned:
		return v.askForCopy(now, x, in.Scan)
	case v.phase == handingOff && x.Ahead:
		v.tryLater(now, "this group to remove keys that expired while its clocks were ahead")
		return Action{Wait: v.retryAt.Sub(now)}
	case v.phase == handingOff:
		return v.ask(x, flotillav1.PullRequest_WANT_HAND_OFF, in.Position)
	}
	return v.ask(x, flotillav1.PullRequest_WANT_TOUCHED, in.Position)
}

// nextServed compares the served copy with the source's. Then it asks the source to delete its copy.
func (v *Importer) nextServed(now time.Time, x Target) Action {
	if !v.phase.served() {
		v.succeeded()
		v.phase, v.comparison.through = comparingPages, x.Import.Compared
		v.page, v.own, v.cancelRefused = nil, pace{}, false
	}
	page := v.page
	v.page = nil
	switch {
	case v.phase == finishing:
		return v.propose(x.Step(machine.MoveDone))
	case v.doubts.forced && x.Import.Verified:
		return v.askToDelete(x)
	case v.doubts.forced:
		return v.propose(x.Step(machine.MoveVerified))
	case x.Import.Unequal:
		v.waitFor(now, "an operator: the stored copy differs from what was handed off, and both copies are kept")
		return Action{}
	case v.phase == differing && (x.Level < protocol.Level5 || v.doubts.rechecks == rechecksMax):
		return v.propose(x.Step(machine.MoveDiffers))
	case v.phase == differing || v.phase == rechecking:
		return v.recheck()
	case x.Import.Verified:
		return v.askToDelete(x)
	case page != nil:
		v.pending = 1
		return Action{Compare: page}
	case v.comparison.pages >= cmp.Or(v.comparison.pagesMax, comparedPages):
		v.comparison.pages = 0
		c := x.Step(machine.MoveCompared)
		c.To = v.comparison.through
		return v.propose(c)
	case v.phase == comparingPages:
		return v.askForCopy(now, x, v.comparison.through)
	case v.phase == comparingDigest:
		v.pending = 1
		return Action{CheckDigest: true}
	}
	c := x.Step(machine.MoveVerified)
	c.Pause = v.handOff.pause.Microseconds()
	return v.propose(c)
}

func (v *Importer) propose(entries ...*machine.MoveEntry) Action {
	v.pending = len(entries)
	return Action{Entries: entries}
}

func (v *Importer) ask(x Target, want flotillav1.PullRequest_Want, from []byte) Action {
	v.pending = 1
	return Action{Ask: &flotillav1.PullRequest{
		Group: uint64(x.Source()), Shard: uint64(x.Shard), Migration: uint64(x.Record.Migration),
		Generation: x.Import.Generation, Want: want, From: from, Round: x.Import.Attempt - 1 + v.doubts.rechecks,
	}}
}

// askForCopy asks for the next page of the source's copy, unless that would exceed the rate.
func (v *Importer) askForCopy(now time.Time, x Target, from []byte) Action {
	if next := v.pace().next; now.Before(next) {
		return Action{Wait: next.Sub(now)}
	}
	return v.ask(x, flotillav1.PullRequest_WANT_SCAN, from)
}

// Answered handles the source's answer r to q. r is nil if there was none.
func (v *Importer) Answered(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	v.pending = 0
	if !v.began.IsZero() { // Comparisons do not lengthen the rest after the move.
		v.began = v.began.Add(time.Duration(r.GetComparedUs()) * time.Microsecond)
	}
	v.report.comparing = r.GetAgreement() == flotillav1.PullResponse_AGREEMENT_PARTIAL
	ok := r.GetCode() == flotillav1.Code_OK
	switch want := q.GetWant(); {
	case r == nil:
		v.tryLater(now, "group %d to answer", q.GetGroup())
	case r.GetLevel() > protocol.Highest:
		v.tryLater(now, "this node to be upgraded: group %d has feature level %d", q.GetGroup(), r.GetLevel())
	case r.GetAgreement() != flotillav1.PullResponse_AGREEMENT_UNSPECIFIED:
		v.answeredAgreement(now, q, r)
	case want == flotillav1.PullRequest_WANT_SCAN || want == flotillav1.PullRequest_WANT_TOUCHED || want == flotillav1.PullRequest_WANT_HAND_OFF:
		v.answeredPage(now, q, r)
	case want == flotillav1.PullRequest_WANT_CANCEL && r.GetEnded():
		v.cancelRefused = true
	case want == flotillav1.PullRequest_WANT_DELETE && (ok || r.GetEnded() && v.sourceLost):
		v.phase = finishing
	case want != flotillav1.PullRequest_WANT_DELETE && (ok || r.GetEnded()):
		v.phase = dropping // cancelled or taken back
	default:
		v.refused(now, q, r)
	}
}

// answeredPage handles an answer that should have a page.
func (v *Importer) answeredPage(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	ok, served := r.GetCode() == flotillav1.Code_OK, v.phase.served()
	switch {
	case ok && !wellFormed(r):
		v.tryLater(now, "an undamaged page from group %d", q.GetGroup())
	case served && v.sourceLost && (r.GetEnded() || ok && !r.GetFrozen()):
		v.phase = compared // the source does not have the copy any more that it handed off
	case r.GetEnded() && !served:
		v.phase = dropping // other refusals may only mean that the wrong replica was asked
	case !ok:
		v.refused(now, q, r)
	case served && !r.GetFrozen():
		v.tryLater(now, "the leader of group %d to apply the hand-off", q.GetGroup())
	default:
		v.keepPage(now, q, r)
	}
}

func (v *Importer) refused(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	v.tryLater(now, "group %d: %s", q.GetGroup(), cmp.Or(r.GetMessage(), r.GetCode().String()))
}

func (v *Importer) keepPage(now time.Time, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	v.succeeded()
	v.page = &Page{from: q.GetFrom(), want: q.GetWant(), PullResponse: r}
	v.sourceLevel, v.report.total = r.GetLevel(), r.GetTotal()
	if v.began.IsZero() {
		v.began = now
	}
	if r.GetHanded() != nil {
		v.handOff.at = now.Add(-time.Duration(r.GetHanded().GetAgoUs()) * time.Microsecond)
	}
	switch {
	case q.GetWant() == flotillav1.PullRequest_WANT_SCAN:
		v.pace().copied(now, PageBytes(r))
		if !v.phase.served() {
			v.phase = copying
		}
	case !r.GetDone():
		v.phase = copying
	case q.GetWant() == flotillav1.PullRequest_WANT_HAND_OFF && r.GetHanded() == nil && bytes.Equal(r.GetTo(), q.GetFrom()):
		v.tryLater(now, "group %d to compute the digest of its copy", q.GetGroup())
	default:
		v.phase = handingOff
	}
}

// Compared handles the result of a comparison with a page, or of computing the digest if page is
// nil. differs names what differs. err means that the comparison must be repeated.
func (v *Importer) Compared(now time.Time, page *Page, differs string, err error) {
	v.pending = 0
	if err != nil {
		v.tryLater(now, "%v", err)
		return
	}
	v.succeeded()
	switch {
	case differs != "":
		v.phase = differing
	case page == nil:
		v.phase = compared
	default:
		v.comparison.through = page.GetTo()
		v.comparison.bytes += uint64(PageBytes(page.PullResponse))
		v.comparison.pages++
		if page.GetDone() {
			v.phase = comparingDigest
		}
	}
}

// Applied records whether a proposed entry was applied and had an effect. If that completes
// Activate, the shard is served now. pause is how long it was not served, 0 if not known.
func (v *Importer) Applied(now time.Time, ok bool) (pause time.Duration, activated bool) {
	v.pending--
	v.failed = v.failed || !ok
	if v.pending > 0 {
		return 0, false
	}
	failed, activated := v.failed, v.handOff.activating
	v.failed, v.handOff.activating = false, false
	if failed {
		v.tryLater(now, "the group's log")
		return 0, false
	}
	v.succeeded()
	if activated {
		v.handOff.pause = v.pausedFor(now)
	}
	return v.handOff.pause, activated
}

// pausedFor is how long ago the source handed the shard off, 0 if not known.
func (v *Importer) pausedFor(now time.Time) time.Duration {
	if v.handOff.at.IsZero() {
		return 0
	}
	return max(time.Microsecond, now.Sub(v.handOff.at))
}

func (v *Importer) succeeded() {
	v.failures = 0
	v.doubts.unconfirmed = 0
	v.report.waitingFor = ""
}

// tryLater notes what the importer waits for, and makes it try again later.
func (v *Importer) tryLater(now time.Time, format string, args ...any) {
	v.waitFor(now, format, args...)
	v.retryAt = now.Add(backoff.Backoff{First: retryMin, Most: retryMax}.Wait(v.failures))
	v.failures++
	if v.phase == handingOff { // much may have changed by the next attempt
		v.phase = copying
	}
}

// waitFor notes what holds the move up.
func (v *Importer) waitFor(now time.Time, format string, args ...any) {
	if why := fmt.Sprintf(format, args...); why != v.report.waitingFor {
		v.report.waitingFor, v.report.waitingSince = why, now
	}
}
