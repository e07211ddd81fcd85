package views

import (
	"bytes"
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Scope is the keys that a view is for. It neither waits for transactions on other keys, nor gets their writes.
type Scope struct {
	Prefix []byte
	// Shards is sorted. It is empty for all shards.
	Shards []uint32
	// MayRead is nil if the user may read all keys. Waiting for another key would reveal it.
	MayRead func(key []byte) bool
}

// NewScope returns a scope that has at least the given keys. It copies its arguments, and widens those that would take more
// memory than a part is charged.
func NewScope(prefix []byte, shards []uint32) Scope {
	const prefixBytesMax, shardsMax = 1024, 1024
	if len(shards) > shardsMax {
		shards = nil
	}
	return Scope{Prefix: bytes.Clone(prefix[:min(len(prefix), prefixBytesMax)]), Shards: slices.Clone(shards)}
}

func (s *Scope) includes(intent *machine.Intent) bool {
	isOutside := func(name []byte, span *machine.Span) bool {
		key := keyname.Owner(name)
		return span != nil || !bytes.HasPrefix(key, s.Prefix) || (s.MayRead != nil && !s.MayRead(key))
	}
	return slices.ContainsFunc(intent.Parts, func(p machine.TxnPart) bool {
		_, hasShard := slices.BinarySearch(s.Shards, uint32(p.Shard))
		return (hasShard || len(s.Shards) == 0) && !p.EachName(isOutside)
	})
}

// The reasons for which a holder loses a part. A client that is opening the view starts again.
var (
	errEarlyCut    = errors.New("the replica no longer has the state of the chosen moment")
	errUndated     = errors.New("a transaction was decided at an unknown moment")
	errLargeTxn    = errors.New("a transaction at that moment is too large to be kept in memory")
	errRevived     = errors.New("a locked key has expired at that moment, and was extended later")
	errNotCut      = errors.New("it was read before it was opened")
	errSecondCut   = errors.New("it has another moment")
	errTooManyWait = errors.New("too many requests wait for it")
)

type phase byte

const (
	starting phase = iota
	holding
	cut
	patching
	ready
	lost
)

// waitersMax limits the callbacks of a part. Each stands for a request, which may have timed out.
const waitersMax = 4096

// Part is a view in one replica.
type Part struct {
	holder *Holder
	scope  Scope

	// holder.mu guards the fields below.
	phase phase
	// mustFindIntents is true if AwaitHeld has to wait for the present intents, and has not listed them yet.
	mustFindIntents bool
	// moment is the earliest cut that the part takes. From the phase cut on, it is the cut.
	moment int64
	// pending has the intents that the part waits for.
	pending map[machine.TxnNumber]bool
	// seen is the number of the holder's resolutions that the part has passed.
	seen int
	// base is the state at the cut. It is set from the phase patching on.
	base    state
	changes []statestore.Change
	overlay statestore.Overlay
	// changeBytes is the memory of changes or overlay.
	changeBytes int
	// err is why the part is lost.
	err error
	// onHeld and onReady have the callbacks of AwaitHeld and AwaitReady.
	onHeld, onReady []func(error)
}

// Owner returns Holder.Owner.
func (p *Part) Owner() any { return p.holder.Owner }

// AwaitHeld calls done once the part takes any cut that is not before the group's moment at that time, or is lost. With
// awaitsIntents, it first waits for the transactions that have locked keys of the scope. Like all callbacks of this package,
// done may run on the goroutine that applies entries. It must not block or call the host.
func (p *Part) AwaitHeld(awaitsIntents bool, done func(error)) {
	p.holder.update(func() {
		p.mustFindIntents = p.mustFindIntents || awaitsIntents
		p.addWaiter(&p.onHeld, done)
	})
}

// Cut sets the moment of the view. It returns true if the group has not passed that yet, so that it needs another entry.
func (p *Part) Cut(moment int64) (needsEntry bool) {
	p.holder.update(func() {
		switch {
		case p.phase == starting, p.phase == holding && (moment < p.moment || len(p.pending) > 0):
			p.lose(errEarlyCut)
		case p.phase == holding:
			p.phase, p.moment = cut, moment
		case moment != p.moment:
			p.lose(errSecondCut)
		}
		needsEntry = p.phase == cut && p.holder.committed.moment <= moment
	})
	return needsEntry
}

// AwaitReady calls done once the part can be read, or is lost.
func (p *Part) AwaitReady(done func(error)) {
	p.holder.update(func() {
		if p.phase < cut {
			p.lose(errNotCut)
		}
		p.addWaiter(&p.onReady, done)
	})
}

func (p *Part) addWaiter(waiters *[]func(error), done func(error)) {
	if len(*waiters) == waitersMax {
		p.lose(errTooManyWait)
	}
	*waiters = append(*waiters, done)
	if p.phase >= ready {
		p.notify(waiters)
	}
}

// WaitsForLock reports whether the part waits for a transaction that has locked keys.
func (p *Part) WaitsForLock() bool {
	p.holder.mu.Lock()
	defer p.holder.mu.Unlock()
	return len(p.pending) > 0
}

// LostError says why a node does not have a view.
type LostError struct{ Reason error }

func (e LostError) Error() string { return e.Reason.Error() }

// Open returns the state of a part that was ready, and the group time at which its keys must be read. The caller must
// close the view. If the part is lost, the error is a LostError.
func (p *Part) Open() (view *statestore.View, time int64, err error) {
	p.holder.mu.Lock()
	defer p.holder.mu.Unlock()
	if p.phase == lost {
		return nil, 0, p.err
	}
	view, err = p.base.view.Fork(p.overlay)
	return view, p.base.time, err
}

// drop makes the part lost, and frees its memory.
func (p *Part) drop(reason error) { p.holder.update(func() { p.lose(reason) }) }

// The methods below need holder.mu.

func (p *Part) lose(reason error) {
	if p.phase == lost {
		return
	}
	if p.base.view != nil {
		p.base.close()
	}
	p.phase, p.err = lost, LostError{reason}
	p.base, p.pending, p.changes, p.overlay, p.changeBytes = state{}, nil, nil, statestore.Overlay{}, 0
	p.notify(&p.onHeld)
	p.notify(&p.onReady)
}

func (p *Part) notify(waiters *[]func(error)) {
	for _, done := range *waiters {
		p.holder.callbacks = append(p.holder.callbacks, callback{done, p.err})
	}
	*waiters = nil
}

// advance takes the part through as many phases as the holder's state allows.
func (p *Part) advance() {
	h := p.holder
	if p.phase == starting && !h.isApplying {
		p.phase, p.moment = holding, h.committed.moment
	}
	if p.phase == holding && p.mustFindIntents {
		p.mustFindIntents = false
		p.awaitIntents(h.committed.index)
	}
	if p.phase == cut && h.committed.moment > p.moment {
		p.takeBase()
	}
	for len(p.pending) > 0 && p.seen < h.resolvedCount() {
		p.takeResolution(h.resolution(p.seen))
		p.seen++
	}
	switch {
	case len(p.pending) > 0:
	case p.phase == patching:
		p.phase, p.overlay, p.changes = ready, statestore.NewOverlay(p.changes), nil
		p.notify(&p.onReady)
		fallthrough
	case p.phase != starting:
		p.notify(&p.onHeld)
	}
}

// awaitIntents makes the part wait for the intents that the state at an index has. Some may be resolved already.
func (p *Part) awaitIntents(index raft.Index) {
	h := p.holder
	p.pending, p.seen = make(map[machine.TxnNumber]bool), h.trimmedCount
	intents := h.Intents()
	for _, r := range h.resolutions {
		if r.Index > index {
			intents = append(intents, r.Intent)
		} else {
			p.seen++
		}
	}
	for _, intent := range intents {
		if intent.PrepareIndex <= index && p.scope.includes(intent) {
			p.pending[intent.Number] = true
		}
	}
}

func (p *Part) takeBase() {
	i := slices.IndexFunc(p.holder.states, func(s state) bool { return s.moment <= p.moment && p.moment < s.nextMoment })
	if i < 0 {
		p.lose(errEarlyCut)
		return
	}
	base := p.holder.states[i]
	view, err := base.view.Fork(statestore.Overlay{})
	if err != nil {
		p.lose(err)
		return
	}
	base.view = view
	p.phase, p.base = patching, base
	p.awaitIntents(base.index)
}

func (p *Part) takeResolution(r *machine.Resolution) {
	if !p.pending[r.Intent.Number] {
		return
	}
	delete(p.pending, r.Intent.Number)
	switch {
	case p.phase == holding:
		// The group's moment is now past the decision, and the cut will be too.
	case r.IsAborted:
	case r.DecidedAt > p.moment:
		if r.FirstExpiry != 0 && r.FirstExpiry <= p.base.time {
			p.lose(errRevived)
		}
	case r.DecidedAt == 0:
		p.lose(errUndated)
	case r.IsTooLarge:
		p.lose(errLargeTxn)
	default:
		p.changes = append(p.changes, r.Changes...)
		p.changeBytes += r.Bytes
	}
}
