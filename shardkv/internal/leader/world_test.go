package leader

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	ownGroup raft.GroupID = 2
	// otherShard is the shard of the other group in transactions. All keys of the group under test are in shard 0.
	otherShard shardmap.ShardID = 1
)

// errLost is the result of a proposal whose leader was deposed.
var errLost = errors.New("the outcome is not known")

// world is the environment of a Group: a log, the real state machine, and the other groups. Each action in the Group's
// output becomes an event, and the test decides when each event runs.
type world struct {
	t      *testing.T
	random *rand.Rand
	group  *Group
	now    Now
	moves  machine.Moves

	replica *statestore.Replica
	machine *machine.Machine
	index   raft.Index
	// log holds the proposals that are not yet applied.
	log     []Proposal
	events  []func()
	clients []*client
	// lastBatchByKey maps each key to the last batch that ran on it.
	lastBatchByKey map[string]*Batch
	// handedOffTo is the group to which State says that the shard has moved, or 0.
	handedOffTo raft.GroupID
}

// client is the sender of one request. If the request takes effect, it creates a key with the client's name.
type client struct {
	Request
	name    string
	keys    []string
	session machine.Session
	answer  *Answer
	// onAnswer, if set, runs after the response has arrived.
	onAnswer func()
}

func clientOf(r *Request) *client { return r.Caller.(*client) }

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, random: rand.New(rand.NewPCG(seed, 1)), machine: machine.New(ownGroup)}
	w.now = Now{Time: time.UnixMilli(1_700_000_000_000), Term: 1, IsLeader: true}
	w.lastBatchByKey = map[string]*Batch{}
	w.replica = statestore.OpenModel(statestore.NewModel(), nil).Replica(raft.ReplicaKey{Group: ownGroup, Replica: 1})
	w.group = New(ownGroup, w)
	_, err := w.machine.Reload(w.replica)
	w.must(err)
	w.apply(machine.EncodeCommand(&machine.RaiseLevel{Level: protocol.Highest}))
	w.apply(machine.EncodeCommand(&machine.Birth{Generation: 1, Shards: []shardmap.ShardID{0}}))
	return w
}

func (w *world) Moves() *machine.Moves               { return &w.moves }
func (w *world) Moment() int64                       { return w.machine.Moment() }
func (w *world) IsLeaving(shardmap.ShardID) bool     { return false }
func (w *world) Owner(shardmap.ShardID) raft.GroupID { return ownGroup }
func (w *world) ShardOf([]byte) shardmap.ShardID     { return 0 }

func (w *world) State(shardmap.ShardID) (machine.ShardState, raft.GroupID) {
	if w.handedOffTo != 0 {
		return machine.ShardHandedOff, w.handedOffTo
	}
	return machine.ShardOwned, 0
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) enqueue(event func()) { w.events = append(w.events, event) }

func (w *world) step(in Input) {
	var out Output
	w.group.Step(w.now, in, &out)
	w.log = append(w.log, out.Proposals...)
	for _, b := range out.BatchesToPublish {
		w.enqueue(func() { w.publish(b) })
	}
	for _, a := range out.Answers {
		c := clientOf(a.Request)
		if c.answer != nil {
			w.t.Fatalf("%s is answered with %+v, and again with %+v", c.name, c.answer, a)
		}
		c.answer = &a
		if c.onAnswer != nil {
			w.enqueue(c.onAnswer)
		}
	}
	for _, r := range out.ReadyRequests {
		w.enqueue(func() { w.read(clientOf(r)) })
	}
	for _, m := range out.Messages {
		w.enqueue(func() { w.reply(m) })
	}
	for _, b := range out.BatchesToRun {
		w.enqueue(func() { w.run(b) })
	}
	for _, c := range w.clients {
		if c.IfHeld != Wait && w.group.isInTable(&c.Request) && !c.waiter.waitsForShard {
			w.t.Fatalf("%s waits for a lock, although its policy is %d", c.name, c.IfHeld)
		}
	}
}

// apply commits a command.
func (w *world) apply(command []byte) *machine.Answer {
	w.index++
	b, results := w.replica.NewBatch(), make([]any, 1)
	e := machine.Entry{Index: w.index, Term: 1, Stamp: w.now.Time.UnixMilli(), Commands: [][]byte{command},
		Waited: true}
	w.must(w.machine.Apply(b, e, results))
	w.machine.Finish(b)
	b.SetApplied(w.index, 1, raft.Membership{})
	w.must(b.Commit())
	update := w.machine.Committed(w.index)
	w.step(EntriesCommitted{Changes: &update.Txns})
	return results[0].(*machine.Answer)
}

