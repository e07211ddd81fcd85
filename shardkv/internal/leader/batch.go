package leader

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Programs run in batches. A batch is one log command.
//
// Programs that name the same keys run in one batch, one after another, in the order of arrival. Later ones wait until
// the batch is committed, and then run together. So a key that all programs use costs one log write for all that wait,
// and programs on other keys do not wait for it.
//
// A batch holds its keys in a lock table that has no other holders. A program may use keys that it does not name. If
// another batch holds one of them, the program waits for that batch and runs again. No program waits while its own
// batch runs, so there is no deadlock.

// Limits of a batch.
const (
	programsAtOnce     = limits.EntryProgramsMax
	programBytesAtOnce = 1 << 20 // a single program may have more
)

// programs are those of a group that run or wait for their turn.
type programs struct {
	keys    table
	homes   shardmap.Homes // of programs that other groups run on keys of this one
	lengthy int            // how many batches are
	// lengthyMayWait is true from when a lengthy program enters a queue until all queues are empty.
	lengthyMayWait bool
}

// Batch is a set of programs that take effect together. While it runs, its lists belong to the caller.
type Batch struct {
	Caller   any        // for the caller
	Programs []*Program // in their order
	Done     []*Program // they take effect with the entry, or were refused; set by the caller
	Again    []*Program // they run again in a later batch

	holder    holder
	lengthy   bool                  // one of its programs is, or uses other groups
	entry     *machine.ProgramBatch // after Ran
	ifFull    []byte                // its command, if that may be proposed again for lack of disk space
	inquiries int                   // under way
}

func newBatch() *Batch {
	b := new(Batch)
	b.holder.Owner.batch = b
	return b
}

// add makes a program part of a batch that has not begun. The first one starts it.
func (g *Group) add(b *Batch, r *Request) {
	r.state = running
	p := r.Program
	p.hasRun = p.claim.Swap(unclaimed) == begun || p.hasRun
	if p.isLengthy() && !b.lengthy {
		b.lengthy = true
		g.programs.lengthy++
	}
	if b.Programs = append(b.Programs, p); len(b.Programs) == 1 {
		g.out.Runs = append(g.out.Runs, b)
	}
}

// ofFrames keeps frames and other programs in different batches, because they take effect in different ways.
const ofFrames locks.Class = 1

// queue lets a program lock the keys that it names, for a batch of its own or for one that can take it. A program that
// runs again keeps its position, and is not refused for lack of room.
func (g *Group) queue(r *Request, again bool) {
	p, b := r.Program, newBatch()
	if p.waiter == nil {
		p.waiter = newWaiter(r, locks.Lock)
	}
	if waiting, _ := g.programs.keys.Size(); p.isLengthy() || waiting == 0 {
		g.programs.lengthyMayWait = p.isLengthy()
	}
	if p.IsFrame() {
		g.skipParts(p)
	}
	w := p.waiter
	w.Locks, w.Alone, w.Keys = &b.holder, p.Alone, locks.Once(appendKeys(make([]locks.Key, 0, len(p.Keys)), p))
	b.holder.Keys = slices.Clone(w.Keys)
	if p.IsFrame() {
		w.Class, b.holder.Class = ofFrames, ofFrames
	}
	if !p.Alone {
		b.holder.Vacancies, b.holder.VacantBytes = programsAtOnce-1, programBytesAtOnce-r.Bytes
	}
	switch outcome, _ := g.programs.keys.Enter(&w.queued, again || hasRoom(&g.programs.keys, w)); outcome {
	case locks.Admitted:
		g.add(w.Locks.Owner.batch, r)
		w.Locks.Vacancies = 0
	case locks.Refused:
		g.fail(r, refusal(Busy, "too many commands wait for the same keys"))
	}
}

func appendKeys(keys []locks.Key, p *Program) []locks.Key {
	for _, key := range p.Keys {
		keys = append(keys, locks.Key{Name: string(key)})
	}
	return keys
}

// startBatches starts the batches of programs that the table has admitted together.
func (g *Group) startBatches(admitted []*queued) {
	for _, w := range admitted {
		g.add(w.Locks.Owner.batch, w.Owner.request)
	}
	for _, w := range admitted {
		w.Locks.Vacancies = 0
	}
}

// Extend gives a running batch another key. It returns false if another batch has it. A batch that has the key of a
// collection may also use its pages.
func (g *Group) Extend(b *Batch, key []byte) bool {
	return keyname.IsPage(key) || g.programs.keys.Extend(&b.holder, locks.Key{Name: string(key)})
}

// Unfinished is a program that its batch cannot commit.
type Unfinished struct {
	Program *Program
	Why     Interruption
}

// Interruption is why a batch cannot commit a program.
type Interruption byte

// The interruptions.
const (
	NextBatch       Interruption = iota // it has to run again
	UsesOtherGroups                     // the same, if this group can be the home of its transaction
	ShardAway                           // the group does not seem to serve its shard
	Suspended                           // the caller gets something for it, and then steps Resumed or Ended
)

func (g *Group) interrupted(b *Batch, all []Unfinished) {
	for _, u := range all {
		switch r := u.Program.Request; {
		case r.state == answered:
		case u.Why == Suspended:
			r.state = waiting
		case u.Why == ShardAway:
			g.confirm(r, false)
		case u.Why == NextBatch || g.becomeHome(r):
			b.Again = append(b.Again, u.Program)
		}
	}
}

