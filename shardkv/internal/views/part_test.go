package views

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// replica applies entries as the state machine does. Each writes the key "k". Its time is its moment.
type replica struct {
	*testing.T
	Holder
	store   *statestore.Store
	index   raft.Index
	intents []*machine.Intent
}

func newReplica(t *testing.T) *replica {
	store, err := statestore.Open(statestore.Options{
		Dir: "state", FS: vfs.NewMem(), Logger: slog.New(slog.DiscardHandler), MemTableBytes: 1 << 20, Cores: 1,
		OnFatal: func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	r := &replica{T: t, store: store}
	r.Store = store.Replica(raft.ReplicaKey{Group: 2, Replica: 1})
	r.Intents = func() []*machine.Intent { return slices.Clone(r.intents) }
	t.Cleanup(func() { r.check(store.Close()) }) // That fails if a view is still open.
	r.apply(10, "first")
	return r
}

func (r *replica) check(err error) {
	if r.Helper(); err != nil {
		r.Fatal(err)
	}
}

func (r *replica) apply(moment int64, value string, resolutions ...*machine.Resolution) {
	r.index++
	isHolding, b := r.BeginBatch(), r.Store.NewBatch()
	b.Set([]byte("k"), []byte(value))
	b.SetApplied(r.index, 1, raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}}})
	if isHolding {
		r.Finish(machine.BatchEnd{Moment: moment, Time: moment, Resolutions: resolutions})
	}
	r.check(b.Commit())
	r.Committed(r.index, moment)
}

func (r *replica) prepare(moment int64, key string) {
	part := machine.TxnPart{Ops: []machine.Op{{Key: []byte(key)}}}
	r.intents = append(r.intents, &machine.Intent{Number: machine.TxnNumber{Seq: uint64(r.index)}, PrepareIndex: r.index + 1, Parts: []machine.TxnPart{part}})
	r.apply(moment, "prepared")
}

// resolve ends the oldest intent.
func (r *replica) resolve(moment int64, resolution machine.Resolution) {
	resolution.Intent, resolution.Index, r.intents = r.intents[0], r.index+1, r.intents[1:]
	resolution.Changes = []statestore.Change{{Key: []byte("k"), Value: []byte("resolved")}}
	r.apply(moment, "resolved", &resolution)
}

func (r *replica) hold(scope Scope) *Part {
	p := r.newPart(scope)
	p.AwaitHeld(false, func(error) {})
	r.Cleanup(func() { p.drop(errReleased) })
	return p
}

// outcome returns the value of a ready part, the reason of a lost one, or "waits".
func (r *replica) outcome(p *Part) string {
	isDone := false
	if p.AwaitReady(func(error) { isDone = true }); !isDone {
		return "waits"
	}
	view, _, err := p.Open()
	if _, isLost := errors.AsType[LostError](err); isLost {
		return err.Error()
	}
	r.check(err)
	value, _, err := view.Get([]byte("k"))
	r.check(errors.Join(err, view.Close()))
	return string(value)
}

func (r *replica) want(p *Part, want string) {
	if r.Helper(); r.outcome(p) != want {
		r.Errorf("the part gives %q, want %q", r.outcome(p), want)
	}
}

func TestAPartHasTheLastStateOfItsCut(t *testing.T) {
	for cut, want := range map[int64]string{9: errEarlyCut.Error(), 10: "b", 11: "b", 12: "d", 13: "waits"} {
		r := newReplica(t)
		p := r.hold(Scope{})
		for i, moment := range []int64{10, 10, 12, 12, 13} {
			r.apply(moment, "abcde"[i:i+1])
		}
		if needsEntry := p.Cut(cut); needsEntry != (cut == 13) {
			t.Errorf("the cut %d needs an entry: %t", cut, needsEntry)
		}
		r.want(p, want)
		r.apply(13, "f")
		r.apply(14, "g")
		r.want(p, strings.Replace(want, "waits", "f", 1))
		if r.BeginBatch() || len(r.states) > 0 {
			t.Errorf("after the cut %d, the replica still holds, with %d states", cut, len(r.states))
		}
	}
}

func TestAPartHoldsOnlyFromTheEndOfARunningBatch(t *testing.T) {
	r := newReplica(t)
	r.BeginBatch()
	p, isHeld := r.hold(Scope{}), false
	if p.AwaitHeld(false, func(error) { isHeld = true }); isHeld {
		t.Fatal("the part holds during a batch that keeps no states")
	}
	if r.Committed(r.index, 12); !isHeld {
		t.Error("the part does not hold after the batch")
	}
}

func TestAPartGetsTheTransactionsThatWereDecidedByItsCut(t *testing.T) {
	for _, x := range []struct {
		resolution machine.Resolution
		want       string
	}{
		{machine.Resolution{DecidedAt: 11}, "resolved"},
		{machine.Resolution{DecidedAt: 12}, "prepared"},
		{machine.Resolution{IsAborted: true}, "prepared"},
		{machine.Resolution{}, errUndated.Error()},
		{machine.Resolution{DecidedAt: 11, IsTooLarge: true}, errLargeTxn.Error()},
		{machine.Resolution{DecidedAt: 12, FirstExpiry: 12}, errRevived.Error()},
		{machine.Resolution{DecidedAt: 12, FirstExpiry: 13}, "prepared"},
	} {
		for _, isCutFirst := range []bool{false, true} {
			r := newReplica(t)
			p := r.hold(Scope{})
			r.prepare(10, "k")
			if r.apply(12, "later"); isCutFirst {
				p.Cut(11)
				r.want(p, "waits")
			}
			r.resolve(13, x.resolution)
			p.Cut(11)
			r.want(p, x.want)
		}
	}
}

func TestAPartWaitsOnlyForKeysOfItsScope(t *testing.T) {
	for _, x := range []struct {
		scope Scope
		waits bool
	}{
		{Scope{}, true}, {NewScope([]byte("lock"), []uint32{0}), true}, {NewScope([]byte("other"), nil), false},
		{NewScope(nil, []uint32{1}), false}, {Scope{MayRead: func([]byte) bool { return false }}, false},
		{NewScope(nil, slices.Repeat([]uint32{1}, 2000)), true},
	} {
		r := newReplica(t)
		r.prepare(10, "locked")
		p, isHeld := r.hold(x.scope), false
		if p.AwaitHeld(true, func(error) { isHeld = true }); isHeld == x.waits {
			t.Errorf("with %.80v, the part waits: %t", x.scope, !isHeld)
		}
		if r.resolve(11, machine.Resolution{DecidedAt: 11}); !isHeld {
			t.Errorf("with %.80v, the part waits for a resolved transaction", x.scope)
		}
	}
}

func TestSkippedEntriesEndOnlyPartsThatAreNotReady(t *testing.T) {
	r := newReplica(t)
	early, late := r.hold(Scope{}), r.hold(Scope{})
	early.Cut(10)
	r.apply(11, "second")
	late.Cut(11)
	r.Interrupt(errors.New("skipped"))
	r.want(early, "first")
	r.want(late, "skipped")
}
