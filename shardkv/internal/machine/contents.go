package machine

import (
	"bytes"
	"cmp"
	"errors"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// VisitContents visits the records that a group stores for a shard (its copy) and that are live at the given time, in name
// order. If visitPages is false, it visits the keys. Otherwise it visits the pages, which are the separately stored parts
// of large values, and the receipts, which are the stored replies of commands that must not run twice. Expired and deleted
// data is skipped even if it is still stored. visit must not retain its arguments.
func VisitContents(view *statestore.View, shard shardmap.ShardID, inc Incarnation, time int64, visitPages bool, visit func(name []byte, r Record) error) error {
	c := contentsReader{view: view, shard: shard, inc: inc, time: time, visit: visit}
	from, to := keyname.PageRange()
	if visitPages {
		return c.read(from, to, c.visitPage)
	}
	if err := c.read(nil, from, c.visitKey); err != nil {
		return err
	}
	return c.read(to, nil, c.visitKey)
}

// ContentsSum returns a digest of the records of a shard's copy that are live at the given time. It ignores versions.
func ContentsSum(view *statestore.View, shard shardmap.ShardID, inc Incarnation, time int64) (s Sum, err error) {
	add := func(name []byte, r Record) error {
		s.AddContent(name, r)
		return nil
	}
	err = VisitContents(view, shard, inc, time, true /* visitPages */, add)
	if err == nil {
		err = VisitContents(view, shard, inc, time, false /* visitPages */, add)
	}
	return s, err
}

// SumShard returns the ContentsSum of a shard's current copy. isServed is false if the group does not serve the shard.
func SumShard(r *statestore.Replica, shard shardmap.ShardID, time int64) (s Sum, isServed bool, err error) {
	isServed, err = viewShard(r, shard, func(view *statestore.View, inc Incarnation) (err error) {
		s, err = ContentsSum(view, shard, inc, time)
		return err
	})
	return s, isServed, err
}

// KeySum returns a digest of one key and its pages. The digest depends on the ID of the pages. If pagesID is not 0, it
// stands in for that ID, so that a value can be compared with a restored copy of it.
func KeySum(view *statestore.View, shard shardmap.ShardID, inc Incarnation, name []byte, r Record, pagesID uint64) (s Sum, err error) {
	id := r.collectionID()
	pagesID = cmp.Or(pagesID, id)
	if id != 0 {
		r = r.withPagesID(pagesID)
	}
	s.AddContent(name, r)
	c := contentsReader{view: view, shard: shard, inc: inc}
	err = c.readPages(name, id, func(pageName []byte, page Record) error {
		s.AddContent(keyname.Page(name, pagesID, keyname.PageNumber(pageName)), page)
		return nil
	})
	return s, err
}

// ListedKey is what ListShard tells about a key.
type ListedKey struct {
	Name    []byte
	Sum     Sum
	Expires int64
	// PagesID is the ID of the key's pages, or 0 if it has none.
	PagesID uint64
}

// Limits of ListShard.
const (
	listKeysMax = 4096
	// listResultBytesMax limits the bytes returned, because callers accept messages of up to 16 MiB.
	listResultBytesMax = 8 << 20
	// listReadBytesMax limits the bytes of names and values that are read.
	listReadBytesMax = 32 << 20
)

// ListShard visits the keys that begin with prefix and sort after afterKey, with their digests. hasMore is true if a
// limit cut the list short. visit may retain its arguments.
//
// ListShard fails while the pages of a deleted key with that prefix are still being removed. If a Load restored
// such a key now, the cleanup would delete its restored pages.
func ListShard(r *statestore.Replica, shard shardmap.ShardID, prefix, afterKey []byte, visit func(ListedKey)) (hasMore, isServed bool, err error) {
	isServed, err = viewShard(r, shard, func(view *statestore.View, inc Incarnation) (err error) {
		if err := checkNoCleanups(view, shard, inc, prefix); err != nil {
			return err
		}
		nameBytes := 0
		readBytes := uint64(0)
		hasMore, err = listKeys(view, shardView{shard: shard, inc: inc}, prefix, afterKey, func(name []byte, r Record) error {
			if nameBytes > listResultBytesMax || readBytes > listReadBytesMax {
				return errListFull
			}
			s, err := KeySum(view, shard, inc, name, r, 0 /* pagesID */)
			if err != nil {
				return err
			}
			nameBytes += len(name)
			readBytes += s.Bytes
			visit(ListedKey{Name: name, Sum: s, Expires: r.Expires, PagesID: r.collectionID()})
			return nil
		})
		return err
	})
	return hasMore, isServed, err
}

// ListRecords is like ListShard, but visits the records of the keys, and reads no pages.
func ListRecords(r *statestore.Replica, shard shardmap.ShardID, prefix, afterKey []byte, visit func(name []byte, r Record)) (hasMore, served bool, err error) {
	served, err = viewShard(r, shard, func(view *statestore.View, inc Incarnation) (err error) {
		size := 0
		hasMore, err = listKeys(view, shardView{shard: shard, inc: inc}, prefix, afterKey, func(name []byte, r Record) error {
			if size > listResultBytesMax {
				return errListFull
			}
			size += len(name) + len(r.Value)
			visit(name, r)
			return nil
		})
		return err
	})
	return hasMore, served, err
}

// listKeys visits up to listKeysMax keys, or fewer if visit returns errListFull. hasMore is true if keys remain.
func listKeys(view *statestore.View, v shardView, prefix, afterKey []byte, visit func(name []byte, r Record) error) (hasMore bool, err error) {
	group, err := ReadGroup(view)
	if err != nil {
		return false, err
	}
	span := Span{Prefix: prefix}
	if len(afterKey) > 0 {
		span.Start = append(bytes.Clone(afterKey), 0)
	}
	keyCount := 0
	for _, keyRange := range v.visibleRanges(span) {
		err := eachKeyIn(view, keyRange, group.Time, func(name []byte, r Record) error {
			if keyCount == listKeysMax {
				return errListFull
			}
			keyCount++
			return visit(name, r)
		})
		if errors.Is(err, errListFull) {
			return true, nil
		}
		if err != nil {
			return false, err
		}
	}
	return false, nil
}

// errListFull stops a listing that has reached one of its limits.
var errListFull = errors.New("there are more")

// viewShard calls the function read with a view and the shard's current incarnation. isServed is false if the group
// does not serve the shard.
func viewShard(r *statestore.Replica, shard shardmap.ShardID, read func(*statestore.View, Incarnation) error) (isServed bool, err error) {
	view, err := r.View()
	if err != nil {
		return false, err
	}
	defer view.Close()
	record, err := ReadShard(view, shard)
	if err != nil || !record.State.Serves() {
		return false, err
	}
	return true, read(view, record.Incarnation)
}

// AddContent adds a record without its version.
func (s *Sum) AddContent(name []byte, r Record) {
	r.Version = 0
	s.addHash(digestOf(kindValue, name, r.appendHead(nil), r.Value))
	s.Bytes += uint64(len(name) + recordHeadBytes + len(r.Value))
}

// contentsReader reads the live records of one copy for VisitContents.
type contentsReader struct {
	view  *statestore.View
	shard shardmap.ShardID
	inc   Incarnation
	time  int64
	visit func([]byte, Record) error

	// owner is the key to which the last visited page belongs.
	owner []byte
	// ownerCollection is the ID of the live collection stored under owner, or 0 if there is none.
	ownerCollection uint64
}

// read visits the records with names in [from, to). A nil bound is unlimited.
func (c *contentsReader) read(from, to []byte, visit func([]byte, Record) error) error {
	lo, hi := valueKey(c.shard, c.inc, from), valueKey(c.shard, c.inc, to)
	if to == nil {
		hi = successor(hi)
	}
	it := c.view.NewIter(lo, hi)
	for ok := it.First(); ok; ok = it.Next() {
		r, err := decodeRecord(it.Value())
		if err == nil {
			err = visit(it.Key()[spaceBytes:], r)
		}
		if err != nil {
			it.Close()
			return err
		}
	}
	return it.Close()
}

// readPages visits the pages that a key has under an ID. The ID 0 has none.
func (c *contentsReader) readPages(key []byte, id uint64, visit func([]byte, Record) error) error {
	if id == 0 {
		return nil
	}
	return c.read(keyname.Page(key, id, 0), append(keyname.Page(key, id, math.MaxUint32), 0), visit)
}

func (c *contentsReader) visitKey(name []byte, r Record) error {
	if keyname.IsAncillary(name) || !r.liveAt(c.time) {
		return nil
	}
	return c.visit(name, r)
}

func (c *contentsReader) visitPage(name []byte, r Record) error {
	if r.Type == typeReceipt {
		if !r.liveAt(c.time) {
			return nil
		}
		return c.visit(name, r)
	}
	if owner := keyname.Owner(name); c.owner == nil || !bytes.Equal(owner, c.owner) {
		c.owner = bytes.Clone(owner)
		c.ownerCollection = 0
		stored, exists, err := c.view.Get(valueKey(c.shard, c.inc, owner))
		if err != nil {
			return err
		}
		if exists {
			ownerRecord, err := decodeRecord(stored)
			if err != nil {
				return err
			}
			if ownerRecord.liveAt(c.time) {
				c.ownerCollection = ownerRecord.collectionID()
			}
		}
	}
	if keyname.PageCollection(name) != c.ownerCollection {
		return nil
	}
	return c.visit(name, r)
}

// isEmpty reports whether a shard's copy stores no keys and no pages. Recorded answers do not count.
func (sh *Shard) isEmpty(b *statestore.Batch) (bool, error) {
	it := b.Iter(spaceOf(kindValue, sh))
	exists := it.First()
	return !exists, it.Close()
}
