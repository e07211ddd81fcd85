package machine

import (
	"strings"
	"testing"
	"time"
)

// TestTheOldestSessionsMakeRoom checks that new clients can write when the group has its
// maximum of sessions. Writes of the ended sessions must never be applied again, also after a
// move or a restart.
func TestTheOldestSessionsMakeRoom(t *testing.T) {
	r := newRig(t)
	r.machine.Limits.Sessions = 100
	r.born(t, epoch, 1)
	bornAt := func(i int) SessionID { return SessionID{Client: uint64(i + 1), Birth: epoch + int64(i)} }
	write := func(at int64, id SessionID) *Answer { return r.one(t, at, numbered(0, id, 1, 1, incr("k", 1))) }
	for i := range 100 {
		if a := write(epoch+100, bornAt(i)); a.Refused != CodeOK {
			t.Fatalf("session %d: %v %s", i, a.Refused, a.Message)
		}
	}
	young := SessionID{Client: 7777, Birth: epoch + 200}
	if a := write(epoch+200, young); a.Refused != CodeBusy {
		t.Errorf("while all are young a new one is answered %v %s", a.Refused, a.Message)
	}
	later := epoch + 2*sessionAgeMin.Milliseconds()
	if a := write(later, SessionID{Client: 8888, Birth: later}); a.Refused != CodeOK {
		t.Errorf("a new one is answered %v %s", a.Refused, a.Message)
	}
	r.restart(t)
	r.machine.Limits.Sessions = 100
	if a := write(later, bornAt(0)); a.Refused != CodeSessionExpired {
		t.Errorf("the first comes again and is answered %v %s", a.Refused, a.Message)
	}
	if a := r.one(t, later, &Outcome{ID: bornAt(0), Seq: 1}); a.Outcome != OutcomeExpired {
		t.Errorf("what became of it is answered %+v", a)
	}
	if a := r.one(t, later, plain(0, get("k"))); a.Results[0].Value == nil || string(a.Results[0].Value) != "101" {
		t.Errorf("the counter is %q, not 101", a.Results[0].Value)
	}
	if sh := r.machine.shards[0]; sh.Ended <= epoch || sh.Ended > later-sessionAgeMin.Milliseconds() {
		t.Errorf("those born before %v are ended, at %v", time.UnixMilli(sh.Ended), time.UnixMilli(later))
	}
}

// TestTheOldestAnswersMakeRoom checks the same for the size of answers. Clients that have gone
// block others only as long as their sessions are young.
func TestTheOldestAnswersMakeRoom(t *testing.T) {
	r := newRig(t)
	r.machine.Limits.AnswerBytes = 100_000
	r.born(t, epoch, 1)
	large := put("k", strings.Repeat("x", 10_000))
	large.Previous = true
	write := func(at int64, client uint64) Code {
		return r.one(t, at, numbered(0, SessionID{Client: client, Birth: epoch}, 1, 1, large)).Refused
	}
	full := uint64(1)
	for ; write(epoch, full) == CodeOK; full++ {
		if full > 100 {
			t.Fatal("there is no limit")
		}
	}
	later := epoch + 2*sessionAgeMin.Milliseconds()
	if code := r.one(t, later, numbered(0, SessionID{Client: full, Birth: later}, 1, 1, large)).Refused; code != CodeOK {
		t.Errorf("later a new client is answered %v", code)
	}
	if code := write(later, 1); code != CodeSessionExpired {
		t.Errorf("the first client comes again and is answered %v", code)
	}
}
