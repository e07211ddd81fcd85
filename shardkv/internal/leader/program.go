package leader

import (
	"slices"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Program is the scheduling state of a program: Redis commands or a script that the caller runs at the leader. The
// caller owns the exported fields while the program's batch runs, and while the program is Suspended.
type Program struct {
	Request *Request
	Session machine.Session
	// Keys are the keys that the program is known to use. Only a frame may list a key twice.
	Keys [][]byte
	// Parts are the commands of a frame, a program with independent commands of many callers. It is nil for other
	// programs.
	Parts []Part
	// IsReadOnly is true if the program may not change anything.
	IsReadOnly bool
	// IsLengthy is true if the program may take so long that frames should not wait for it.
	IsLengthy bool

	// CrossesGroups is true if the program uses keys of other groups.
	CrossesGroups bool
	// IsDivisible is true if the program may be refused after a conflict in another group, instead of getting fences.
	IsDivisible bool
	// MustRunAlone is true if the program must not share a batch.
	MustRunAlone bool
	// ReadsSnapshot is true if the program has asked for a listing, and so reads all its keys from one snapshot, even those
	// of this group. It must run alone. It gets no fence that outlasts a batch, because its snapshot may have to wait for a
	// transaction that the fence holds back.
	ReadsSnapshot bool
	// Ranges has the compares of spans, each in a part of its own. Only the commit evaluates them, as a transaction. Such a
	// program must run alone, because the commit does not see what earlier programs of its batch write.
	Ranges []machine.TxnPart
	// ComparedShards has the shards that the commit of a program with listings needs, even if Keys has none of their keys.
	ComparedShards []shardmap.ShardID
	// ConflictCount counts the runs that have failed because of conflicting writes.
	ConflictCount int
	// Listings caches key listings by prefix. A conflict clears it.
	Listings map[string][][]byte

	// Answer is the result of the last run.
	Answer *machine.Answer
	// HasMessages is true if the last run has produced pub/sub messages. The answer then waits for their delivery.
	HasMessages bool

	// keySet is Keys as a set. It is built only if there are many keys.
	keySet map[string]struct{}
	// runState decides the race between running and timing out. It is the only field that Step and a running batch access
	// concurrently.
	runState atomic.Uint32
	// hasRun is true if the program has run in an earlier batch.
	hasRun bool
	// waiter is the program's entry in the lock table for programs.
	waiter *waiter
	fence  *holder
}

// The values of Program.runState while the program is in a batch.
const (
	notBegun = iota
	begun
	withdrawn
)

// Begin must be called before a program runs. It returns false if the program has timed out, and must not run.
func (p *Program) Begin() bool { return p.runState.CompareAndSwap(notBegun, begun) }

// Rewind undoes Begin after a run whose results are discarded.
func (p *Program) Rewind() { p.runState.CompareAndSwap(begun, notBegun) }

// hasBegun reports whether the program is running or has run, even if that run was discarded.
func (p *Program) hasBegun() bool { return p.hasRun || p.runState.Load() == begun }

// withdraw cancels a program. It returns false if that is too late, because the program may take effect.
func (r *Request) withdraw() bool {
	if r.state == running {
		return r.Program.runState.CompareAndSwap(notBegun, withdrawn)
	}
	// A program that is still with the caller has not arrived yet. The group will ignore it when it arrives.
	return r.state == withCaller || r.state == waiting || r.state == closing
}

// IsRefused reports whether the last run was refused, so that its changes must be discarded.
func (p *Program) IsRefused() bool { return p.Answer.Refused != machine.CodeOK }

// linearSearchKeysMax is the number of keys up to which AddKey searches Program.Keys linearly.
const linearSearchKeysMax = 16

// AddKey adds a key that the program uses to p.Keys, unless it is there.
func (p *Program) AddKey(key []byte) {
	if len(p.Keys) < linearSearchKeysMax {
		if !slices.ContainsFunc(p.Keys, func(known []byte) bool { return string(known) == string(key) }) {
			p.Keys = append(p.Keys, key)
		}
		return
	}
	if p.keySet == nil {
		p.keySet = make(map[string]struct{}, len(p.Keys))
		for _, known := range p.Keys {
			p.keySet[string(known)] = struct{}{}
		}
	}
	if _, known := p.keySet[string(key)]; !known {
		p.keySet[string(key)] = struct{}{}
		p.Keys = append(p.Keys, key)
	}
}

// ForgetKeys removes all but the first n keys from p.Keys.
func (p *Program) ForgetKeys(n int) {
	p.Keys = slices.Clone(p.Keys[:n])
	p.keySet = nil
}

// addedKeysMax limits the keys per shard that AddKeysReadBy adds.
const addedKeysMax = 64

// AddKeysReadBy adds the keys that the program's batch has read to p.Keys.
func (p *Program) AddKeysReadBy(entry *machine.ProgramBatch) {
	for i := range entry.Parts {
		for j := range min(len(entry.Parts[i].Compares), addedKeysMax) {
			if c := &entry.Parts[i].Compares[j]; c.Span == nil {
				p.AddKey(c.Key)
			}
		}
	}
}

// conflictsBeforeFence is the number of conflicts after which a program gets a fence, which holds back other writes to
// its keys.
const conflictsBeforeFence = 2

// addFence makes writes of a program's keys wait until the program is answered.
func (g *Group) addFence(p *Program) {
	if p.fence == nil {
		p.fence = &holder{Owner: lockOwner{refusalText: "commands on the same keys come first"}, IsFence: true}
		g.lockTable.Hold(p.fence)
	}
	for _, key := range p.Keys {
		if !keyname.IsPage(key) {
			g.lockTable.AddSharedKey(p.fence, locks.Key{Shard: g.replica.ShardOf(key), Name: string(key)})
		}
	}
}

// endProgram removes an answered program from the lock table for programs, and releases its fence.
func (g *Group) endProgram(p *Program) {
	if p.waiter != nil {
		g.startBatches(g.programs.lockTable.Leave(&p.waiter.tableEntry))
	}
	if p.fence != nil {
		g.markReady(g.lockTable.Release(p.fence))
		p.fence = nil
	}
}

// schedule adds a program to a batch or queues it, if this group can run it.
func (g *Group) schedule(r *Request) {
	r.state = waiting
	switch {
	case !g.now.IsLeader:
		g.fail(r, notLeader())
	case g.closeErr != nil:
		g.fail(r, g.closeErr)
	case !g.servesShard(r.Shard):
		g.requestReadIndex(r)
	case r.Program.IsFrame() || !g.markIfCrossesGroups(r.Program) || g.becomeHome(r):
		g.queueProgram(r, false /* isRetry */)
	}
}

func (g *Group) onResumed(r *Request) {
	if r.state != answered {
		r.Kind = RunProgram
		r.locksFound = 0
		g.schedule(r)
	}
}

// answerRun answers a program with the result of its last run.
func (g *Group) answerRun(r *Request) {
	g.answer(Answer{Request: r, Result: r.Program.Answer, IsFromRun: true})
}

// A batch that uses keys of several groups is committed by the caller as a transaction. This group is the transaction's
// home: it decides, and records the replies with the decision. The home must have the highest ID of all groups
// involved. If another group has a higher ID, the client must send the program there.

// markIfCrossesGroups sets p.CrossesGroups if one of p.Keys belongs to another group. It reports whether it has changed
// p.CrossesGroups.
func (g *Group) markIfCrossesGroups(p *Program) bool {
	if p.CrossesGroups {
		return false
	}
	isElsewhere := func(shard shardmap.ShardID) bool {
		owner := g.replica.Owner(shard)
		// The shard map may not show yet that the shard has arrived here.
		return owner != 0 && owner != g.id && !g.servesShard(shard)
	}
	p.CrossesGroups = slices.ContainsFunc(p.Keys, func(key []byte) bool { return isElsewhere(g.replica.ShardOf(key)) }) ||
		slices.ContainsFunc(p.Ranges, func(r machine.TxnPart) bool { return isElsewhere(r.Shard) })
	return p.CrossesGroups
}

func (g *Group) servesShard(shard shardmap.ShardID) bool {
	state, _ := g.replica.State(shard)
	return state.Serves()
}

// becomeHome reports whether this group can commit a program that uses keys of several groups. If not, it refuses the
// program, and says which shard has to be the home.
func (g *Group) becomeHome(r *Request) bool {
	p := r.Program
	home := g.id
	homeShard := r.Shard
	consider := func(shard shardmap.ShardID) {
		owner := g.replica.Owner(shard)
		if state, peer := g.replica.State(shard); state == machine.ShardHandedOff {
			// The shard map may not show the move yet.
			owner = peer
		}
		if owner > home {
			home = owner
			homeShard = shard
		}
	}
	for i := range p.Ranges {
		consider(p.Ranges[i].Shard)
	}
	for _, shard := range p.ComparedShards {
		consider(shard)
	}
	for _, key := range p.Keys {
		consider(g.replica.ShardOf(key))
		// Prefer a higher group that has recently run programs on this key. If two groups both ran programs on
		// it, they would keep conflicting.
		if lastHome, known := g.programs.homes.Find(key, g.now.Time); known && !p.IsReadOnly && g.replica.Owner(lastHome) > home {
			home = g.replica.Owner(lastHome)
			homeShard = lastHome
		}
	}
	switch {
	case home == g.id:
	case p.IsReadOnly:
		// A read-only program records nothing, so any group can be its home, as long as no write shares its batch.
		isAmongReaders := p.waiter != nil && p.waiter.Class == readerClass
		p.MustRunAlone = p.MustRunAlone || !isAmongReaders
	default:
		redirect := refusal(WrongHome, "the program uses keys of a group with a higher ID")
		redirect.Home = homeShard
		g.closeAndRefuse(r, redirect)
		return false
	}
	return true
}
