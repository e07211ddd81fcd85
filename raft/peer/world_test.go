package peer

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestNumbersOfCommands steps three replicas by hand, without time, goroutines or a network. Calls arrive in any order,
// twice or never. Peers crash before and after saves, take snapshots at any time, and apply late. All peers must apply
// the commands in the same order, with the indexes that Start returned.
func TestNumbersOfCommands(t *testing.T) {
	t.Parallel()
	var seen coverage
	steps := size.Choose(t, 200, 600)
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t, 3)
		actions := []func(*rapid.T){
			w.tick, w.forceCampaign, w.start, w.start, w.start, w.deliver, w.deliver, w.deliver, w.deliver,
			w.deliverAll, w.deliverAll, w.deliverAll, w.snapshot, w.snapshot, w.snapshot, w.crash, w.disconnect, w.depose,
		}
		for range steps {
			rapid.SampledFrom(actions).Draw(t, "action")(t)
			w.checkInvariants()
		}
		seen.add(&w.coverage)
	})
	if seen.asPromised == 0 || seen.installed == 0 || seen.replaced == 0 || seen.restored == 0 {
		t.Fatalf("the test did not cover all cases: %+v", seen)
	}
	t.Logf("%+v", seen)
}

// coverage counts the events that the test must cover.
type coverage struct {
	// asPromised counts the commands that were applied with the index that Start returned.
	asPromised int
	// installed counts the snapshots received from a leader.
	installed int
	// replaced counts the turns that replaced entries.
	replaced int
	// restored counts the starts from a snapshot.
	restored int
}

func (h *coverage) add(o *coverage) {
	h.asPromised += o.asPromised
	h.installed += o.installed
	h.replaced += o.replaced
	h.restored += o.restored
}

// world is a group of replicas, their disks, and the calls between them.
type world struct {
	t        *rapid.T
	machines []*machine
	calls    []call
	// log holds command n at index n-1, as the first peer applied it.
	log []string
	// promisedIndexes maps each command to the index that Start returned.
	promisedIndexes map[string]int
	// snapshots maps a command's index to the snapshot taken there.
	snapshots map[int]*snapshot
	serial    int
	// disconnected is the disconnected peer, or -1.
	disconnected int
	coverage     coverage
}

// machine is one peer: the replica, what it has saved and what it has applied.
type machine struct {
	rp       *replica
	state    []byte
	snapshot []byte
	applied  int
}

// call is a request in transit or, if the field reply is set, the reply to
// that request in transit.
type call struct {
	args  DeliverArgs
	reply *DeliverReply
}

func newWorld(t *rapid.T, n int) *world {
	w := &world{t: t, promisedIndexes: make(map[string]int), snapshots: make(map[int]*snapshot), disconnected: -1}
	for range n {
		w.machines = append(w.machines, &machine{})
	}
	for i := range n {
		w.open(i)
	}
	return w
}

func (w *world) open(i int) {
	m := w.machines[i]
	rp, err := openReplica(len(w.machines), i, func(n int) int { return rapid.IntRange(0, n-1).Draw(w.t, "chance") }, m.state, m.snapshot)
	if err != nil {
		w.t.Fatalf("peer %d cannot open its state: %v", i, err)
	}
	m.rp = rp
	m.applied = rp.snapshot.commandCount
	if m.applied > 0 {
		w.coverage.restored++
	}
}

func (w *world) pick(t *rapid.T) int { return rapid.IntRange(0, len(w.machines)-1).Draw(t, "peer") }

func (w *world) tick(t *rapid.T) {
	i := w.pick(t)
	w.machines[i].rp.tick()
	w.runTurns(i, 0 /* no crash */)
}

// forceCampaign ticks a peer for the longest election timeout, so that it campaigns unless it is the leader.
func (w *world) forceCampaign(t *rapid.T) {
	i := w.pick(t)
	for range 2 * electionTicks {
		w.machines[i].rp.tick()
	}
	w.runTurns(i, 0 /* no crash */)
}

