package moves

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// fetch tracks the batches of a moving shard's data (pages) on their way from the source to the window, which is the pages
// that the target has proposed but not applied. One request is in flight, because each page begins where the previous one
// ends. If the source is far, a request has a credit: a size up to which the response may carry further pages.
//
// A stream of pages would fill the link better, but needs state at the source that follows pauses and leader changes.
// Round trips are measured with empty messages, because a slow disk would otherwise look like a long link.
type fetch struct {
	// pages have arrived, and have not been proposed or compared yet. Only the first one is decoded.
	pages []*Page
	// credit is the size of a response that takes links.responseTime.
	credit credit
	// askedAt is when pages were last requested.
	askedAt time.Time
	// isAhead is true while a request is in flight that lets earlier pages enter the window meanwhile.
	isAhead bool
	// turnBytes is how much must still arrive before the import waits for the rate again; see Importer.waitForTurn.
	turnBytes int
}

// take removes the first page and returns it, or nil. If the next one is damaged, the rest must be fetched again.
func (f *fetch) take() *Page {
	if len(f.pages) == 0 {
		return nil
	}
	page := f.pages[0]
	f.pages[0] = nil
	f.pages = f.pages[1:]
	if len(f.pages) > 0 && !f.pages[0].decode() {
		f.pages = nil
	}
	return page
}

func (f *fetch) bytes() (sum int) {
	for _, page := range f.pages {
		sum += PageBytes(page.PullResponse)
	}
	return sum
}

// responseCredit returns the size of the response to ask for. The source sends one page in any case.
func (v *Importer) responseCredit(target Target) int {
	if isHandedOff := target.Import.HasAllChunks && !v.handOff.appliedAt.IsZero() && target.Import.Attempt == 1; isHandedOff {
		// Clients are waiting, and a request with a credit would share its connection with the pages of other moves.
		return 0
	}
	rate := v.rateShare(target)
	if target.Import.HasAllChunks {
		// The source throttles the shard's clients by the rate of the requests, so those must not run far ahead of the log.
		rate = max(1, v.inflight.bytesPerSecond)
	}
	return min(v.fetch.credit.within(rate, v.links.responseTime()), target.ResponseBytes/v.node.copyCount())
}

// askForCopy asks for the next pages of the source's copy, unless that would exceed the rate.
func (v *Importer) askForCopy(now time.Time, target Target, position []byte) Action {
	if delay := v.waitForTurn(now, target); delay > 0 {
		return Action{Delay: delay}
	}
	return v.askForPages(now, target, flotillav1.PullRequest_WANT_SCAN, position)
}

// askForPages asks for pages of the copy or of the changes.
func (v *Importer) askForPages(now time.Time, target Target, want flotillav1.PullRequest_Want, position []byte) Action {
	action := v.ask(target, want, position)
	v.fetch.askedAt = now
	// isByDigests is false until the first page has arrived, so a shard that fits into that page causes no probe.
	if v.isByDigests && !v.phase.isServed() {
		action.Request.CreditBytes = uint32(v.responseCredit(target))
		action.Probe = v.links.takeProbe(now)
	}
	return action
}

// askAhead asks for the pages that follow those in the window and those that wait for it, if they are needed soon.
func (v *Importer) askAhead(now time.Time, target Target) (action Action) {
	position, isLast := v.inflight.end, false
	if n := len(v.fetch.pages); n > 0 {
		position, isLast = v.fetch.pages[n-1].GetTo(), v.fetch.pages[n-1].GetDone()
	}
	isNeeded := len(v.fetch.pages) == 0 && v.hasRoomInWindow(target)
	if credit := v.responseCredit(target); credit > 0 {
		// A response exceeds its credit by a part of a page, and the credit varies.
		isNeeded = v.fetch.bytes() <= credit+credit/2
	}
	switch {
	case v.inFlight > 0 || isLast || !isNeeded:
	case target.Import.HasAllChunks:
		action = v.askForPages(now, target, flotillav1.PullRequest_WANT_TOUCHED, position)
	default:
		action = v.askForCopy(now, target, position)
	}
	if action.Request != nil {
		action.Request.Ahead = true
		v.fetch.isAhead = true
	}
	return action
}
