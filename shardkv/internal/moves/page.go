package moves

import (
	"bytes"
	"context"
	"errors"
	"math"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// Page is a page of the source's copy, or of what clients have changed since it was read.
type Page struct {
	from []byte
	want flotillav1.PullRequest_Want
	*flotillav1.PullResponse
}

// entries turns a page into log entries. It returns nil if the page does not continue the
// import, or has nothing new.
func (p *Page) entries(x *machine.ImportStatus) (entries []*machine.MoveEntry) {
	in := &x.Import
	page := func(kind machine.MoveKind) *machine.MoveEntry {
		c := x.Step(kind)
		c.From = p.from
		c.To = p.GetTo()
		c.Begun = p.GetBegun()
		c.Items = wireform.DecodeItems(p.GetItems())
		return c
	}
	if p.want == flotillav1.PullRequest_WANT_SCAN {
		if in.Scanned || !bytes.Equal(in.Scan, p.from) {
			return nil
		}
		c := page(machine.MoveChunk)
		c.Done = p.GetDone()
		return []*machine.MoveEntry{c}
	}
	if !in.Scanned || !bytes.Equal(in.Position, p.from) {
		return nil
	}
	if !bytes.Equal(p.GetTo(), p.from) {
		entries = append(entries, page(machine.MoveChanges))
	}
	if handed := p.GetHanded(); handed != nil && p.GetDone() {
		c := x.Step(machine.MoveActivate)
		c.To = p.GetTo()
		c.Time = handed.GetTime()
		c.Writes = handed.GetWrites()
		c.Ended = handed.GetEnded()
		c.Moment = p.GetMoment()
		c.Decisions = wireform.DecodeDecisions(handed.GetDecisions())
		c.Digest = DigestOf(handed)
		entries = append(entries, c)
	}
	return entries
}

// DigestOf returns the digest of a copy that was handed off.
func DigestOf(h *flotillav1.HandedOff) machine.CopyDigest {
	return machine.CopyDigest{Keys: wireform.DecodeSum(h.GetKeys()), Answers: wireform.DecodeSum(h.GetAnswers())}
}

// PageBytes is the size of the keys and values in a page.
func PageBytes(r *flotillav1.PullResponse) (sum int) {
	for _, w := range r.GetItems() {
		sum += len(w.GetName()) + len(w.GetStored())
	}
	return sum
}

// wellFormed reports whether a page may be proposed. Every replica must be able to apply what is
// committed.
func wellFormed(r *flotillav1.PullResponse) bool {
	for _, w := range r.GetItems() {
		i := machine.MoveItem{Kind: byte(w.GetKind()), Name: w.GetName(), Stored: w.GetStored()}
		if w.GetKind() > math.MaxUint8 || !i.WellFormed(w.GetThere()) {
			return false
		}
	}
	return r.GetChecksum() == wireform.ItemsChecksum(r.GetItems())
}

// ErrChanged means that the state changed while it was read.
var ErrChanged = errors.New("the group's state changed while it was read: try again")

// Compare compares a page of the source's copy with the stored copy. If page is nil, it checks the digest of the stored
// copy instead. It returns the name of the first mismatch, or "". moves must have been read after view was created.
func Compare(ctx context.Context, view *statestore.View, moves *machine.Moves, id ImportID, page *Page) (differing string, err error) {
	applied, err := view.Index()
	if err != nil {
		return "", err
	}
	x, importing := moves.Importing(id.Shard)
	switch {
	case !importing || x.Record.Migration != id.Move:
		return "", ErrChanged
	case applied > moves.Applied:
		// The view may include a clear that moves does not show yet, so that the cleared keys would look lost.
		return "", ErrChanged
	case page != nil:
		return machine.Difference(view, &x, wireform.DecodeItems(page.GetItems()))
	case applied < moves.Applied:
		return "", ErrChanged
	}
	d, err := machine.DigestCopy(view, id.Shard, x.Record.Incarnation, func() bool { return ctx.Err() != nil })
	err = errors.Join(err, ctx.Err())
	if err == nil && d != x.Import.Digest {
		differing = "the digest"
	}
	return differing, err
}
