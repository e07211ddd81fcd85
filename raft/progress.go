package raft

// ProgressState says how a leader replicates to one follower.
type ProgressState uint8

const (
	// Probe means that the leader does not know where the logs match, and sends one AppendEntries at a time.
	Probe ProgressState = iota
	// Replicate means that the logs match up to nextIndex. The leader sends AppendEntries without waiting for replies,
	// up to the in-flight limits.
	Replicate
	// Snapshot means that the log no longer has the follower's next entry. The leader sends only heartbeats until the
	// driver has streamed a snapshot.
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

	// match is the paper's matchIndex. Through this index, the follower's log is durable and matches ours. It decreases
	// only if the follower has lost entries.
	match Index
	// next is the paper's nextIndex, the next entry to send.
	next Index
	// fingerprint caches the leader's fingerprint at the end of the last message, where the next one usually begins.
	fingerprint fingerprint

	// probing is true while an AppendEntries is in flight in state Probe.
	probing bool
	// lastProbe describes the entries of the last probe. It is zero if the probe had none or is considered lost.
	lastProbe inflight
	// probeAge counts the heartbeat intervals since the last probe.
	probeAge int
	// snapshotRequested is true in state Snapshot once the driver has been asked to send a snapshot.
	snapshotRequested bool
	// skipsLog is true for a learner that gets a snapshot because of SetSnapshotLearners.
	skipsLog bool
	// window tracks the messages in flight in state Replicate.
	window window

	// commitSent is the last LeaderCommit sent to the follower.
	commitSent Index
	// ackedRound is the last read round that the follower has confirmed.
	ackedRound uint64
	// heartbeatDue is true if the next Ready must send an AppendEntries, with or without entries.
	heartbeatDue bool
	// roundDue is true if the next Ready must send the read round in an empty AppendEntries, which the follower can
	// answer without waiting for its disk.
	roundDue bool
	// active is true if the follower has replied in the current check-quorum period.
	active bool
	// mustSleep is true if the follower must fall asleep before the leader does.
	mustSleep bool
	// asleep is true if the follower has reported that it is asleep.
	asleep bool
	// suspect is true if the follower's log has lost entries. It counts towards no quorum until it is repaired.
	suspect bool

	// damage is the Damage in the follower's last reply.
	damage Damage
	// repairing is true while the driver sends a snapshot to repair the follower. SnapshotDone clears it.
	repairing bool
}

// probe switches to Probe and continues at index next.
func (p *progress) probe(next Index) {
	p.state = Probe
	p.next = max(next, p.match+1)
	p.probing = false
	p.lastProbe = inflight{}
	p.snapshotRequested = false
	p.window.clear()
}

// awaitsFirstSnapshot reports whether the follower needs a snapshot although the log may have all its entries.
func (p *progress) awaitsFirstSnapshot() bool { return p.skipsLog && p.match == 0 }

// mayAppend reports whether entries may be sent now.
func (p *progress) mayAppend(o *Options) bool {
	switch p.state {
	case Probe:
		return !p.probing
	case Replicate:
		return len(p.window.messages) < o.MaxInflightMessages && p.window.bytes < o.MaxInflightBytes
	default:
		return false
	}
}

// recordSent records that an AppendEntries with entries through index last was sent.
func (p *progress) recordSent(last Index, bytes int) {
	if p.state == Probe {
		p.probing = true
		p.lastProbe = inflight{last, bytes}
		p.probeAge = 0
		return
	}
	p.next = last + 1
	p.window.add(last, bytes)
}

// handleAcknowledgement handles a successful reply. A probed follower switches to
// Replicate when it has acknowledged everything that it was sent.
func (p *progress) handleAcknowledgement(match Index) {
	p.match = max(p.match, match)
	switch p.state {
	case Probe:
		if p.match+1 >= p.next {
			p.replicate()
		}
	case Replicate:
		p.window.free(p.match)
	case Snapshot:
		// The follower's next entry may still be compacted. maybeEndSnapshot decides when to leave this state.
	}
	p.next = max(p.next, p.match+1)
}

// scheduleHeartbeat starts a new heartbeat interval. A probe without a reply for two intervals
// is considered lost: its entries are sent again when the follower replies.
func (p *progress) scheduleHeartbeat() {
	p.heartbeatDue = true
	p.probeAge++
	if p.state == Probe && p.probeAge >= 2 {
		p.lastProbe = inflight{}
	}
}

// replicate switches to Replicate. The follower may have answered a heartbeat while the entries of the last probe are
// still in flight or being written to its disk, so those entries are not sent again. If they were lost, the next
// heartbeat reveals it.
func (p *progress) replicate() {
	p.state = Replicate
	p.probing = false
	if p.lastProbe.last > p.match {
		p.next = p.lastProbe.last + 1
		p.window.add(p.lastProbe.last, p.lastProbe.bytes)
	}
	p.lastProbe = inflight{}
}

// handleRefusal handles a refused AppendEntries, whose PrevLogIndex was
// rejectedPrev. The leader then probes at the index hint. If the refusal is
// stale, the method does nothing and returns false. A refusal is stale if the
// follower has acknowledged the entry since, or if the refusal does not answer
// the last probe.
func (p *progress) handleRefusal(rejectedPrev, hint Index) bool {
	switch {
	case p.state == Snapshot:
		return false
	case rejectedPrev <= p.match || rejectedPrev >= p.next:
		return false
	case p.state == Probe && rejectedPrev != p.next-1:
		return false
	}
	p.probe(min(max(hint, 1), rejectedPrev))
	return true
}

// window holds the messages to a follower that are not yet acknowledged, oldest
// first. Options.MaxInflightMessages and MaxInflightBytes limit it.
type window struct {
	messages []inflight
	bytes    int
}

// inflight describes an AppendEntries that is not yet acknowledged.
type inflight struct {
	// last is the index of the message's last entry.
	last  Index
	bytes int
}

func (w *window) add(last Index, bytes int) {
	w.messages = append(w.messages, inflight{last, bytes})
	w.bytes += bytes
}

// free removes the messages that are acknowledged through match.
func (w *window) free(match Index) {
	n := 0
	for n < len(w.messages) && w.messages[n].last <= match {
		w.bytes -= w.messages[n].bytes
		n++
	}
	w.messages = dropFront(w.messages, n)
}

func (w *window) clear() { *w = window{} }
