package raft

// An idle group can fall asleep. A sleeping replica neither ticks nor sends
// messages, so that thousands of idle groups cost almost nothing.
//
// The leader's driver puts the group to sleep by calling the method Sleep. The
// leader then sends heartbeats with the flag AppendEntries.Sleep. Each
// follower that has the leader's log and commitIndex falls asleep and says so
// in its reply. When all have done so, the leader falls asleep.
//
// Any message, proposal or read wakes a replica. A follower that wakes up tells
// its leader, and a leader that wakes up sends a heartbeat to everyone. While a
// group sleeps, the driver must detect failures: it calls LeaderLost if the
// leader's node dies, and Wake after any other failure.

// Asleep reports whether the replica is asleep. Tick then has no effect.
func (r *Raft) Asleep() bool { return r.asleep }

// CanSleep reports whether the leader is idle and every member on a live node has
// the whole log, all of it committed. A group with a damaged replica stays awake.
func (r *Raft) CanSleep(alive func(NodeID) bool) bool {
	l := r.leading
	switch {
	case l == nil || l.transferee != 0 || l.reads.len() > 0 || r.damage != Whole:
		return false
	case !r.committedOwnTerm() || r.log.commit != r.log.last || r.log.durable != r.log.last:
		return false
	case r.memberships.current().Joint():
		return false
	}
	for i := range l.progress {
		if p := &l.progress[i]; alive(p.member.Node) && (p.match != r.log.last || p.suspect || p.damage != Whole) {
			return false
		}
	}
	return true
}

// Sleep asks a leader to fall asleep and reports whether it is asleep. This takes
// a round trip. The driver therefore calls Sleep periodically while the group is
// idle, and each call asks again those followers that have not yet fallen asleep. At a follower Sleep only reports
// whether it is asleep.
func (r *Raft) Sleep(alive func(NodeID) bool) bool {
	if r.leading == nil || r.asleep {
		return r.asleep
	}
	if !r.CanSleep(alive) {
		r.Wake()
		return false
	}
	l := r.leading
	l.fallingAsleep = true
	for i := range l.progress {
		p := &l.progress[i]
		p.mustSleep = alive(p.member.Node)
		if p.mustSleep && !p.asleep {
			p.heartbeatDue = true
			l.due = true
		}
	}
	r.maybeAsleep()
	return r.asleep
}

// maybeAsleep puts the leader to sleep once all followers that it waits for are
// asleep.
func (r *Raft) maybeAsleep() {
	l := r.leading
	if l == nil || !l.fallingAsleep || r.log.commit != r.log.last {
		return
	}
	for i := range l.progress {
		if p := &l.progress[i]; p.mustSleep && !p.asleep {
			return
		}
	}
	r.asleep = true
}

// fallAsleep handles an AppendEntries with Sleep at a follower, and reports whether the follower is now asleep. It
// falls asleep only if its log and commitIndex equal the leader's, and its log is durable.
func (r *Raft) fallAsleep(a *AppendEntries) bool {
	canSleep := a.PrevLogIndex == r.log.last && r.log.durable == r.log.last &&
		r.log.commit == r.log.last && a.LeaderCommit == r.log.last &&
		len(r.forwarded.reads) == 0 && !r.suspicion.on && !r.writePending()
	canSleep = canSleep && r.damage == Whole
	if !canSleep {
		r.Wake()
	}
	r.asleep = canSleep
	return canSleep
}

// Wake wakes the replica and restarts its timers. A leader then sends heartbeats,
// and a follower tells its leader.
func (r *Raft) Wake() { r.wake(r.leader) }

// wake wakes the replica. A follower also wakes the given leader, unless that
// is 0, because a sleeping leader sends no heartbeats and the follower would
// soon start an election. The follower does so by sending an unsolicited vote
// refusal, which has no other effect.
func (r *Raft) wake(leader ReplicaID) {
	l := r.leading
	if !r.asleep && (l == nil || !l.fallingAsleep) {
		return
	}
	r.asleep = false
	if l == nil {
		r.resetElectionTimer()
		if leader != 0 {
			r.send(leader, &RequestVoteReply{})
		}
		return
	}
	l.fallingAsleep = false
	// Restart the check-quorum period, because sleeping followers had no reason to send anything.
	l.sinceQuorum = 0
	for i := range l.progress {
		p := &l.progress[i]
		p.mustSleep = false
		p.asleep = false
		p.active = true
	}
	r.scheduleHeartbeats()
}

// wakeFor wakes the replica for a message, unless the message is part of falling
// asleep.
func (r *Raft) wakeFor(m *Message) {
	switch b := m.Body.(type) {
	case *AppendEntries:
		if b.Sleep && m.Term == r.currentTerm && m.From == r.leader {
			return
		}
	case *AppendEntriesReply:
		if b.Success && m.Term == r.currentTerm {
			return
		}
	}
	if m.From == r.leader {
		r.wake(0)
	} else {
		r.Wake()
	}
}
