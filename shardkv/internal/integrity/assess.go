package integrity

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A recovery deletes the unreadable ranges of a replica's store. A large value consists of a key and further records
// (pages), so that could leave half a value. This file finds the remaining parts, which must be deleted too.

// Loss is what follows from the loss of some records.
type Loss struct {
	// Dependents lists the ranges of store keys that must be deleted with the lost records.
	Dependents []statestore.KeyRange
	// Shards lists the affected shards, in ascending order.
	Shards []shardmap.ShardID
	// Lines names what is lost, for an operator. It has the names of keys.
	Lines []string
}

// Assess finds out what follows if a replica loses some ranges of store keys. The ranges must be sorted and disjoint,
// and everything else must be readable. Assess reads the affected shards entirely, if they have ever had pages.
func Assess(ctx context.Context, view *statestore.View, lost []statestore.KeyRange) (loss Loss, err error) {
	copies, err := copiesIn(view)
	if err != nil {
		return Loss{}, err
	}
	for _, c := range copies {
		a := assessment{shardCopy: c, loss: &loss}
		for _, keys := range lost {
			if gap, exists := Intersect(c.keys(), keys); exists {
				a.gaps = append(a.gaps, gap)
				a.nameGap(gap)
			}
		}
		if len(a.gaps) == 0 {
			continue
		}
		loss.Shards = append(loss.Shards, c.shard)
		if !c.record.HasHadPages {
			continue
		}
		if err := a.run(ctx); err != nil {
			return Loss{}, fmt.Errorf("shard %d: %w", c.shard, err)
		}
	}
	return loss, nil
}

// assessment is the part of Assess that concerns the stored data (copy) of one shard.
type assessment struct {
	shardCopy
	loss *Loss
	// gaps lists the lost ranges within the copy.
	gaps []statestore.KeyRange
	// lastPages is the range of the pages of the value to which the last visited page belongs.
	lastPages statestore.KeyRange
}

// run visits all records between the gaps.
func (a *assessment) run(ctx context.Context) error {
	rest := a.keys()
	for _, gap := range a.gaps {
		if err := a.visitAll(ctx, statestore.KeyRange{Lo: rest.Lo, Hi: gap.Lo}); err != nil {
			return err
		}
		rest.Lo = gap.Hi
	}
	return a.visitAll(ctx, rest)
}

func (a *assessment) visitAll(ctx context.Context, keys statestore.KeyRange) error {
	if bytes.Equal(keys.Lo, keys.Hi) {
		return nil
	}
	var visitErr error
	next, err := a.scan(ctx, keys, func(name []byte, record keyspace.Stored) (bool, error) {
		switch {
		case record.Kind == keyspace.KindPage, record.Kind == keyspace.KindRawPage:
			visitErr = a.visitPage(name)
		case record.PagesID() != 0:
			visitErr = a.visitKey(ctx, name, record)
		}
		return true, visitErr
	})
	if visitErr == nil && statestore.IsDamage(err) && bytes.Equal(next, keys.Hi) {
		// The iterator has looked into the gap, only to find the end of its range.
		return nil
	}
	return err
}

// overlapsGap reports whether any record in a range is lost.
func (a *assessment) overlapsGap(keys statestore.KeyRange) bool {
	return slices.ContainsFunc(a.gaps, func(gap statestore.KeyRange) bool {
		_, exists := Intersect(keys, gap)
		return exists
	})
}

func (a *assessment) recordOf(name []byte) statestore.KeyRange {
	return statestore.KeyRange{Lo: a.storeKey(name), Hi: append(a.storeKey(name), 0)}
}

func (a *assessment) isLost(name []byte) bool { return a.overlapsGap(a.recordOf(name)) }

// visitKey deletes a value if one of its pages is lost.
func (a *assessment) visitKey(ctx context.Context, name []byte, root keyspace.Stored) error {
	pages := a.pagesOf(name, root.PagesID())
	if !a.overlapsGap(pages) {
		return nil
	}
	isWhole, err := a.keepsAllPages(ctx, name, root)
	if !isWhole && err == nil {
		a.loss.Dependents = append(a.loss.Dependents, a.recordOf(name), pages)
		a.addLine("the %v %s", root.Kind.Plain(), keyname.Text(name))
	}
	return err
}

// keepsAllPages reports whether all pages of a value lie outside the gaps.
func (a *assessment) keepsAllPages(ctx context.Context, name []byte, root keyspace.Stored) (bool, error) {
	if root.Kind.Plain() != keyspace.KindString {
		return walk(ctx, name, root, func(name []byte, _ keyspace.Kind) (keyspace.Stored, bool, error) {
			if a.isLost(name) {
				return keyspace.Stored{}, false, nil
			}
			page, err := a.get(name)
			return page, true, err
		})
	}
	// A page in a gap may never have been stored, because it had only zeros. There is no way to tell.
	for number := range largestring.Decode(root.Body).PageCount() {
		if a.isLost(keyname.Page(name, root.PagesID(), uint32(number))) {
			return false, nil
		}
	}
	return true, nil
}

// visitPage deletes the pages of a value if nothing else would ever do so. That is the case if its key is lost, or the
// cleanup marker that was stored when the key was deleted.
func (a *assessment) visitPage(name []byte) error {
	owner, id := keyname.Owner(name), keyname.PageCollection(name)
	pages := a.pagesOf(owner, id)
	if bytes.Equal(pages.Lo, a.lastPages.Lo) {
		return nil
	}
	a.lastPages = pages
	switch {
	case a.isLost(owner):
		a.loss.Dependents = append(a.loss.Dependents, pages)
		a.addLine("the key %s", keyname.Text(owner))
	case a.isLost(keyname.Remnant(owner, id)):
		root, err := a.get(owner)
		if err == nil && root.PagesID() != id {
			a.loss.Dependents = append(a.loss.Dependents, pages)
		}
		return err
	}
	return nil
}

func (a *assessment) addLine(format string, args ...any) {
	a.loss.Lines = append(a.loss.Lines, fmt.Sprintf("shard %d: ", a.shard)+fmt.Sprintf(format, args...))
}

// nameGap describes the records in a gap. Their own names are lost with them, so it names their neighbors.
func (a *assessment) nameGap(gap statestore.KeyRange) {
	pagesFrom, pagesTo := keyname.PageRange()
	_, reservedTo := keyname.ReservedRange()
	all := a.keys()
	for _, area := range []struct {
		keys    statestore.KeyRange
		content string
	}{
		{statestore.KeyRange{Lo: all.Lo, Hi: a.storeKey(pagesFrom)}, "any keys"},
		{statestore.KeyRange{Lo: a.storeKey(pagesFrom), Hi: a.storeKey(pagesTo)}, "any receipts of ONCE for keys"},
		{statestore.KeyRange{Lo: a.storeKey(reservedTo), Hi: all.Hi}, "any keys"},
	} {
		if part, exists := Intersect(area.keys, gap); exists {
			a.addLine("%s between %s and %s", area.content, a.boundText(part.Lo, "the first"), a.boundText(part.Hi, "the last"))
		}
	}
}

// boundText returns the name of the key at the bound of a gap, or openText if the bound names no key.
func (a *assessment) boundText(bound []byte, openText string) string {
	name, isInCopy := bytes.CutPrefix(bound, a.storeKey(nil))
	// A bound is often the successor of a name, which is the name with a zero byte appended.
	name = keyname.Owner(bytes.TrimSuffix(keyname.Owner(name), []byte{0}))
	if !isInCopy || len(name) == 0 || keyname.IsHidden(name) {
		return openText
	}
	return keyname.Text(name)
}
