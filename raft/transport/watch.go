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
	watch := pauseWatch{suspectAfter: timing.SuspectAfter, lastCheck: t.opts.Clock()}
	for {
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
		case <-t.ctx.Done():
			return
		}
		now := t.opts.Clock()
		mayMarkDown := watch.mayMarkDown(now)
		t.publishSummary(t.checkPeers(now, &watch, mayMarkDown))
	}
}

// pauseWatch detects delays of this process itself. After a pause, the process has not yet read the pings that arrived
// meanwhile, so it must wait for suspectAfter before it marks any peer as down. Shorter delays show that the process is
// short of CPU, and extend the timeouts of all peers.
type pauseWatch struct {
	suspectAfter      time.Duration
	lastCheck         time.Time
	markDownNotBefore time.Time
	delays            delayEstimator
	// latePeer and latePeerAt identify the last delay that recordPeerDelay has accepted.
	latePeer   raft.NodeID
	latePeerAt time.Time
}

// mayMarkDown is called at each periodic check. It records how late the check is, and reports whether peers may be marked
// as down now.
func (w *pauseWatch) mayMarkDown(now time.Time) bool {
	gap := now.Sub(w.lastCheck)
	if gap > w.suspectAfter/2 {
		w.markDownNotBefore = now.Add(w.suspectAfter)
	}
	w.delays.record(now, gap-w.suspectAfter/4)
	w.lastCheck = now
	return !now.Before(w.markDownNotBefore)
}

// recordPeerDelay records a peer's delay. If different peers are late one after another, there is probably a common cause, so
// the timeouts of all peers are extended. Peers that are late at the same time count only once, because a single pause
// of this node's network would explain that.
func (w *pauseWatch) recordPeerDelay(peer raft.NodeID, d delay) {
	if peer == w.latePeer || d.time.Sub(w.latePeerAt) < w.suspectAfter {
		return
	}
	if d.time.Sub(w.latePeerAt) < 2*delayHalfLife {
		w.delays.record(w.lastCheck, d.duration)
	}
	w.latePeer = peer
	w.latePeerAt = d.time
}

// peersSummary summarizes one periodic check of all peers.
type peersSummary struct {
	// silentPeers lists the silent peers in ascending order.
	silentPeers []raft.NodeID
	// servingList is the list of serving nodes that the cluster's watcher (see WatchAll) has sent. It is nil unless the
	// watcher is one of the peers and is up.
	servingList *servingList
	// lateness is the largest timeout extension of any peer or of this process.
	lateness time.Duration
}

// checkPeers marks peers that have timed out as silent, and replaces the connections to those that have long been
// silent.
func (t *Transport) checkPeers(now time.Time, watch *pauseWatch, mayMarkDown bool) peersSummary {
	lateness := watch.delays.lateness(now)
	s := peersSummary{lateness: lateness}
	suspectAfter := t.opts.Timing.SuspectAfter + lateness
	for _, p := range *t.peers.Load() {
		v := p.checkLiveness(now, suspectAfter, mayMarkDown)
		if v.wentDown {
			t.signalChange()
		}
		watch.recordPeerDelay(p.id, v.delay)
		s.lateness = max(s.lateness, v.lateness)
		if v.isWatcher && v.servingList != nil {
			s.servingList = v.servingList
		}
		if v.silent {
			s.silentPeers = append(s.silentPeers, p.id)
			if pc := p.currentConn(); pc != nil && mayMarkDown {
				pc.redialIfSilent(now, v.silentSince, suspectAfter+v.lateness)
			}
		}
	}
	slices.Sort(s.silentPeers)
	return s
}

// Lateness is how much longer than usual this node waits for others, because it or one of its peers was
// late recently. It is 0 in a healthy cluster, and at most a few seconds.
func (t *Transport) Lateness() time.Duration { return time.Duration(t.lateness.Load()) }