func (w *world) start(t *rapid.T) {
	i := w.pick(t)
	for range rapid.IntRange(1, 3).Draw(t, "commands") {
		w.startAt(i)
	}
	// Sometimes more inputs arrive before the turn.
	if rapid.Bool().Draw(t, "turn") {
		w.runTurns(i, 0 /* no crash */)
	}
}

func (w *world) startAt(i int) {
	w.serial++
	command := fmt.Sprint("command ", w.serial)
	if n, ok := w.machines[i].rp.start([]byte(command)); ok {
		w.promisedIndexes[command] = n
	}
}

// deliver picks a random call. It delivers the call, drops it, or delivers it and keeps a duplicate.
func (w *world) deliver(t *rapid.T) {
	if len(w.calls) == 0 {
		return
	}
	k := rapid.IntRange(0, len(w.calls)-1).Draw(t, "call")
	c := w.calls[k]
	// Fate 0 keeps a duplicate, and fate 1 drops the call.
	fate := rapid.IntRange(0, 9).Draw(t, "fate")
	if fate > 0 {
		w.calls = slices.Delete(w.calls, k, k+1)
	}
	if fate != 1 {
		w.deliverCall(c)
	}
}

// disconnect disconnects a peer, or reconnects it.
func (w *world) disconnect(t *rapid.T) {
	w.disconnected = rapid.IntRange(-1, len(w.machines)-1).Draw(t, "away")
}

// depose disconnects a peer and starts a command there, which it accepts if it
// is the leader. Meanwhile another peer is elected and accepts a command too.
// When all are connected again, the first leader's command is lost.
func (w *world) depose(t *rapid.T) {
	i := w.pick(t)
	w.deliverAll(t)
	w.disconnected = i
	w.startAt(i)
	w.runTurns(i, 0 /* no crash */)
	other := (i + 1) % len(w.machines)
	for range 2 * electionTicks {
		w.machines[other].rp.tick()
	}
	w.runTurns(other, 0 /* no crash */)
	w.deliverAll(t)
	w.startAt(other)
	w.runTurns(other, 0 /* no crash */)
	w.deliverAll(t)
	w.disconnected = -1
}

// deliverAll delivers calls in order until none is left, but at most 1000.
func (w *world) deliverAll(*rapid.T) {
	for n := 0; len(w.calls) > 0 && n < 1000; n++ {
		c := w.calls[0]
		w.calls = w.calls[1:]
		w.deliverCall(c)
	}
}

func (w *world) deliverCall(c call) {
	i := c.args.To
	if w.disconnected == c.args.To || w.disconnected == c.args.From {
		return
	}
	if c.reply != nil {
		i = c.args.From
		w.machines[i].rp.handleResult(c.args.To, &c.args, c.reply, true /* ok */)
		w.runTurns(i, 0 /* no crash */)
		return
	}
	rp := w.machines[i].rp
	if !rp.isValidCall(&c.args) {
		w.t.Fatalf("peer %d refuses a correct call: %+v", i, c.args)
	}
	waiter := rp.deliver(&c.args)
	w.runTurns(i, 0 /* no crash */)
	select {
	case <-waiter.done:
		w.calls = append(w.calls, call{c.args, &waiter.reply})
	default:
		w.t.Fatalf("peer %d has nothing to do and does not answer", i)
	}
}

// These are the points in a turn at which a peer may crash. 0 means no crash, and crashPointEnd only ends the list.
const (
	crashBeforeSave = 1 + iota
	crashAfterSave
	crashPointEnd
)

// crash crashes a peer and restarts it. If the peer has work, the crash comes in the middle of its next turn.
func (w *world) crash(t *rapid.T) {
	i := w.pick(t)
	rp := w.machines[i].rp
	rp.tick()
	_, _ = rp.start([]byte("at the end"))
	w.runTurns(i, rapid.IntRange(crashBeforeSave, crashPointEnd-1).Draw(t, "crash point"))
	if w.machines[i].rp == rp {
		w.open(i)
	}
}

