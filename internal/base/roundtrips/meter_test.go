package roundtrips

import (
	"testing"
	"time"
)

const ms = time.Millisecond

type pinger struct {
	Meter
	t   *testing.T
	now time.Time
}

func newPinger(t *testing.T) *pinger { return &pinger{t: t, now: time.Unix(1e9, 0)} }

// ping records ten pings a second, which take the given round trips in turn.
func (p *pinger) ping(d time.Duration, roundTrips ...time.Duration) {
	for i := range int(d / (100 * ms)) {
		p.now = p.now.Add(100 * ms)
		p.Record(p.now, 2, roundTrips[i%len(roundTrips)])
	}
}

func (p *pinger) want(when string, baseMs, peakMs, usualMs uint32) {
	p.t.Helper()
	got := p.Report(p.now, 0).RoundTrips
	if len(got) != 1 || got[0].BaseUs != 1000*baseMs || got[0].PeakUs != 1000*peakMs || got[0].UsualUs != 1000*usualMs {
		p.t.Errorf("%s: got %v, want %d, %d and %d ms", when, got, baseMs, peakMs, usualMs)
	}
}

func TestFigures(t *testing.T) {
	p := newPinger(t)
	p.ping(time.Minute, 2*ms)
	p.want("steady", 2, 2, 2)
	p.ping(window, 2*ms, 2*ms, 2*ms, 2*ms, 2*ms, 2*ms, 2*ms, 2*ms, 2*ms, 200*ms)
	p.want("one ping in ten is late", 2, 200, 2)
	p.ping(5*time.Second, 300*ms)
	p.want("a new delay", 300, 300, 2)
	p.ping(usualPeriod, 300*ms)
	p.want("half a day later", 300, 300, 2)
	p.ping(usualPeriod, 300*ms)
	p.want("a day later", 300, 300, 300)
}

func TestOnePauseChangesNothing(t *testing.T) {
	for pause := time.Second; pause < 2*window; pause += time.Second {
		p := newPinger(t)
		p.ping(window, 2*ms)
		p.now = p.now.Add(pause)
		for late := pause; late > 0; late -= 100 * ms {
			p.Record(p.now, 2, late)
		}
		for range windowSeconds {
			if len(p.Report(p.now, 0).RoundTrips) > 0 {
				p.want("after a pause of "+pause.String(), 2, 2, 2)
			}
			p.ping(time.Second, 2*ms)
		}
	}
}

func TestASilentPeerIsForgotten(t *testing.T) {
	p := newPinger(t)
	p.ping(window, ms)
	if got := p.Report(p.now.Add(window), 0).RoundTrips; len(got) > 0 {
		t.Errorf("a silent peer has the figures %v", got)
	}
	if p.Report(p.now.Add(2*usualPeriod), 0); len(p.peers) > 0 {
		t.Error("its history is kept for ever")
	}
}

func TestRateOfBytes(t *testing.T) {
	p := newPinger(t)
	for i := range uint64(40) {
		got := p.Report(p.now.Add(time.Duration(i)*time.Second), 1000*min(i, 20)).BytesPerS
		if (i >= 5 && i <= 20 && got != 1000) || (i >= 30 && got != 0) {
			t.Errorf("second %d of 20 busy ones: %d bytes a second", i, got)
		}
	}
}