// applyNext completes the oldest proposal. If the replica no longer leads, the proposal may or may not commit, and its
// result is errLost.
func (w *world) applyNext() {
	p := w.log[0]
	w.log = w.log[1:]
	if w.now.IsLeader {
		w.step(ProposalApplied{Subject: p.Subject, Result: w.apply(p.Command)})
		return
	}
	if w.random.IntN(2) == 0 {
		w.apply(p.Command)
	}
	w.step(ProposalApplied{Subject: p.Subject, Err: errLost})
}

// lookUp returns the version of a key, or 0 if it does not exist, and whether the key is locked.
func (w *world) lookUp(key string) (version uint64, locked bool) {
	view, err := w.replica.View()
	w.must(err)
	defer view.Close()
	shard, err := machine.ReadShard(view, 0)
	w.must(err)
	record, _, err := machine.ReadKey(view, 0, shard.Incarnation, []byte(key))
	w.must(err)
	q := machine.Query{Compares: []machine.Compare{machine.Exists([]byte(key))}}
	err = q.EachLockedKey(view, machine.Copy{Incarnation: shard.Incarnation}, func([]byte) bool {
		locked = true
		return false
	})
	w.must(err)
	return record.Version, locked
}

func (c *client) part() machine.TxnPart {
	var p machine.TxnPart
	for _, key := range append(slices.Clone(c.keys), c.name) {
		p.Ops = append(p.Ops, machine.Op{Kind: machine.OpPut, Key: []byte(key), Value: []byte(c.name)})
	}
	return p
}

func (w *world) read(c *client) {
	w.step(ViewTaken{Request: &c.Request})
	for _, key := range c.keys {
		if _, locked := w.lookUp(key); locked {
			lock, keys := w.group.LockOn(0, []byte(key), w.index), []machine.TxnPart{c.part()}
			w.step(LockFound{Request: &c.Request, Lock: lock, IsSingleKey: len(c.keys) == 1, Keys: keys})
			return
		}
	}
	if c.answer == nil {
		c.answer = &Answer{Result: new(machine.Answer)}
	}
	w.step(RequestEnded{Request: &c.Request})
}

// run runs a batch in which each program reads and writes its keys. A later event delivers the result.
func (w *world) run(b *Batch) {
	var donePrograms []*Program
	entry := &machine.ProgramBatch{Parts: make([]machine.TxnPart, 1)}
	for _, p := range b.Programs {
		c := clientOf(p.Request)
		for _, key := range c.keys {
			if other := w.lastBatchByKey[key]; other != nil && other != b && other.holder.IsHeld() {
				w.t.Fatalf("two batches use %s", key)
			}
			w.lastBatchByKey[key] = b
		}
		if !p.Begin() {
			continue
		}
		for _, key := range c.keys {
			version, _ := w.lookUp(key)
			entry.Parts[0].Compares = append(entry.Parts[0].Compares, machine.VersionIs([]byte(key), version))
		}
		entry.Parts[0].Ops = append(entry.Parts[0].Ops, c.part().Ops...)
		entry.Programs = append(entry.Programs, machine.ProgramAnswer{Session: c.session, Compared: true})
		p.Answer = &machine.Answer{Compared: true}
		donePrograms = append(donePrograms, p)
	}
	w.enqueue(func() {
		b.DonePrograms = donePrograms
		w.step(BatchRan{Batch: b, Entry: entry, Command: machine.EncodeCommand(entry)})
	})
}

func (w *world) publish(b *Batch) {
	for _, p := range b.DonePrograms {
		if p.HasMessages {
			w.enqueue(func() { w.step(PubSubDelivered{Request: p.Request}) })
		}
	}
	w.step(PubSubSent{Batch: b})
}

// reply responds on behalf of another group; one message in four fails. As a home it always reports a commit. So if a
// refused Prepare has left a lock behind, its write takes effect, and the test notices.
func (w *world) reply(m Message) {
	in := ReplyReceived{Message: m}
	if w.random.IntN(4) > 0 {
		in.Reply = &Reply{Verdict: machine.VerdictComparesHold, Results: "results"}
	}
	w.step(in)
}