// runTurns runs a peer's turns as Raft.loop does.
func (w *world) runTurns(i, crashPoint int) {
	m := w.machines[i]
	for n := 0; m.rp.hasWork(); n++ {
		if n > 1000 {
			w.t.Fatalf("peer %d: never runs out of turns", i)
		}
		oldEntries := slices.Clone(m.rp.log.entries)
		t := m.rp.turn()
		if n := len(oldEntries); n > 0 {
			if term, err := m.rp.log.Term(oldEntries[n-1].Index); err == nil && term != oldEntries[n-1].Term {
				w.coverage.replaced++
			}
		}
		for _, o := range t.requests {
			w.calls = append(w.calls, call{args: DeliverArgs{From: i, To: o.to, Requests: []Request{o.request}}})
		}
		if crashPoint == crashBeforeSave {
			w.open(i)
			return
		}
		if t.save {
			m.state, m.snapshot = slices.Clone(t.state), slices.Clone(t.snapshot)
		}
		if crashPoint == crashAfterSave {
			w.open(i)
			return
		}
		if t.save {
			m.rp.reportSaved(&t)
		}
		for k := range t.deliveries {
			w.apply(i, &t.deliveries[k])
		}
		for _, waiter := range t.releasedWaiters {
			close(waiter.done)
		}
	}
}

// apply handles what a peer hands out, as the applier does.
func (w *world) apply(i int, d *delivery) {
	m := w.machines[i]
	if s := d.snapshot; s != nil {
		if want := w.snapshots[s.commandCount]; want == nil || string(want.data) != string(s.data) || want.index != s.index || want.term != s.term {
			w.t.Fatalf("peer %d gets a snapshot at %d that no peer has taken: %+v", i, s.commandCount, s)
		}
		if s.commandCount <= m.applied {
			w.t.Fatalf("peer %d gets a snapshot at %d after command %d", i, s.commandCount, m.applied)
		}
		m.applied = s.commandCount
		w.coverage.installed++
	}
	if d.snapshot == nil && d.commandsBefore != m.applied {
		w.t.Fatalf("peer %d gets the commands after %d, but has applied %d", i, d.commandsBefore, m.applied)
	}
	for _, e := range d.entries {
		if e.Kind == raft.EntryCommand {
			m.applied++
			w.check(i, m.applied, string(e.Data))
		}
	}
	if rapid.IntRange(0, 3).Draw(w.t, "late") > 0 {
		m.rp.core.Applied(d.through)
	}
}

func (w *world) check(i, n int, command string) {
	if n == len(w.log)+1 {
		w.log = append(w.log, command)
	}
	if w.log[n-1] != command {
		w.t.Fatalf("peer %d applies %q as command %d, another applied %q", i, command, n, w.log[n-1])
	}
	if promised, ok := w.promisedIndexes[command]; ok {
		w.coverage.asPromised++
		if promised != n {
			w.t.Fatalf("Start gave %q the number %d, it is applied as %d", command, promised, n)
		}
	}
}

func (w *world) snapshot(t *rapid.T) {
	i := w.pick(t)
	m := w.machines[i]
	n := rapid.IntRange(0, m.applied+1).Draw(t, "through")
	data := fmt.Appendf(nil, "state %d", n)
	previousIndex := m.rp.snapshot.commandCount
	ok := m.rp.compact(n, data)
	if ok != (n > previousIndex && n <= m.applied) {
		t.Fatalf("peer %d has a snapshot at %d and has applied %d; compact returned %t for command %d", i, previousIndex, m.applied, ok, n)
	}
	if !ok {
		return
	}
	w.snapshots[n] = m.rp.snapshot
	w.runTurns(i, 0 /* no crash */)
	if m.rp.log.base != m.rp.snapshot.index || string(m.snapshot) != string(data) {
		t.Fatalf("peer %d: the log begins after %d, the snapshot is at %d", i, m.rp.log.base, m.rp.snapshot.index)
	}
}

func (w *world) checkInvariants() {
	for i, m := range w.machines {
		if err := m.rp.core.CheckInvariants(); err != nil {
			w.t.Fatalf("peer %d: %v", i, err)
		}
		if through := m.rp.log.baseCommands; through != m.rp.snapshot.commandCount {
			w.t.Fatalf("peer %d: the log begins after command %d, the snapshot is at %d", i, through, m.rp.snapshot.commandCount)
		}
	}
}
