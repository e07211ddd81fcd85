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
func (p *Page) entries(status *machine.ImportStatus) (entries []*machine.MoveEntry) {
	imported := &status.Import
	pageEntry := func(kind machine.MoveKind) *machine.MoveEntry {
		c := status.Step(kind)
		c.From = p.from
		c.To = p.GetTo()
		c.Begun = p.GetBegun()
		c.Items = wireform.DecodeItems(p.GetItems())
		return c
	}
	if p.want == flotillav1.PullRequest_WANT_SCAN {
		if imported.Scanned || !bytes.Equal(imported.Scan, p.from) {
			return nil
		}
		c := pageEntry(machine.MoveChunk)
		c.Done = p.GetDone()
		return []*machine.MoveEntry{c}
	}
	if !imported.Scanned || !bytes.Equal(imported.Position, p.from) {
		return nil
	}
	if !bytes.Equal(p.GetTo(), p.from) {
		entries = append(entries, pageEntry(machine.MoveChanges))
	}
	if handed := p.GetHanded(); handed != nil && p.GetDone() {
		c := status.Step(machine.MoveActivate)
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
	for _, item := range r.GetItems() {
		sum += len(item.GetName()) + len(item.GetStored())
	}
	return sum
}

// wellFormed reports whether a page may be proposed. Every replica must be able to apply what is
// committed.
func wellFormed(r *flotillav1.PullResponse) bool {
	for _, wireItem := range r.GetItems() {
		item := machine.MoveItem{Kind: byte(wireItem.GetKind()), Name: wireItem.GetName(), Stored: wireItem.GetStored()}
		if wireItem.GetKind() > math.MaxUint8 || !item.WellFormed(wireItem.GetThere()) {
			return false
		}
	}
	return r.GetChecksum() == wireform.ItemsChecksum(r.GetItems())
}

// ErrChanged means that the state changed while it was read.
var ErrChanged = errors.New("the group's state changed while it was read: try again")

// Compare compares a page of the source's copy with the stored copy. If page is nil, it checks the digest of the stored
// copy instead. It returns the name of the first mismatch, or "". The argument moves must have been read after the
// view was created.
func Compare(ctx context.Context, view *statestore.View, moves *machine.Moves, id ImportID, page *Page) (differing string, err error) {
	applied, err := view.Index()
	if err != nil {
		return "", err
	}
	status, importing := moves.Importing(id.Shard)
	switch {
	case !importing || status.Record.Migration != id.Move:
		return "", ErrChanged
	case applied > moves.Applied:
		// The view may include a clear that the snapshot of the moves does not show yet, so that the cleared keys would
		// look lost.
		return "", ErrChanged
	case page != nil:
		return machine.Difference(view, &status, wireform.DecodeItems(page.GetItems()))
	case applied < moves.Applied:
		return "", ErrChanged
	}
	d, err := machine.DigestCopy(view, id.Shard, status.Record.Incarnation, func() bool { return ctx.Err() != nil })
	err = errors.Join(err, ctx.Err())
	if err == nil && d != status.Import.Digest {
		differing = "the digest"
	}
	return differing, err
}
