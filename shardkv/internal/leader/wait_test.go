package leader

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
)

// proposedClients returns the clients whose own commands are proposed, in the order of the log.
func (w *world) proposedClients() (clients []*client) {
	for _, p := range w.log {
		switch s := p.Subject.(type) {
		case *Request:
			clients = append(clients, clientOf(s))
		case *resolution:
			clients = append(clients, clientOf(s.request))
		}
	}
	return clients
}

func TestWritesFollowTheReleaseOfTheirKeys(t *testing.T) {
	w := newWorld(t, 1)
	lock := w.prepare(Wait, "a")
	w.runPending()
	firstWrite, secondWrite := w.write("a"), w.write("a", "b")
	if len(w.log) > 0 {
		t.Fatal("a write of a locked key is proposed")
	}
	if release := w.resolve(lock); !slices.Equal(w.proposedClients(), []*client{release, firstWrite, secondWrite}) {
		t.Errorf("the log has %v, want the release and then both writes", w.proposedClients())
	}
}

// TestWritesWaitForAFence checks that other clients' writes wait for a program (Redis commands that run together)
// that has failed too often because of them.
func TestWritesWaitForAFence(t *testing.T) {
	w := newWorld(t, 1)
	p := w.program(Wait, false /* lengthy */, "a")
	for range conflictsBeforeFence {
		w.events[0]() // The program runs.
		w.write("a")
		w.events[1]() // The program is proposed after the write.
		w.events = nil
		w.applyNext()
		w.applyNext()
	}
	fencedWrite, otherWrite := w.write("a"), w.write("b")
	if !slices.Equal(w.proposedClients(), []*client{otherWrite}) {
		t.Errorf("the log has %v, want only the write of the key without a fence", w.proposedClients())
	}
	frameClient := w.frame("a", "b")
	w.runPending()
	if firstAnswer, rest, _ := frame.CutAnswer(frameClient.answer.Result.Results[0].Value); len(firstAnswer) > 0 || len(rest) <= 4 {
		t.Errorf("got the results %q and %q, want only the command on the fenced key refused", firstAnswer, rest)
	}
	if p.answer == nil || !p.answer.IsFromRun || fencedWrite.answer == nil || w.group.IsBusy() {
		t.Errorf("the program got %+v, and the write %+v; want both answered, and an idle group", p.answer, fencedWrite.answer)
	}
}

// TestAReadOfSeveralKeysHoldsUpLaterLocks checks that later locks queue behind a read of several keys. Otherwise the
// read might never find all its keys free.
func TestAReadOfSeveralKeysHoldsUpLaterLocks(t *testing.T) {
	w := newWorld(t, 1)
	lock := w.prepare(Wait, "a")
	w.runPending()
	read := w.send(w.newClient(Read, Wait, "a", "b"), nil)
	w.runPending()
	laterLock := w.prepare(Wait, "b")
	w.runPending()
	if laterLock.answer != nil || read.answer != nil {
		t.Fatal("the read does not wait, or the lock overtakes it")
	}
	w.resolve(lock)
	w.runPending()
	if laterLock.answer == nil || read.answer == nil {
		t.Error("the read or the later lock still waits")
	}
}

func TestAClosedGroupRefusesWhatWaits(t *testing.T) {
	w := newWorld(t, 1)
	w.prepare(Wait, "a")
	w.runPending()
	w.program(Wait, false /* lengthy */, "b")
	waitingClients := []*client{w.write("a"), w.prepare(Wait, "a"), w.program(Wait, false /* lengthy */, "b")}
	w.step(GroupClosed{Err: errLost})
	for _, c := range append(waitingClients, w.write("a"), w.program(Wait, true /* lengthy */, "c")) {
		if c.answer == nil || c.answer.Err != errLost {
			t.Errorf("%s got %+v, want the error with which the group was closed", c.name, c.answer)
		}
	}
}

// reportPages reports copied pages to the group, as for a target that does not catch up.
// Each page covers 100 changes.
func (w *world) reportPages(pages int, interval time.Duration) {
	for range pages {
		w.advance(interval)
		w.step(PageCopied{Move: 7, Touches: 100})
	}
}

