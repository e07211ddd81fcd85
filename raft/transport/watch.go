package transport

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

// watchPeers judges the peers until the transport closes.
func (t *Transport) watchPeers() {
	defer t.wg.Done()
	timing := t.opts.Timing
	ticker := tick.New(timing.PingInterval / 2)
	defer ticker.Stop()
	own := pauseWatch{suspectAfter: timing.SuspectAfter, last: t.opts.Clock()}
	for {
		select {
		case <-ticker.C:
			ticker.Again()
		case <-t.ctx.Done():
			return
		}
		now := t.opts.Clock()
		mayJudge := own.mayJudge(now)
		t.passOn(t.judgePeers(now, &own, mayJudge))
	}
}

// pauseWatch detects that this process itself is late. After a pause it has not read the pings that
// arrived in the meantime, so for suspectAfter it must not mark peers as down. Shorter delays show that it
// is short of CPU, and its peers get more time.
type pauseWatch struct {
	suspectAfter time.Duration
	last         time.Time
	notBefore    time.Time
	strain       strain
	latePeer     raft.NodeID // the last one that peerLate has counted
	latePeerAt   time.Time
}

func (w *pauseWatch) mayJudge(now time.Time) bool {
	gap := now.Sub(w.last)
	if gap > w.suspectAfter/2 {
		w.notBefore = now.Add(w.suspectAfter)
	}
	w.strain.note(now, gap-w.suspectAfter/4)
	w.last = now
	return !now.Before(w.notBefore)
}

// peerLate records that a peer was late at some time. If one peer after another is, the cause is not theirs
// alone, and all get more time. Peers that are late together count once: this node's link may have paused.
func (w *pauseWatch) peerLate(peer raft.NodeID, d delay) {
	if peer == w.latePeer || d.at.Sub(w.latePeerAt) < w.suspectAfter {
		return
	}
	if d.at.Sub(w.latePeerAt) < 2*strainHalfLife {
		w.strain.note(w.last, d.by)
	}
	w.latePeer, w.latePeerAt = peer, d.at
}

// survey is what one look at all peers has found.
type survey struct {
	old      bool          // a peer has an earlier version
	silent   []raft.NodeID // ascending
	roster   *roster       // of a peer that watches and is up; nil: there is none
	lateness time.Duration // the highest, also of this process
}

// judgePeers marks quiet peers as silent, and closes connections that have been useless for long.
func (t *Transport) judgePeers(now time.Time, own *pauseWatch, mayJudge bool) survey {
	lateness := own.strain.lateness(now)
	s := survey{lateness: lateness}
	suspectAfter := t.opts.Timing.SuspectAfter + lateness
	for _, p := range *t.peers.Load() {
		v := p.judge(now, suspectAfter, mayJudge)
		if v.down {
			t.announce()
		}
		own.peerLate(p.id, v.delay)
		s.old, s.lateness = s.old || v.old, max(s.lateness, v.lateness)
		if v.watches && v.roster != nil {
			s.roster = v.roster
		}
		if v.silent {
			s.silent = append(s.silent, p.id)
			if l := p.currentLine(); l != nil && mayJudge {
				l.hangUpIfUseless(now, v.since, suspectAfter+v.lateness)
			}
		}
	}
	slices.Sort(s.silent)
	return s
}

// Lateness is how much longer than usual this node waits for others, because it or one of its peers was
// late recently. It is 0 in a healthy cluster, and at most a few seconds.
func (t *Transport) Lateness() time.Duration { return time.Duration(t.lateness.Load()) }
