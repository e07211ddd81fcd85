package multiraft

import "time"

// While a request for a read index is in flight, new reads are held back, so that they can share the next one. On a
// short link they wait for the answer. On a long link that would double their latency, so requests overlap there. Time
// decides only when a request is sent, and never what a read sees.
const (
	// indexRequestWait is how long reads are held back at most, because the request may have been lost.
	indexRequestWait = 20 * time.Millisecond
	// longLink is the round trip from which requests overlap.
	longLink = 2 * time.Millisecond
	// overlapsMax is the number of requests in one round trip, unless they would be less than overlapGapMin or more than
	// indexRequestWait apart.
	overlapsMax   = 8
	overlapGapMin = time.Millisecond
	// roundTripInertia smooths the estimate of a round trip: a slower answer raises it by 1/roundTripInertia of the gap.
	roundTripInertia = 1024
)

// readPace decides how long a replica waits between requests for a read index.
type readPace struct {
	// roundTrip estimates how long an answer takes if no node is busy. It falls at once, and rises slowly.
	roundTrip time.Duration
	// latest is how long the last answer took.
	latest time.Duration
}

func (p *readPace) noteAnswer(took time.Duration) {
	if p.roundTrip == 0 || took < p.roundTrip {
		p.roundTrip = max(took, 1)
	}
	p.roundTrip += (took - p.roundTrip) / roundTripInertia
	p.latest = took
}

func (p *readPace) isLongLink() bool { return p.roundTrip >= longLink }

// gap returns the time after an unanswered request at which the next may follow. It grows with the time that answers spend
// in queues, so that busy nodes do not get more requests.
func (p *readPace) gap() time.Duration {
	if !p.isLongLink() {
		return indexRequestWait
	}
	return min(max(p.roundTrip/overlapsMax, overlapGapMin)+p.latest-p.roundTrip, indexRequestWait)
}

// heldReads lists the replicas of a worker that need a turn before the next tick, to request an index for their reads.
type heldReads struct {
	replicas []*replica
	// dueAt is when the first of them does.
	dueAt time.Time
}

func (h *heldReads) add(r *replica, dueAt time.Time) {
	if len(h.replicas) == 0 || dueAt.Before(h.dueAt) {
		h.dueAt = dueAt
	}
	if r.indexRequests.heldUntil.IsZero() {
		h.replicas = append(h.replicas, r)
	}
	r.indexRequests.heldUntil = dueAt
}

// touchDue removes the replicas that are due, and makes them part of the worker's turn.
func (h *heldReads) touchDue(w *worker) {
	if len(h.replicas) == 0 || w.now.Before(h.dueAt) {
		return
	}
	all := h.replicas
	h.replicas = all[:0]
	for _, r := range all {
		dueAt := r.indexRequests.heldUntil
		r.indexRequests.heldUntil = time.Time{}
		if w.now.Before(dueAt) {
			h.add(r, dueAt)
		} else {
			w.touch(r)
		}
	}
	clear(all[len(h.replicas):])
}

// before returns the earlier of a time and the one at which the next replica is due.
func (h *heldReads) before(t time.Time) time.Time {
	if len(h.replicas) > 0 && h.dueAt.Before(t) {
		return h.dueAt
	}
	return t
}
