package moves

import (
	"bytes"
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// Page is one batch of a moving shard's data, as the target group receives it: a part of what the source stores (its copy),
// or of what clients have changed since. The target turns it into log entries, or compares it with its own copy.
type Page struct {
	startPosition []byte
	requestKind   flotillav1.PullRequest_Want
	// items is set by decode. Small items take several times the memory of their packed form.
	items []machine.MoveItem
	*flotillav1.PullResponse
}

// splitPages returns the pages of the response r to the request q. There is at least one.
func splitPages(q *flotillav1.PullRequest, r *flotillav1.PullResponse) (pages []*Page) {
	position := q.GetFrom()
	for _, part := range append([]*flotillav1.PullResponse{r}, r.GetFurther()...) {
		pages = append(pages, &Page{startPosition: position, requestKind: q.GetWant(), PullResponse: part})
		position = part.GetTo()
	}
	return pages
}

// decode returns false if the page is damaged. Every replica must be able to apply what is committed.
func (p *Page) decode() (ok bool) {
	p.items, ok = wireform.DecodeItems(p.PullResponse)
	return ok
}

func (p *Page) isChunk() bool { return p.requestKind == flotillav1.PullRequest_WANT_SCAN }

// entries turns a page into log entries. It returns nil if the page does not continue the
// import, or has nothing new.
func (p *Page) entries(status *machine.ImportStatus) (entries []*machine.MoveEntry) {
	progress := &status.Import
	pageEntry := func(kind machine.MoveKind) *machine.MoveEntry {
		c := status.NewEntry(kind)
		c.From = p.startPosition
		c.To = p.GetTo()
		c.ChangesStart = p.GetBegun()
		c.Items = p.items
		return c
	}
	if p.isChunk() {
		if progress.HasAllChunks || !bytes.Equal(progress.ChunkPosition, p.startPosition) {
			return nil
		}
		c := pageEntry(machine.MoveChunk)
		c.Done = p.GetDone()
		if p.GetByDigests() {
			c.Verification = machine.ByDigests
		}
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
	return sum + len(r.GetPacked())
}

// ResponseBytes returns the size of the keys and values in all pages of a response.
func ResponseBytes(r *flotillav1.PullResponse) int {
	sum := PageBytes(r)
	for _, page := range r.GetFurther() {
		sum += PageBytes(page)
	}
	return sum
}

// ErrChanged means that the state changed while it was read.
var ErrChanged = errors.New("the group's state changed while it was read: try again")

// ComparePage compares a page of the source's copy with the target's stored copy. The argument moves must have been read
// after the view was created.
func ComparePage(view *statestore.View, moves *machine.Moves, id ImportID, page *Page) (machine.Difference, error) {
	viewIndex, err := view.Index()
	if err != nil {
		return machine.Difference{}, err
	}
	status, importing := moves.FindImport(id.Shard)
	switch {
	case !importing || status.Record.Migration != id.Move:
		return machine.Difference{}, ErrChanged
	case viewIndex > moves.Applied:
		// The view may include a clear that the snapshot of the moves does not show yet, so that the cleared keys would
		// look lost.
		return machine.Difference{}, ErrChanged
	}
	end := page.GetTo()
	if page.GetDone() {
		end = nil
	}
	return machine.FirstDifference(view, &status, page.items, page.startPosition, end)
}

// CheckDigest reads the target's stored copy, and compares its digest with the running digest in the same view. The
// function onRead is that of machine.DigestCopy.
//
// The running digest began as the one that was handed off. Each write has added its new record, and has subtracted the
// record that the store really had. So a record that was lost or changed shows even after a client has overwritten it.
func CheckDigest(view *statestore.View, id ImportID, onRead func(bytes int) error) (machine.Difference, error) {
	record, err := machine.ReadShard(view, id.Shard)
	if err != nil {
		return machine.Difference{}, err
	}
	progress, err := machine.ReadImport(view, id.Shard)
	if err != nil {
		return machine.Difference{}, err
	}
	if progress == nil || record.Migration != id.Move || !record.Unverified {
		return machine.Difference{}, ErrChanged
	}
	stored, err := machine.DigestCopy(view, id.Shard, &record, onRead)
	if err != nil || stored == progress.Digest {
		return machine.Difference{}, err
	}
	return machine.Difference{What: "the digest"}, nil
}
