package transport

import (
	"testing"
	"time"
)

const testSuspect = 500 * time.Millisecond

// exchange sends a ping from x to y, which arrives after delay.
func exchange(x, y *link, now, delay time.Duration) {
	p := x.nextPing(timeAt(now), timeAt(now).UnixMilli())
	y.handlePing(timeAt(now+delay), p, testSuspect)
}

func timeAt(d time.Duration) time.Time { return time.Unix(1_000_000, 0).Add(d) }

const ms = time.Millisecond

// upPair returns two links that consider each other up before the time 30 ms.
func upPair(t *testing.T) (a, b *link) {
	t.Helper()
	x, y := newLink(11), newLink(22)
	exchange(&x, &y, 0, 1*ms)
	if y.up {
		t.Fatal("the link is up without an echo, although the peer may receive nothing")
	}
	exchange(&y, &x, 10*ms, 1*ms)
	if !x.up {
		t.Fatal("the link is not up although the peer has echoed a ping")
	}
	exchange(&x, &y, 20*ms, 1*ms)
	if !y.up {
		t.Fatal("the link is not up although the peer has echoed a ping")
	}
	return &x, &y
}

func TestLinkRoundTrip(t *testing.T) {
	a, _ := upPair(t)
	if a.rtt != 2*ms {
		t.Errorf("round trip %v, want 2ms: 1ms each way, 9ms waited at the peer", a.rtt)
	}
	if !a.provenAt.Equal(timeAt(0)) {
		t.Errorf("proven at %v, want the time when the echoed ping was sent", a.provenAt)
	}
}

func TestLinkDeafPeerGoesDown(t *testing.T) {
	a, b := upPair(t)
	now := 30 * ms
	// b sends pings, but receives none.
	for range 20 {
		now += 100 * ms
		a.nextPing(timeAt(now), timeAt(now).UnixMilli())
		exchange(b, a, now, 1*ms)
		a.expire(timeAt(now+2*ms), testSuspect)
	}
	if a.up {
		t.Error("the peer has heard nothing for 2 s and is up")
	}
	if a.downCount != 1 {
		t.Errorf("%d downs, want 1", a.downCount)
	}
}

func TestLinkSilentPeerGoesDown(t *testing.T) {
	a, _ := upPair(t)
	if a.expire(timeAt(11*ms+testSuspect-15*ms), testSuspect) {
		t.Error("the peer went down before SuspectAfter")
	}
	if !a.expire(timeAt(11*ms+testSuspect), testSuspect) || a.up {
		t.Error("the peer is still up after it was silent for SuspectAfter")
	}
	if a.expire(timeAt(time.Hour), testSuspect) {
		t.Error("expire reported the same failure twice")
	}
}

func TestLinkGoesDownWhenThePeerRestarts(t *testing.T) {
	a, _ := upPair(t)
	restarted := newLink(23)
	if !a.handlePing(timeAt(41*ms), restarted.nextPing(timeAt(40*ms), timeAt(40*ms).UnixMilli()), testSuspect) {
		t.Error("the new boot was not noticed")
	}
	if a.up || a.downCount != 1 || a.boot != 23 {
		t.Errorf("up %v, downs %d, boot %d: want down, once, 23", a.up, a.downCount, a.boot)
	}
	exchange(a, &restarted, 50*ms, 1*ms)
	exchange(&restarted, a, 60*ms, 1*ms)
	if !a.up {
		t.Error("the new process is heard and hears us, but is not up")
	}
}

func TestLinkBreakNeedsNewProof(t *testing.T) {
	a, b := upPair(t)
	if !a.broken() || a.up {
		t.Fatal("the link is still up after a reset")
	}
	// This ping echoes one that b received before the break.
	exchange(b, a, 30*ms, 1*ms)
	if a.up {
		t.Error("an echo from before the break brought the link up")
	}
	exchange(a, b, 40*ms, 1*ms)
	exchange(b, a, 50*ms, 1*ms)
	if !a.up {
		t.Error("the link is not up although a ping from after the break was echoed")
	}
}