// newClient returns a client whose request is not sent yet.
func (w *world) newClient(kind Kind, ifHeld Policy, keys ...string) *client {
	c := &client{name: fmt.Sprint("client ", len(w.clients)), keys: keys}
	c.Request = Request{Caller: c, Kind: kind, IfHeld: ifHeld}
	id := machine.SessionID{Client: uint64(1 + len(w.clients)), Birth: w.now.Time.UnixMilli()}
	c.session = machine.Session{ID: id, Seq: 1, Lowest: 1}
	w.clients = append(w.clients, c)
	return c
}

func (w *world) send(c *client, command machine.Command) *client {
	if command != nil {
		c.Command = machine.EncodeCommand(command)
	}
	w.step(RequestArrived{Request: &c.Request, Command: command})
	return c
}

func (w *world) write(keys ...string) *client {
	c := w.newClient(Write, Wait, keys...)
	return w.send(c, &machine.Write{Session: c.session, Ops: c.part().Ops})
}

// frame sends a frame with a put for each key.
func (w *world) frame(keys ...string) *client {
	c := w.newClient(Write, Skip, keys...)
	var commands []byte
	for _, key := range keys {
		put := frame.Op{Kind: frame.Put, Key: []byte(key)}
		commands = frame.End(put.Append(frame.Begin(commands, frame.Head{Kind: frame.Writes})), len(commands))
	}
	return w.send(c, &machine.Frame{Session: c.session, Commands: commands})
}

// decide sends a Decide: a write that may be split, or the home's step of a transaction with another group.
func (w *world) decide(kind Kind, ifHeld Policy, keys ...string) *client {
	c := w.newClient(kind, ifHeld, keys...)
	command := &machine.Decide{Session: c.session, Verdict: machine.VerdictComparesHold, Parts: []machine.TxnPart{c.part()}}
	if kind == Txn {
		c.Txn = &TxnOptions{WantsResults: w.random.IntN(2) == 0}
		command.Participants = []machine.TxnNumber{txnNumberOf(otherShard, c.session)}
	}
	return w.send(c, command)
}

func (w *world) prepare(ifHeld Policy, keys ...string) *client {
	c := w.newClient(Txn, ifHeld, keys...)
	c.Txn = new(TxnOptions)
	home := txnNumberOf(otherShard, c.session)
	return w.send(c, &machine.Prepare{Session: c.session, Home: home, Parts: []machine.TxnPart{c.part()}})
}

// resolve commits what a client has prepared.
func (w *world) resolve(preparingClient *client) *client {
	c := w.newClient(Txn, Wait)
	c.Txn = new(TxnOptions)
	return w.send(c, &machine.Resolve{Number: txnNumberOf(0, preparingClient.session), Verdict: machine.VerdictComparesHold})
}

// program sends a request that runs Redis commands on the given keys.
func (w *world) program(ifHeld Policy, lengthy bool, keys ...string) *client {
	c := w.newClient(RunProgram, ifHeld, keys...)
	c.Program = &Program{Request: &c.Request, Session: c.session, IsLengthy: lengthy, HasMessages: w.random.IntN(4) == 0}
	for _, key := range keys {
		c.Program.AddKey([]byte(key))
	}
	return w.send(c, nil)
}

// runOneEvent runs a random event, or applies a proposal. It returns false if there is nothing to do.
func (w *world) runOneEvent() bool {
	switch n := len(w.events); {
	case len(w.log) > 0 && w.random.IntN(n+1) == 0:
		w.applyNext()
	case n > 0:
		i := w.random.IntN(n)
		event := w.events[i]
		w.events = slices.Delete(w.events, i, i+1)
		event()
	default:
		return false
	}
	return true
}

// runPending runs events and applies proposals until none is left, without advancing time.
func (w *world) runPending() {
	for n := 0; w.runOneEvent(); n++ {
		if n > 100_000 {
			w.t.Fatal("the group still produces events after 100,000 steps")
		}
	}
}

func (w *world) advance(d time.Duration) {
	w.now.Time = w.now.Time.Add(d)
	w.step(Tick{})
	w.step(MovesChecked{})
}

// setArriving begins or ends the import of the shard.
func (w *world) setArriving(arriving bool) {
	w.moves = machine.Moves{}
	if arriving {
		w.moves.Imports = []machine.ImportStatus{{Record: machine.ShardRecord{State: machine.ShardImporting}}}
	}
}

// reason returns why a client was refused.
func (c *client) reason() (reason Reason, isRefused bool) {
	var r *Refusal
	if c.answer == nil || !errors.As(c.answer.Err, &r) {
		return 0, false
	}
	return r.Reason, true
}
