package raft

// ProgressState says how a leader replicates to one follower.
type ProgressState uint8

const (
	// Probe: the leader does not know where the logs match, and sends one
	// AppendEntries at a time.
	Probe ProgressState = iota
	// Replicate: the logs match up to nextIndex. The leader sends AppendEntries
	// without waiting for replies, up to the window's limits.
	Replicate
	// Snapshot: the log no longer has the follower's next entry. The leader sends
	// only heartbeats until the driver has streamed a snapshot.
	Snapshot
)

// String returns the state's name.
func (s ProgressState) String() string {
	switch s {
	case Probe:
		return "probe"
	case Replicate:
		return "replicate"
	default:
		return "snapshot"
	}
}

// progress is what a leader knows about one follower.
type progress struct {
	member Member
	state  ProgressState

	match Index // matchIndex: durable there and equal to our log; decreases only if the follower's log was cut
	next  Index // nextIndex: the next entry to send

	probing   bool     // Probe: one AppendEntries is in flight
	probed    inflight // Probe: the entries of that message; last is 0 if it had none or is considered lost
	probeAge  int      // Probe: heartbeats since that message
	requested bool     // Snapshot: the driver has been asked for one
	window    window   // Replicate: messages in flight

	commitSent Index  // the last LeaderCommit sent
	ackedRound uint64 // the last read round that it confirmed
	heartbeat  bool   // send it an AppendEntries now, with or without entries
	askRound   bool   // send it a read round in an AppendEntries without entries, whose reply does not wait for its disk
	active     bool   // heard from in this check-quorum period
	awaited    bool   // the leader waits for it before it falls asleep
	asleep     bool   // it has replied that it fell asleep
	suspect    bool   // its log was cut: it does not count for any decision until repaired

	// damage is what the follower has reported last.
	damage Damage
	// repairing is true from the request for a snapshot that repairs the follower until SnapshotDone.
	repairing bool
}

// probe switches to Probe and continues at next.
func (p *progress) probe(next Index) {
	p.state, p.next = Probe, max(next, p.match+1)
	p.probing, p.probed, p.requested = false, inflight{}, false
	p.window.clear()
}

// mayAppend reports whether entries may be sent now.
func (p *progress) mayAppend(o *Options) bool {
	switch p.state {
	case Probe:
		return !p.probing
	case Replicate:
		return len(p.window.out) < o.MaxInflightMessages && p.window.bytes < o.MaxInflightBytes
	default:
		return false
	}
}

// sent records that an AppendEntries with entries through last was sent.
func (p *progress) sent(last Index, bytes int) {
	if p.state == Probe {
		p.probing, p.probed, p.probeAge = true, inflight{last, bytes}, 0
		return
	}
	p.next = last + 1
	p.window.add(last, bytes)
}

// acknowledged handles a successful reply. A probed follower switches to
// Replicate when it has acknowledged everything that it was sent.
func (p *progress) acknowledged(match Index) {
	p.match = max(p.match, match)
	switch p.state {
	case Probe:
		if p.match+1 >= p.next {
			p.replicate()
		}
	case Replicate:
		p.window.free(p.match)
	case Snapshot:
		// The log may not hold its next entry; see maybeEndSnapshot.
	}
	p.next = max(p.next, p.match+1)
}

// beat starts a new heartbeat interval. A probe without a reply for two intervals
// is considered lost: its entries are sent again when the follower replies.
func (p *progress) beat() {
	p.heartbeat = true
	p.probeAge++
	if p.state == Probe && p.probeAge >= 2 {
		p.probed = inflight{}
	}
}

// replicate switches to Replicate. The entries of the last probe may still be in
// flight, or may wait for the follower's disk while it answered a heartbeat at
// once. They are not sent twice. If they were lost, the next heartbeat reveals
// it.
func (p *progress) replicate() {
	p.state, p.probing = Replicate, false
	if p.probed.last > p.match {
		p.next = p.probed.last + 1
		p.window.add(p.probed.last, p.probed.bytes)
	}
	p.probed = inflight{}
}

// refused handles a refusal and reports whether it was current. The leader
// continues at hint. A refusal is stale if the follower has acknowledged the
// entry since, or if it does not answer the last probe.
func (p *progress) refused(rejected, hint Index) bool {
	switch {
	case p.state == Snapshot:
		return false
	case rejected <= p.match || rejected >= p.next:
		return false
	case p.state == Probe && rejected != p.next-1:
		return false
	}
	p.probe(min(max(hint, 1), rejected))
	return true
}

// window holds the messages to a follower that are not yet acknowledged, oldest
// first. Options.MaxInflightMessages and MaxInflightBytes limit it.
type window struct {
	out   []inflight
	bytes int
}

type inflight struct {
	last  Index // index of the message's last entry
	bytes int
}

func (w *window) add(last Index, bytes int) {
	w.out = append(w.out, inflight{last, bytes})
	w.bytes += bytes
}

// free removes the messages that are acknowledged through match.
func (w *window) free(match Index) {
	n := 0
	for n < len(w.out) && w.out[n].last <= match {
		w.bytes -= w.out[n].bytes
		n++
	}
	w.out = dropFront(w.out, n)
}

func (w *window) clear() { *w = window{} }
