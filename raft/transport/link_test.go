package transport

import (
	"testing"
	"time"
)

const testSuspectAfter = 500 * time.Millisecond

// sendPing sends a ping from x to y at the time now. It arrives after the
// given delay.
func sendPing(x, y *link, now, delay time.Duration) {
	p := x.nextPing(timeAt(now), timeAt(now).UnixMilli())
	y.handlePing(timeAt(now+delay), p, testSuspectAfter)
}

func timeAt(d time.Duration) time.Time { return time.Unix(1_000_000, 0).Add(d) }

const ms = time.Millisecond

// newUpLinks returns the two ends of a link. They consider each other up after
// three pings, all within the first 30 ms.
func newUpLinks(t *testing.T) (a, b *link) {
	t.Helper()
	x, y := newLink(11 /* selfBoot */), newLink(22 /* selfBoot */)
	sendPing(&x, &y, 0, 1*ms)
	if y.up {
		t.Fatal("the link is up without an echo, although the peer may receive nothing")
	}
	sendPing(&y, &x, 10*ms, 1*ms)
	if !x.up {
		t.Fatal("the link is not up although the peer has echoed a ping")
	}
	sendPing(&x, &y, 20*ms, 1*ms)
	if !y.up {
		t.Fatal("the link is not up although the peer has echoed a ping")
	}
	return &x, &y
}

func TestLinkRoundTrip(t *testing.T) {
	a, _ := newUpLinks(t)
	if a.rtt != 2*ms {
		t.Errorf("round trip %v, want 2ms: 1ms each way, 9ms waited at the peer", a.rtt)
	}
	if !a.provenAt.Equal(timeAt(0)) {
		t.Errorf("provenAt is %v, want the time when the echoed ping was sent", a.provenAt)
	}
}

func TestLinkDeafPeerGoesDown(t *testing.T) {
	a, b := newUpLinks(t)
	now := 30 * ms
	// b sends pings, but receives none.
	for range 20 {
		now += 100 * ms
		a.nextPing(timeAt(now), timeAt(now).UnixMilli())
		sendPing(b, a, now, 1*ms)
		a.expire(timeAt(now+2*ms), testSuspectAfter)
	}
	if a.up {
		t.Error("the peer has heard nothing for 2 s and is up")
	}
	if a.downCount != 1 {
		t.Errorf("the peer went down %d times, want 1", a.downCount)
	}
}

func TestLinkSilentPeerGoesDown(t *testing.T) {
	a, _ := newUpLinks(t)
	if a.expire(timeAt(11*ms+testSuspectAfter-15*ms), testSuspectAfter) {
		t.Error("the peer went down before SuspectAfter")
	}
	if !a.expire(timeAt(11*ms+testSuspectAfter), testSuspectAfter) || a.up {
		t.Error("the peer is still up after it was silent for SuspectAfter")
	}
	if a.expire(timeAt(time.Hour), testSuspectAfter) {
		t.Error("expire reported the same failure twice")
	}
}

func TestLinkGoesDownWhenThePeerRestarts(t *testing.T) {
	a, _ := newUpLinks(t)
	restarted := newLink(23 /* selfBoot */)
	if !a.handlePing(timeAt(41*ms), restarted.nextPing(timeAt(40*ms), timeAt(40*ms).UnixMilli()), testSuspectAfter) {
		t.Error("the new boot was not noticed")
	}
	if a.up || a.downCount != 1 || a.boot != 23 {
		t.Errorf("the link has up %v, downCount %d and boot %d, want false, 1 and 23", a.up, a.downCount, a.boot)
	}
	sendPing(a, &restarted, 50*ms, 1*ms)
	sendPing(&restarted, a, 60*ms, 1*ms)
	if !a.up {
		t.Error("the new process is heard and hears us, but is not up")
	}
}

// TestLinkBreakNeedsNewProof checks that after a broken connection, only the echo of a later ping brings the peer up.
func TestLinkBreakNeedsNewProof(t *testing.T) {
	a, b := newUpLinks(t)
	if !a.markBroken() || a.up {
		t.Fatal("the link is still up after a reset")
	}
	// This ping echoes one that b received before the break.
	sendPing(b, a, 30*ms, 1*ms)
	if a.up {
		t.Error("an echo from before the break brought the link up")
	}
	sendPing(a, b, 40*ms, 1*ms)
	sendPing(b, a, 50*ms, 1*ms)
	if !a.up {
		t.Error("the link is not up although a ping from after the break was echoed")
	}
}