func TestWritesGoOnAtThePaceOfTheTarget(t *testing.T) {
	w := newWorld(t, 1)
	w.reportPages(10, 20*time.Millisecond)
	if w.group.IsThrottling() {
		t.Error("writes are throttled too early")
	}
	// The target copies 5,000 changes per second, which allows one request every 800 µs.
	w.reportPages(40, 20*time.Millisecond)
	var writes []*client
	for range 3 {
		writes = append(writes, w.write("a"))
	}
	for i := range writes {
		w.step(MovesChecked{})
		if !slices.Equal(w.proposedClients(), writes[:i+1]) {
			t.Errorf("after %d intervals the log has %v, want one more write for each interval", i, w.proposedClients())
		}
		w.now.Time = w.now.Time.Add(800 * time.Microsecond)
	}
	for range paceWaitMax/(800*time.Microsecond) + 2 {
		writes = append(writes, w.write("a"))
	}
	if reason, isRefused := writes[len(writes)-1].reason(); !isRefused || reason != Busy {
		t.Error("a request may wait for longer than paceWaitMax")
	}
	w.advance(paceIdleMin + time.Millisecond)
	if w.group.IsThrottling() {
		t.Error("writes are still throttled although the target is idle")
	}
}

// TestASlowTargetSlowsRequestsDown simulates a slow link, on which each page takes seconds. Requests must stay
// throttled between pages, or the move never ends.
func TestASlowTargetSlowsRequestsDown(t *testing.T) {
	w := newWorld(t, 1)
	w.reportPages(2*pacePagesMin, 5*time.Second)
	w.advance(5 * time.Second)
	if !w.group.IsThrottling() {
		t.Error("requests are not throttled between two pages of a slow target")
	}
	w.advance(6 * time.Second)
	if w.group.IsThrottling() {
		t.Error("writes are still throttled although the target is idle")
	}
	w.advance(paceGapMax)
	if w.group.HasMoves() {
		t.Error("the group still tracks the idle move")
	}
}

// TestARequestMayExpireBeforeItArrives lets a request time out before its first step. The group must then ignore it,
// because a drain would block locks forever.
func TestARequestMayExpireBeforeItArrives(t *testing.T) {
	w := newWorld(t, 1)
	drain := w.newClient(Drain, Wait)
	w.step(RequestExpired{Request: &drain.Request})
	w.send(drain, nil)
	if w.group.IsBusy() || len(w.events) > 0 {
		t.Error("an expired request is still processed")
	}
}

// TestARefusedPrepareLeavesNothing lets a PREPARE take its keys in the lock table. The state machine then refuses it,
// because an earlier leader's entry has locked one of them. The refused PREPARE must release its keys.
func TestARefusedPrepareLeavesNothing(t *testing.T) {
	w, previousLeader := newWorld(t, 1), newWorld(t, 1)
	// Send two writes first, so that the clients of the two worlds get different numbers and names.
	previousLeader.write("c")
	previousLeader.write("c")
	earlierCommand := previousLeader.prepare(Wait, "a").Command
	refusedPrepare := w.prepare(Refuse, "a", "b")
	w.apply(earlierCommand)
	w.applyNext()
	if reason, _ := refusedPrepare.reason(); reason != Locked || len(w.group.txns.byNumber) != 1 {
		t.Errorf("the Prepare got %+v, and the group has %d transactions; want the refusal Locked and 1", refusedPrepare.answer, len(w.group.txns.byNumber))
	}
	if write := w.write("b"); !slices.Equal(w.proposedClients(), []*client{write}) {
		t.Error("a write of the refused Prepare's other key still waits")
	}
}

func TestAProgramThatExpiresBeforeItArrivesIsRefused(t *testing.T) {
	w := newWorld(t, 1)
	c := w.newClient(RunProgram, Wait)
	c.Program = &Program{Request: &c.Request}
	w.step(RequestExpired{Request: &c.Request, HasQuorum: true})
	if refusal, _ := c.answer.Err.(*Refusal); refusal == nil || refusal.Reason != Busy {
		t.Errorf("got %v, want a refusal without effect", c.answer.Err)
	}
}