// ran commits a batch that has run, or ends it.
func (g *Group) ran(in Ran) {
	b := in.Batch
	b.entry = in.Entry
	for _, p := range b.Done {
		p.Request.advance(proposed)
	}
	switch {
	case in.Permanent && len(b.Done) > 1:
		g.repeatApart(b)
	case in.Err != nil || len(b.Done) == 0:
		g.failBatch(b, in.Err)
	case in.Conflict:
		g.conflictElsewhere(b)
	case in.Command != nil && g.closed != nil: // the node may have another replica by now, which has read nothing
		g.failBatch(b, g.closed)
	case in.Command != nil:
		if in.Urgent {
			b.ifFull = in.Command
		}
		g.out.Proposals = append(g.out.Proposals, Proposal{Command: in.Command, Subject: b})
	default:
		g.succeeded(b)
	}
}

// applied takes the result of the batch's entry.
func (b *Batch) applied(g *Group, a *machine.Answer, err error) {
	if err != nil {
		g.failBatch(b, err)
		return
	}
	refused, first := a.Refused != machine.CodeOK || a.Replayed, b.Done[0].Request
	conflict := !refused && !a.Compared
	switch several := len(b.Done) > 1; {
	case a.Locked:
		keys := new(waiter).needs(b.entry.Parts).Keys
		for _, p := range b.Done {
			p.Request.waiter = newWaiter(p.Request, locks.Read)
			p.Request.waiter.Keys = keys
			g.onHeld(p.Request, nil)
		}
		g.endBatch(b)
	case a.NoSpace && b.ifFull != nil:
		g.out.Proposals = append(g.out.Proposals, Proposal{Command: b.ifFull, Urgent: true, Subject: b})
		b.ifFull = nil
	case a.Split || refused && several: // what is said of one does not hold for the others
		g.repeatApart(b)
	case a.Refused == machine.CodeMoved && a.Shard != first.Shard: // a key has gone to another group
		g.repeat(b)
	case refused:
		g.answer(Answer{Request: first, Result: a})
		g.endBatch(b)
	case conflict:
		b.noteConflict()
		g.repeat(b)
	default:
		for i := 0; b.entry.OfFrames && i < len(b.Done); i++ { // the state machine may have refused further commands
			b.Done[i].Answer.Results[0] = a.Results[i]
		}
		g.succeeded(b)
	}
}

// noteConflict notes that others have written keys of a batch. From now on its programs name all of them, so that
// writes of these keys can wait for them.
func (b *Batch) noteConflict() {
	for _, p := range b.Done {
		p.Tries++
		p.Listed = nil
		p.Learn(b.entry)
	}
}

// conflictElsewhere follows a transaction of several groups that was refused. Another client has written one of its
// keys, or one of its programs was answered before. Such a program gets its recorded answer, and the others run again.
func (g *Group) conflictElsewhere(b *Batch) {
	b.noteConflict()
	b.inquiries = len(b.Done)
	for _, p := range b.Done {
		p.Alone = p.Alone || p.Tries > triesMax // if a client has repeated a program, both can never commit together
		g.inquire(&inquiry{request: p.Request, batch: b})
	}
}

// succeeded answers the programs of a batch that has taken effect.
func (g *Group) succeeded(b *Batch) {
	publishes := false
	for _, p := range b.Done {
		switch r := p.Request; {
		case p.Refused(): // an earlier attempt may have taken effect
			g.inquire(&inquiry{request: r, otherwise: Answer{Request: r, Result: p.Answer, Ran: true}})
		case p.Publishes:
			publishes = true
		default:
			g.answerRun(r)
		}
	}
	if publishes { // it keeps its keys until Sent, so that messages about a key stay in order
		g.out.Publish = append(g.out.Publish, b)
		return
	}
	g.endBatch(b)
}

// failBatch answers programs whose commit has failed, or has an unknown outcome.
func (g *Group) failBatch(b *Batch, err error) {
	for _, p := range b.Done {
		g.fail(p.Request, err)
	}
	g.endBatch(b)
}

// repeatApart is repeat with a batch of its own for each program that has run.
func (g *Group) repeatApart(b *Batch) {
	for _, p := range b.Done {
		p.Alone = true
	}
	g.repeat(b)
}

// repeat ends a batch that has had no effect. All its programs run again.
func (g *Group) repeat(b *Batch) {
	b.Again = slices.Concat(b.Done, b.Again)
	g.endBatch(b)
}

// endBatch releases the keys of a batch. Programs that run again get into the line first.
func (g *Group) endBatch(b *Batch) {
	for _, p := range b.Again {
		if g.closed != nil {
			g.fail(p.Request, g.closed)
		}
		if !p.Request.advance(waiting) {
			continue
		}
		if p.Tries >= triesMax {
			g.fence(p)
		}
		g.queue(p.Request, true)
	}
	if b.lengthy {
		g.programs.lengthy--
	}
	g.out.Ended = append(g.out.Ended, b)
	g.startBatches(g.programs.keys.Release(&b.holder))
}