func TestLinkIgnoresLies(t *testing.T) {
	a, b := upPair(t)
	provenAt, heardAt := a.provenAt, a.heardAt
	p := b.nextPing(timeAt(30*ms), timeAt(30*ms).UnixMilli())
	p.echoSeq = a.seq + 1000 // a never sent this ping.
	a.handlePing(timeAt(31*ms), p, testSuspect)
	if !a.provenAt.Equal(provenAt) {
		t.Error("an echo of a ping that was never sent was accepted")
	}
	reordered := p
	reordered.seq = 1
	a.handlePing(timeAt(60*ms), reordered, testSuspect)
	if a.heardAt.Equal(timeAt(60*ms)) || a.heardAt.Equal(heardAt) {
		t.Error("a reordered ping has updated heardAt, or the ping before it has not")
	}
	p = b.nextPing(timeAt(70*ms), timeAt(70*ms).UnixMilli())
	p.echoBoot = 99 // The echo refers to another boot of a.
	p.echoSeq = a.nextPing(timeAt(65*ms), timeAt(65*ms).UnixMilli()).seq
	a.handlePing(timeAt(71*ms), p, testSuspect)
	if !a.provenAt.Equal(provenAt) {
		t.Error("an echo of another boot was accepted")
	}
}

func TestLinkClock(t *testing.T) {
	a, b := upPair(t)
	if got, want := a.clockNow(timeAt(100*ms)), timeAt(99*ms).UnixMilli(); got != want {
		t.Errorf("clock %d, want %d: the last reading plus the time since", got, want)
	}
	// The delay makes the peer's clock look 300 ms slow.
	exchange(b, a, 200*ms, 300*ms)
	if got, want := a.clockNow(timeAt(600*ms)), timeAt(599*ms).UnixMilli(); got != want {
		t.Errorf("clock %d, want %d: a delayed reading has displaced a better one", got, want)
	}
	p := b.nextPing(timeAt(700*ms), timeAt(700*ms).UnixMilli())
	p.clock -= 3_600_000 // The peer's clock is set back by an hour.
	a.handlePing(timeAt(701*ms), p, testSuspect)
	if got, want := a.clockNow(timeAt(702*ms)), timeAt(701*ms).UnixMilli()-3_600_000; got != want {
		t.Errorf("clock %d, want %d: a step back by an hour cannot be a delay, and must be accepted at once", got, want)
	}
	for now := 800 * ms; now < 700*ms+clockHold+200*ms; now += 100 * ms {
		p := b.nextPing(timeAt(now), timeAt(now).UnixMilli())
		p.clock -= 3_600_000
		a.handlePing(timeAt(now+1*ms), p, testSuspect)
	}
	if got, want := a.clockNow(timeAt(6*time.Second)), timeAt(6*time.Second).UnixMilli()-3_600_000; got > want || got < want-10 {
		t.Errorf("clock %d, want about %d: it was set back", got, want)
	}
}

func TestPauseWatch(t *testing.T) {
	w := pauseWatch{suspectAfter: testSuspect, last: timeAt(0)}
	if !w.mayJudge(timeAt(50*ms)) || !w.mayJudge(timeAt(100*ms)) {
		t.Error("mayJudge is false although there was no pause")
	}
	if w.mayJudge(timeAt(10 * time.Second)) {
		t.Error("mayJudge is true right after a pause of ten seconds")
	}
	for now := 10*time.Second + 50*ms; now < 10*time.Second+testSuspect; now += 50 * ms {
		if w.mayJudge(timeAt(now)) {
			t.Fatalf("mayJudge is true only %v after a pause", now-10*time.Second)
		}
	}
	if !w.mayJudge(timeAt(10*time.Second + testSuspect)) {
		t.Error("mayJudge is still false after SuspectAfter")
	}
}
