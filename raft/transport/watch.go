package transport

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

// watchPeers periodically checks the liveness of all peers until the transport closes.
func (t *Transport) watchPeers() {
	defer t.wg.Done()
	timing := t.opts.Timing
	ticker := tick.New(timing.PingInterval / 2)
	defer ticker.Stop()
	self := pauseWatch{suspectAfter: timing.SuspectAfter, last: t.opts.Clock()}
	for {
		select {
		case <-ticker.C:
			ticker.Again()
		case <-t.ctx.Done():
			return
		}
		now := t.opts.Clock()
		mayJudge := self.mayJudge(now)
		t.publishSurvey(t.judgePeers(now, &self, mayJudge))
	}
}

// pauseWatch detects delays of this process itself. After a pause, the process has not yet read the pings that arrived
// meanwhile, so it must not mark peers as down for suspectAfter. Shorter delays show that it is short of CPU, and
// extend the timeouts of all peers.
type pauseWatch struct {
	suspectAfter   time.Duration
	last           time.Time
	judgeNotBefore time.Time
	delays         delayEstimator
	// latePeer and latePeerAt identify the last delay that peerLate has counted.
	latePeer   raft.NodeID
	latePeerAt time.Time
}

// mayJudge is called at each periodic check. It records how late the check is, and reports whether peers may be marked
// as down now.
func (w *pauseWatch) mayJudge(now time.Time) bool {
	gap := now.Sub(w.last)
	if gap > w.suspectAfter/2 {
		w.judgeNotBefore = now.Add(w.suspectAfter)
	}
	w.delays.note(now, gap-w.suspectAfter/4)
	w.last = now
	return !now.Before(w.judgeNotBefore)
}

// peerLate records a peer's delay. If different peers are late one after another, there is probably a common cause, so
// the timeouts of all peers are extended. Peers that are late at the same time count only once, because a single pause
// of this node's network would explain that.
func (w *pauseWatch) peerLate(peer raft.NodeID, d delay) {
	if peer == w.latePeer || d.time.Sub(w.latePeerAt) < w.suspectAfter {
		return
	}
	if d.time.Sub(w.latePeerAt) < 2*delayHalfLife {
		w.delays.note(w.last, d.duration)
	}
	w.latePeer = peer
	w.latePeerAt = d.time
}

// survey summarizes one check of all peers.
type survey struct {
	// legacy is true if any peer runs an earlier version that does not negotiate the pace.
	legacy bool
	// silent lists the silent peers in ascending order.
	silent []raft.NodeID
	// roster comes from a peer that is the watcher and is up. It is nil if there is no such peer.
	roster *roster
	// lateness is the largest timeout extension of any peer or of this process.
	lateness time.Duration
}

// judgePeers marks peers that have timed out as silent, and replaces the connections to those that have long been
// silent.
func (t *Transport) judgePeers(now time.Time, self *pauseWatch, mayJudge bool) survey {
	lateness := self.delays.lateness(now)
	s := survey{lateness: lateness}
	suspectAfter := t.opts.Timing.SuspectAfter + lateness
	for _, p := range *t.peers.Load() {
		v := p.judge(now, suspectAfter, mayJudge)
		if v.down {
			t.announce()
		}
		self.peerLate(p.id, v.delay)
		s.legacy = s.legacy || v.legacy
		s.lateness = max(s.lateness, v.lateness)
		if v.watches && v.roster != nil {
			s.roster = v.roster
		}
		if v.silent {
			s.silent = append(s.silent, p.id)
			if pc := p.currentConn(); pc != nil && mayJudge {
				pc.redialIfSilent(now, v.silentSince, suspectAfter+v.lateness)
			}
		}
	}
	slices.Sort(s.silent)
	return s
}

// Lateness is how much longer than usual this node waits for others, because it or one of its peers was
// late recently. It is 0 in a healthy cluster, and at most a few seconds.
func (t *Transport) Lateness() time.Duration { return time.Duration(t.lateness.Load()) }
