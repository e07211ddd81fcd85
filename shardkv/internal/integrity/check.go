package integrity

import (
	"bytes"
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// lookupBytes is the work of looking for one page, expressed in bytes that are read in order.
const lookupBytes = 256

// Checker finds the broken values in a view (a snapshot of a replica's store). A large value consists of a key and further
// records, its pages, and is broken if one is missing. The Checker reads the records in order, and looks for the pages that
// each one refers to. So any range can be checked by itself, however large the values are. Only one goroutine may use a
// Checker at a time.
type Checker struct {
	// Broken has the stored names of the broken values that were found so far. It stops growing at
	// limits.BrokenKeysMax.
	Broken [][]byte
	// OnRead, if set, is called with the size of each record that is read. It may block.
	OnRead func(bytes int)

	// copies lists the served shards that may have pages.
	copies []shardCopy
	// time is the group's time. Values that have expired by then are not checked.
	time int64
	// lastSuspect is the key that was last found to be whole, although a page with its name refers to a missing one.
	lastSuspect []byte
	// workLeft is the budget of the current call of Check, in bytes.
	workLeft int64
}

// NewChecker returns a checker, which is valid until the view is closed. It finds nothing in a group that is being
// loaded, because the missing pages may still arrive.
func NewChecker(view *statestore.View) (*Checker, error) {
	group, err := machine.ReadGroup(view)
	if err != nil {
		return nil, err
	}
	if group.Closed.IsLoading() {
		return new(Checker), nil
	}
	copies, err := copiesIn(view)
	// A copy that is still arriving has keys whose pages come later.
	copies = slices.DeleteFunc(copies, func(c shardCopy) bool { return !c.record.State.Serves() || !c.record.HasHadPages })
	return &Checker{copies: copies, time: group.Time}, err
}

// Check checks the records in a range of store keys. It stops after about workBytes, and then returns where the rest of
// the range begins. It returns nil if it has reached the end.
func (c *Checker) Check(ctx context.Context, keys statestore.KeyRange, workBytes int64) (next []byte, err error) {
	c.workLeft = workBytes
	first, _ := slices.BinarySearchFunc(c.copies, keys.Lo, func(s shardCopy, lo []byte) int { return bytes.Compare(s.keys().Hi, lo) })
	for i := first; i < len(c.copies); i++ {
		part, exists := Intersect(c.copies[i].keys(), keys)
		if !exists {
			continue
		}
		next, err := c.checkPart(ctx, &c.copies[i], part)
		if err != nil {
			return nil, err
		}
		if c.workLeft < 0 && (keys.Hi == nil || bytes.Compare(next, keys.Hi) < 0) {
			return next, nil
		}
	}
	return nil, nil
}

func (c *Checker) checkPart(ctx context.Context, s *shardCopy, keys statestore.KeyRange) (next []byte, err error) {
	// An iterator, unlike a lookup, does not displace the hot keys of clients from the store's cache.
	from, to := keyname.PageRange()
	pages := s.view.NewIter(s.storeKey(from), s.storeKey(to))
	defer pages.Close()
	return s.scan(ctx, keys, func(name []byte, record keyspace.Stored) (bool, error) {
		c.workLeft -= int64(len(name) + len(record.Body))
		if c.OnRead != nil {
			c.OnRead(len(name) + len(record.Body))
		}
		refs := record.References()
		if len(refs) == 0 {
			return c.workLeft >= 0, nil
		}
		owner, id := name, record.PagesID()
		if keyname.IsPage(name) {
			owner, id = keyname.Owner(name), keyname.PageCollection(name)
		}
		for _, ref := range refs {
			c.workLeft -= lookupBytes
			exists, err := hasPage(pages, s.storeKey(keyname.Page(owner, id, ref.Number)), ref.Kind)
			if err == nil && !exists {
				err = c.examine(ctx, s, owner, id)
			}
			if err != nil || !exists {
				return c.workLeft >= 0, err
			}
		}
		return c.workLeft >= 0, nil
	})
}

// hasPage reports whether a page of the given kind is stored.
func hasPage(pages *statestore.Iter, storeKey []byte, kind keyspace.Kind) (bool, error) {
	if !pages.SeekGE(storeKey) || !bytes.Equal(pages.Key(), storeKey) {
		return false, pages.Error()
	}
	r, err := machine.DecodeRecord(pages.Value())
	return keyspace.Kind(r.Type) == kind, err
}

// examine adds a value to c.Broken if it is broken. A missing page alone does not prove that: the record that refers to
// it may be a leftover of a deleted value.
func (c *Checker) examine(ctx context.Context, s *shardCopy, owner []byte, id uint64) error {
	isOwner := func(name []byte) bool { return bytes.Equal(name, owner) }
	if len(c.Broken) == limits.BrokenKeysMax || isOwner(c.lastSuspect) || slices.ContainsFunc(c.Broken, isOwner) {
		return nil
	}
	root, err := s.get(owner)
	if err != nil || root.PagesID() != id {
		return err
	}
	isBroken, err := s.isBroken(ctx, owner, root, c.time)
	if isBroken {
		c.Broken = append(c.Broken, bytes.Clone(owner))
	} else {
		c.lastSuspect = bytes.Clone(owner)
	}
	return err
}

// isBroken reports whether a value lacks a page, and has not expired by the given time. It reads the whole value.
func (c *shardCopy) isBroken(ctx context.Context, name []byte, root keyspace.Stored, time int64) (bool, error) {
	if root.HasExpired(time) {
		return false, nil
	}
	isWhole, err := walk(ctx, name, root, func(name []byte, kind keyspace.Kind) (keyspace.Stored, bool, error) {
		page, err := c.get(name)
		return page, page.Kind == kind, err
	})
	return !isWhole && err == nil, err
}

// Recheck returns the version of a key if its value is broken. It returns 0 if the value is whole or gone, or if the
// group is being loaded or does not serve its shard. It reads the whole value, unless the key still has brokenVersion.
func Recheck(ctx context.Context, view *statestore.View, shard shardmap.ShardID, name []byte, brokenVersion uint64) (version uint64, err error) {
	group, err := machine.ReadGroup(view)
	if err != nil || group.Closed.IsLoading() {
		return 0, err
	}
	record, err := machine.ReadShard(view, shard)
	if err != nil || !record.State.Serves() {
		return 0, err
	}
	s := shardCopy{view, shard, record}
	root, err := s.get(name)
	if err != nil || root.Version == brokenVersion {
		return root.Version, err
	}
	if isBroken, err := s.isBroken(ctx, name, root, group.Time); !isBroken {
		return 0, err
	}
	return root.Version, nil
}
