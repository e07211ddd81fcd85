package leader

import (
	"slices"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Program is what the group knows of a function on keys. The caller has the function and runs it. While its batch
// runs or it is Suspended, the exported fields belong to the caller.
type Program struct {
	Request *Request
	Session machine.Session
	Keys    [][]byte // that it is known to use; each once, unless it is a frame
	Parts   []Part   // of a frame; nil for other programs
	Reads   bool     // it never changes anything
	Lengthy bool     // it may take so long that no frame should wait for it

	Crosses bool                // it uses keys of other groups
	Alone   bool                // it must not share a batch
	Tries   int                 // how often it has failed because others have written its keys
	Listed  map[string][][]byte // names of keys by their prefix; they hold until such a failure

	// Of the last run:
	Answer    *machine.Answer
	Publishes bool // it is answered when its messages are delivered

	used   map[string]struct{} // Keys, if there are many
	claim  atomic.Uint32       // the only field that a step and the run of a batch use at the same time
	hasRun bool                // in an earlier batch
	waiter *waiter             // in the table of programs
	fence  *holder
}

// The values of Program.claim while it is in a batch.
const (
	unclaimed = iota
	begun
	withdrawn
)

// Begin must be called before a program runs. It returns false if its time is up: then it must not run.
func (p *Program) Begin() bool { return p.claim.CompareAndSwap(unclaimed, begun) }

// Rewind undoes Begin, if nothing of the run counts.
func (p *Program) Rewind() { p.claim.CompareAndSwap(begun, unclaimed) }

// hasBegun reports whether the program runs or has run, perhaps in vain.
func (p *Program) hasBegun() bool { return p.hasRun || p.claim.Load() == begun }

// withdraw keeps a program from ever having an effect. It returns false if it may have one.
func (r *Request) withdraw() bool {
	if r.state == running {
		return r.Program.claim.CompareAndSwap(unclaimed, withdrawn)
	}
	return r.state == waiting || r.state == closing
}

// Refused reports whether the last run was refused, so that nothing of it may stay.
func (p *Program) Refused() bool { return p.Answer.Refused != machine.CodeOK }

// fewKeys is up to how many keys a program needs no map of them.
const fewKeys = 16

// Use notes that the program uses a key.
func (p *Program) Use(key []byte) {
	if len(p.Keys) < fewKeys {
		if !slices.ContainsFunc(p.Keys, func(known []byte) bool { return string(known) == string(key) }) {
			p.Keys = append(p.Keys, key)
		}
		return
	}
	if p.used == nil {
		p.used = make(map[string]struct{}, len(p.Keys))
		for _, known := range p.Keys {
			p.used[string(known)] = struct{}{}
		}
	}
	if _, known := p.used[string(key)]; !known {
		p.used[string(key)] = struct{}{}
		p.Keys = append(p.Keys, key)
	}
}

// learnedMax limits the keys of each shard that a program counts as named because its batch has read them.
const learnedMax = 64

// Learn has a program name the keys that its batch has read.
func (p *Program) Learn(entry *machine.ProgramBatch) {
	for i := range entry.Parts {
		for j := range min(len(entry.Parts[i].Compares), learnedMax) {
			p.Use(entry.Parts[i].Compares[j].Key)
		}
	}
}

// triesMax is how often a program may fail because others have written its keys. After that their writes wait for it.
const triesMax = 2

// fence makes writes of a program's keys wait until the program is answered.
func (g *Group) fence(p *Program) {
	if p.fence == nil {
		p.fence = &holder{Owner: owner{other: "commands on the same keys come first"}, Fence: true}
		g.keys.Hold(p.fence)
	}
	for _, key := range p.Keys {
		if !keyname.IsPage(key) {
			g.keys.Widen(p.fence, locks.Key{Shard: g.replica.ShardOf(key), Name: string(key)})
		}
	}
}

// endProgram takes a program that is answered out of the table of programs, and ends its fence.
func (g *Group) endProgram(p *Program) {
	if p.waiter != nil {
		g.startBatches(g.programs.keys.Leave(&p.waiter.queued))
	}
	if p.fence != nil {
		g.markReady(g.keys.Release(p.fence))
		p.fence = nil
	}
}

// schedule puts a program into a batch, or into the line for one, if this group can run it.
func (g *Group) schedule(r *Request) {
	r.state = waiting
	state, _ := g.replica.State(r.Shard)
	switch {
	case !g.now.Leads:
		g.fail(r, notLeader())
	case g.closed != nil:
		g.fail(r, g.closed)
	case !state.Serves():
		g.confirm(r, false)
	case r.Program.IsFrame() || !g.findsOtherGroups(r.Program) || g.becomeHome(r):
		g.queue(r, false)
	}
}

func (g *Group) resumed(r *Request) {
	if r.state != answered {
		r.Kind, r.locksFound = Run, 0
		g.schedule(r)
	}
}

// answerRun answers a program with the result of its last run.
func (g *Group) answerRun(r *Request) {
	g.answer(Answer{Request: r, Result: r.Program.Answer, Ran: true})
}

// A batch whose programs use keys of several groups is a transaction on several shards, which the caller carries out.
// This group is the home: it decides, and records the replies with the decision. So it has to be the group with the
// highest ID among those of the keys. If it is not, the client has to send the program to that one.

// findsOtherGroups sets Crosses if the program names a key of another group. It reports whether that is new.
func (g *Group) findsOtherGroups(p *Program) bool {
	if p.Crosses {
		return false
	}
	p.Crosses = slices.ContainsFunc(p.Keys, func(key []byte) bool {
		owner := g.replica.Owner(g.replica.ShardOf(key))
		return owner != 0 && owner != g.id
	})
	return p.Crosses
}

// becomeHome reports whether this group can commit a program that uses keys of several groups. If not, it refuses the
// program, and says which shard has to be the home.
func (g *Group) becomeHome(r *Request) bool {
	p, home, at := r.Program, g.id, r.Shard
	for _, key := range p.Keys {
		shard := g.replica.ShardOf(key)
		owner := g.replica.Owner(shard)
		if state, peer := g.replica.State(shard); state == machine.ShardHandedOff {
			owner = peer // the map may not say so yet
		}
		if owner > home {
			home, at = owner, shard
		}
		// If two groups ran programs on one key, each would make those of the other run without effect.
		if last, known := g.programs.homes.Find(key, g.now.Time); known && !p.Reads && g.replica.Owner(last) > home {
			home, at = g.replica.Owner(last), last
		}
	}
	switch {
	case home == g.id:
	case p.Reads: // nothing is recorded, so any group can be the home, but only if no other program is with it
		p.Alone = true
	default:
		why := refusal(Elsewhere, "the program uses keys of a group with a higher ID")
		why.Home = at
		g.closeAndRefuse(r, why)
		return false
	}
	return true
}
