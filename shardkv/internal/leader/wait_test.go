package leader

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/frame"
)

// subjects returns the clients whose own commands are proposed, in the order of the log.
func (w *world) subjects() (all []*client) {
	for _, p := range w.log {
		switch s := p.Subject.(type) {
		case *Request:
			all = append(all, clientOf(s))
		case *resolution:
			all = append(all, clientOf(s.request))
		}
	}
	return all
}

func TestWritesFollowTheReleaseOfTheirKeys(t *testing.T) {
	w := newWorld(t, 1)
	lock := w.prepare(Wait, "a")
	w.settle()
	first, second := w.write("a"), w.write("a", "b")
	if len(w.log) > 0 {
		t.Fatal("a write of a locked key is proposed")
	}
	if release := w.resolve(lock); !slices.Equal(w.subjects(), []*client{release, first, second}) {
		t.Errorf("the log has %v", w.subjects())
	}
}

// TestWritesWaitForAFence: writes of other clients wait for a program that has failed too often because of them.
func TestWritesWaitForAFence(t *testing.T) {
	w := newWorld(t, 1)
	p := w.program(Wait, false, "a")
	for range triesMax {
		w.events[0]() // it runs
		w.write("a")
		w.events[1]() // and is proposed behind the write
		w.events = nil
		w.applyNext()
		w.applyNext()
	}
	fenced, other := w.write("a"), w.write("b")
	if !slices.Equal(w.subjects(), []*client{other}) {
		t.Errorf("the log has %v", w.subjects())
	}
	framed := w.frame("a", "b")
	w.settle()
	if first, rest, _ := frame.CutAnswer(framed.answer.Result.Results[0].Value); len(first) > 0 || len(rest) <= 4 {
		t.Errorf("of a frame, not exactly the command on the fenced key is refused: %q, %q", first, rest)
	}
	if p.answer == nil || !p.answer.Ran || fenced.answer == nil || w.group.Busy() {
		t.Errorf("the program is answered %+v, and the write %+v", p.answer, fenced.answer)
	}
}

// TestAReadOfSeveralKeysHoldsUpLaterLocks: otherwise it might never find all of them free.
func TestAReadOfSeveralKeysHoldsUpLaterLocks(t *testing.T) {
	w := newWorld(t, 1)
	lock := w.prepare(Wait, "a")
	w.settle()
	read := w.send(w.newClient(Read, Wait, "a", "b"), nil)
	w.settle()
	later := w.prepare(Wait, "b")
	if w.settle(); later.answer != nil || read.answer != nil {
		t.Fatal("the read does not wait, or the lock overtakes it")
	}
	w.resolve(lock)
	if w.settle(); later.answer == nil || read.answer == nil {
		t.Error("they do not go on")
	}
}

func TestAClosedGroupRefusesWhatWaits(t *testing.T) {
	w := newWorld(t, 1)
	w.prepare(Wait, "a")
	w.settle()
	w.program(Wait, false, "b")
	waiting := []*client{w.write("a"), w.prepare(Wait, "a"), w.program(Wait, false, "b")}
	w.step(Closed{Err: errLost})
	for _, c := range append(waiting, w.write("a"), w.program(Wait, true, "c")) {
		if c.answer == nil || c.answer.Err != errLost {
			t.Errorf("%s is answered %+v", c.name, c.answer)
		}
	}
}

// copies reports pages to a group whose target does not catch up.
func (w *world) copies(pages int, each time.Duration) {
	for range pages {
		w.pass(each)
		w.step(Copied{Move: 7, Touches: 100})
	}
}

func TestWritesGoOnAtThePaceOfTheTarget(t *testing.T) {
	w := newWorld(t, 1)
	if w.copies(10, 20*time.Millisecond); w.group.Slows() {
		t.Error("they are slowed down at once")
	}
	w.copies(40, 20*time.Millisecond) // 5,000 touches a second, so a request every 800 us
	var all []*client
	for range 3 {
		all = append(all, w.write("a"))
	}
	for i := range all {
		if w.step(MovesChecked{}); !slices.Equal(w.subjects(), all[:i+1]) {
			t.Errorf("after %d intervals the log has %v", i, w.subjects())
		}
		w.now.Time = w.now.Time.Add(800 * time.Microsecond)
	}
	for range paceWaitMax/(800*time.Microsecond) + 2 {
		all = append(all, w.write("a"))
	}
	if why, refused := all[len(all)-1].reason(); !refused || why != Busy {
		t.Error("a request may wait for longer than paceWaitMax")
	}
	if w.pass(paceIdleMin + time.Millisecond); w.group.Slows() {
		t.Error("they wait for a target that asks for nothing")
	}
}

// On a slow link each page takes seconds. Requests must be slowed down all the time, or the move never ends.
func TestASlowTargetSlowsRequestsDown(t *testing.T) {
	w := newWorld(t, 1)
	w.copies(2*pacePagesMin, 5*time.Second)
	if w.pass(5 * time.Second); !w.group.Slows() {
		t.Error("requests do not wait")
	}
	if w.pass(6 * time.Second); w.group.Slows() {
		t.Error("they wait for a target that asks for nothing")
	}
	if w.pass(paceGapMax); w.group.HasMoves() {
		t.Error("it is not forgotten")
	}
}

// TestARequestMayExpireBeforeItArrives: its deadline runs before its first step. A drain would keep locks out for ever.
func TestARequestMayExpireBeforeItArrives(t *testing.T) {
	w := newWorld(t, 1)
	drain := w.newClient(Drain, Wait)
	w.step(Expired{Request: &drain.Request})
	if w.send(drain, nil); w.group.Busy() || len(w.events) > 0 {
		t.Error("a request that is answered goes on")
	}
}

// TestARefusedPrepareLeavesNothing: it has taken its keys in the table, and meets the lock of an earlier leader's entry.
func TestARefusedPrepareLeavesNothing(t *testing.T) {
	w, before := newWorld(t, 1), newWorld(t, 1)
	before.write("c") // so that its clients have other numbers and names
	before.write("c")
	earlier := before.prepare(Wait, "a").Command
	refused := w.prepare(Refuse, "a", "b")
	w.apply(earlier)
	w.applyNext()
	if why, _ := refused.reason(); why != Locked || len(w.group.txns.open) != 1 {
		t.Errorf("it got %+v, and the group has %d transactions", refused.answer, len(w.group.txns.open))
	}
	if write := w.write("b"); !slices.Equal(w.subjects(), []*client{write}) {
		t.Error("a write of its other key waits")
	}
}

func TestAProgramThatExpiresBeforeItArrivesIsRefused(t *testing.T) {
	w := newWorld(t, 1)
	c := w.newClient(Run, Wait)
	c.Program = &Program{Request: &c.Request}
	w.step(Expired{Request: &c.Request, HasQuorum: true})
	if refusal, _ := c.answer.Err.(*Refusal); refusal == nil || refusal.Reason != Busy {
		t.Errorf("got %v, want a refusal without effect", c.answer.Err)
	}
}
