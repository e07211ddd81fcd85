package machine

import (
	"strings"
	"testing"
	"time"
)

// TestTheOldestSessionsMakeRoom checks that a group at its session limit ends the oldest sessions, so that new clients
// can write. Writes of the ended sessions must never be applied again, even after a restart.
func TestTheOldestSessionsMakeRoom(t *testing.T) {
	r := newRig(t)
	r.machine.Limits.Sessions = 100
	r.assignShards(t, epoch, 1)
	nthSession := func(i int) SessionID { return SessionID{Client: uint64(i + 1), Birth: epoch + int64(i)} }
	write := func(stamp int64, id SessionID) *Answer {
		return r.applyOne(t, stamp, numbered(0, id, 1, 1, incr("k", 1)))
	}
	for i := range 100 {
		if a := write(epoch+100, nthSession(i)); a.Refused != CodeOK {
			t.Fatalf("session %d: %v %s", i, a.Refused, a.Message)
		}
	}
	newSession := SessionID{Client: 7777, Birth: epoch + 200}
	if a := write(epoch+200, newSession); a.Refused != CodeBusy {
		t.Errorf("while all sessions are young, a new session got %v %s, want BUSY", a.Refused, a.Message)
	}
	laterTime := epoch + 2*sessionAgeMin.Milliseconds()
	if a := write(laterTime, SessionID{Client: 8888, Birth: laterTime}); a.Refused != CodeOK {
		t.Errorf("a new session got %v %s, want OK", a.Refused, a.Message)
	}
	r.restart(t)
	r.machine.Limits.Sessions = 100
	if a := write(laterTime, nthSession(0)); a.Refused != CodeSessionExpired {
		t.Errorf("a retry of the first session got %v %s, want it expired", a.Refused, a.Message)
	}
	if a := r.applyOne(t, laterTime, &Outcome{ID: nthSession(0), Seq: 1}); a.Outcome != OutcomeExpired {
		t.Errorf("the outcome of the first session's write is %+v, want expired", a)
	}
	if a := r.applyOne(t, laterTime, plain(0, get("k"))); a.Results[0].Value == nil || string(a.Results[0].Value) != "101" {
		t.Errorf("the counter is %q, not 101", a.Results[0].Value)
	}
	if sh := r.machine.shards[0]; sh.Ended <= epoch || sh.Ended > laterTime-sessionAgeMin.Milliseconds() {
		t.Errorf("sessions born before %v count as ended at %v, want the first session ended, and no young one", time.UnixMilli(sh.Ended), time.UnixMilli(laterTime))
	}
}

// TestTheOldestAnswersMakeRoom checks that a group ends its oldest sessions when the recorded answers reach their size
// limit. Clients that have gone away block others only while their sessions are young.
func TestTheOldestAnswersMakeRoom(t *testing.T) {
	r := newRig(t)
	r.machine.Limits.AnswerBytes = 100_000
	r.assignShards(t, epoch, 1)
	largePut := put("k", strings.Repeat("x", 10_000))
	largePut.ReturnPrevious = true
	write := func(stamp int64, client uint64) Code {
		return r.applyOne(t, stamp, numbered(0, SessionID{Client: client, Birth: epoch}, 1, 1, largePut)).Refused
	}
	nextClient := uint64(1)
	for ; write(epoch, nextClient) == CodeOK; nextClient++ {
		if nextClient > 100 {
			t.Fatal("there is no limit")
		}
	}
	laterTime := epoch + 2*sessionAgeMin.Milliseconds()
	if code := r.applyOne(t, laterTime, numbered(0, SessionID{Client: nextClient, Birth: laterTime}, 1, 1, largePut)).Refused; code != CodeOK {
		t.Errorf("once the sessions were old enough to end, a new client got %v, want OK", code)
	}
	if code := write(laterTime, 1); code != CodeSessionExpired {
		t.Errorf("a retry of the first client got %v, want it expired", code)
	}
}