// TestLinkIgnoresLies checks that a link ignores reordered pings, and echoes of pings that this process never sent.
func TestLinkIgnoresLies(t *testing.T) {
	a, b := newUpLinks(t)
	provenAt, heardAt := a.provenAt, a.heardAt
	p := b.nextPing(timeAt(30*ms), timeAt(30*ms).UnixMilli())
	p.echoSeq = a.seq + 1000 // a never sent this ping.
	a.handlePing(timeAt(31*ms), p, testSuspectAfter)
	if !a.provenAt.Equal(provenAt) {
		t.Error("an echo of a ping that was never sent was accepted")
	}
	reordered := p
	reordered.seq = 1
	a.handlePing(timeAt(60*ms), reordered, testSuspectAfter)
	if a.heardAt.Equal(timeAt(60*ms)) || a.heardAt.Equal(heardAt) {
		t.Error("a reordered ping has updated heardAt, or the ping before it has not")
	}
	p = b.nextPing(timeAt(70*ms), timeAt(70*ms).UnixMilli())
	p.echoBoot = 99 // The echo refers to another boot of a.
	p.echoSeq = a.nextPing(timeAt(65*ms), timeAt(65*ms).UnixMilli()).seq
	a.handlePing(timeAt(71*ms), p, testSuspectAfter)
	if !a.provenAt.Equal(provenAt) {
		t.Error("an echo of another boot was accepted")
	}
}

func TestLinkClock(t *testing.T) {
	a, b := newUpLinks(t)
	if got, want := a.clockNow(timeAt(100*ms)), timeAt(99*ms).UnixMilli(); got != want {
		t.Errorf("clock %d, want %d: the last reading plus the time since", got, want)
	}
	// The delay makes the peer's clock look 300 ms slow.
	sendPing(b, a, 200*ms, 300*ms)
	if got, want := a.clockNow(timeAt(600*ms)), timeAt(599*ms).UnixMilli(); got != want {
		t.Errorf("clock %d, want %d: a delayed reading has displaced a better one", got, want)
	}
	p := b.nextPing(timeAt(700*ms), timeAt(700*ms).UnixMilli())
	p.clock -= 3_600_000 // The peer's clock is set back by an hour.
	a.handlePing(timeAt(701*ms), p, testSuspectAfter)
	if got, want := a.clockNow(timeAt(702*ms)), timeAt(701*ms).UnixMilli()-3_600_000; got != want {
		t.Errorf("clock %d, want %d: a step back by an hour cannot be a delay, and must be accepted at once", got, want)
	}
	for now := 800 * ms; now < 700*ms+clockHold+200*ms; now += 100 * ms {
		p := b.nextPing(timeAt(now), timeAt(now).UnixMilli())
		p.clock -= 3_600_000
		a.handlePing(timeAt(now+1*ms), p, testSuspectAfter)
	}
	if got, want := a.clockNow(timeAt(6*time.Second)), timeAt(6*time.Second).UnixMilli()-3_600_000; got > want || got < want-10 {
		t.Errorf("clock %d, want about %d: the peer's clock was set back", got, want)
	}
}

func TestPauseWatch(t *testing.T) {
	w := pauseWatch{suspectAfter: testSuspectAfter, lastCheck: timeAt(0)}
	if !w.mayMarkDown(timeAt(50*ms)) || !w.mayMarkDown(timeAt(100*ms)) {
		t.Error("mayMarkDown is false although there was no pause")
	}
	if w.mayMarkDown(timeAt(10 * time.Second)) {
		t.Error("mayMarkDown is true right after a pause of ten seconds")
	}
	for now := 10*time.Second + 50*ms; now < 10*time.Second+testSuspectAfter; now += 50 * ms {
		if w.mayMarkDown(timeAt(now)) {
			t.Fatalf("mayMarkDown is true only %v after a pause", now-10*time.Second)
		}
	}
	if !w.mayMarkDown(timeAt(10*time.Second + testSuspectAfter)) {
		t.Error("mayMarkDown is still false after SuspectAfter")
	}
}
