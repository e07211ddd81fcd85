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
	startPosition []byte
	requestKind   flotillav1.PullRequest_Want
	*flotillav1.PullResponse
}

// entries turns a page into log entries. It returns nil if the page does not continue the
// import, or has nothing new.
func (p *Page) entries(status *machine.ImportStatus) (entries []*machine.MoveEntry) {
	progress := &status.Import
	pageEntry := func(kind machine.MoveKind) *machine.MoveEntry {
		c := status.NewEntry(kind)
		c.From = p.startPosition
		c.To = p.GetTo()
		c.ChangesStart = p.GetBegun()
		c.Items = wireform.DecodeItems(p.GetItems())
		return c
	}
	if p.requestKind == flotillav1.PullRequest_WANT_SCAN {
		if progress.HasAllChunks || !bytes.Equal(progress.ChunkPosition, p.startPosition) {
			return nil
		}
		c := pageEntry(machine.MoveChunk)
		c.Done = p.GetDone()
		return []*machine.MoveEntry{c}
	}
	if !progress.HasAllChunks || !bytes.Equal(progress.ChangesPosition, p.startPosition) {
		return nil
	}
	if !bytes.Equal(p.GetTo(), p.startPosition) {
		entries = append(entries, pageEntry(machine.MoveChanges))
	}
	if handOff := p.GetHanded(); handOff != nil && p.GetDone() {
		c := status.NewEntry(machine.MoveActivate)
		c.To = p.GetTo()
		c.Time = handOff.GetTime()
		c.Writes = handOff.GetWrites()
		c.Ended = handOff.GetEnded()
		c.Moment = p.GetMoment()
		c.Decisions = wireform.DecodeDecisions(handOff.GetDecisions())
		c.Digest = DigestOf(handOff)
		entries = append(entries, c)
	}
	return entries
}

// DigestOf returns the digest of a copy that was handed off.
func DigestOf(h *flotillav1.HandedOff) machine.CopyDigest {
	return machine.CopyDigest{Keys: wireform.DecodeSum(h.GetKeys()), Answers: wireform.DecodeSum(h.GetAnswers())}
}

// PageBytes returns the size of the keys and values in a page.
func PageBytes(r *flotillav1.PullResponse) (sum int) {
	for _, item := range r.GetItems() {
		sum += len(item.GetName()) + len(item.GetStored())
	}
	return sum
}

// isWellFormed reports whether a page may be proposed. Every replica must be able to apply what is
// committed.
func isWellFormed(r *flotillav1.PullResponse) bool {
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

// CompareCopy compares a page of the source's copy with the target's stored copy. If page is nil, it checks the digest of
// the stored copy instead. It returns the name of the first mismatch, or "". The argument moves must have been read
// after the view was created.
func CompareCopy(ctx context.Context, view *statestore.View, moves *machine.Moves, id ImportID, page *Page) (mismatch string, err error) {
	viewIndex, err := view.Index()
	if err != nil {
		return "", err
	}
	status, importing := moves.FindImport(id.Shard)
	switch {
	case !importing || status.Record.Migration != id.Move:
		return "", ErrChanged
	case viewIndex > moves.Applied:
		// The view may include a clear that the snapshot of the moves does not show yet, so that the cleared keys would
		// look lost.
		return "", ErrChanged
	case page != nil:
		return machine.FirstDifference(view, &status, wireform.DecodeItems(page.GetItems()))
	case viewIndex < moves.Applied:
		return "", ErrChanged
	}
	d, err := machine.DigestCopy(view, id.Shard, status.Record.Incarnation, func() bool { return ctx.Err() != nil })
	err = errors.Join(err, ctx.Err())
	if err == nil && d != status.Import.Digest {
		mismatch = "the digest"
	}
	return mismatch, err
}
