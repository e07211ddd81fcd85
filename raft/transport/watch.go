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
		t.passOn(t.judgePeers(now, own.strain.lateness(now), mayJudge))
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

// survey is what one look at all peers has found.
type survey struct {
	old      bool          // a peer has an earlier version
	silent   []raft.NodeID // ascending
	roster   *roster       // of a peer that watches and is up; nil: there is none
	lateness time.Duration // the highest, also of this process
}

// judgePeers marks quiet peers as silent, and closes connections that have been useless for long.
// lateness is that of this process.
func (t *Transport) judgePeers(now time.Time, lateness time.Duration, mayJudge bool) survey {
	s := survey{lateness: lateness}
	suspectAfter := t.opts.Timing.SuspectAfter + lateness
	for _, p := range *t.peers.Load() {
		v := p.judge(now, suspectAfter, mayJudge)
		if v.down {
			t.announce()
		}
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
