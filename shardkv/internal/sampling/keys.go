package sampling

import (
	"bytes"
	"cmp"
	"hash/maphash"
	"math"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// This file measures the keys that a sample of disk usage meets, and adds them to its tally. A large value is stored in
// separate records, its pages. One pass finds such keys through their pages (ownerAt), and another counts the rest (keyAt).

// readValueBytesMax is the size of the largest record that is read only to be counted. Larger ones are in separate
// files, and their size is known without reading them.
const readValueBytesMax = 4<<10 - 1

// key is a key that a pass has met. Its name is valid until the cursor moves.
type key struct {
	// name is the stored name.
	name  []byte
	copy  *shardCopy
	bytes int
	// isEtcd is true if the key holds a virtual etcd.
	isEtcd bool
	// [pagesLo, pagesHi) is the store range of its pages. It is set only in the pass through pages.
	pagesLo, pagesHi []byte
}

// keyAt returns the key at a cursor. It counts if the user may read it, and it has no pages.
func (g *group) keyAt(c *cursor) (k key, counts bool, err error) {
	k = key{name: c.name(), copy: c.at.copy}
	stored, size, err := c.iter.ValueUpTo(readValueBytesMax)
	g.meter.read(len(k.name) + len(stored))
	if err != nil || !g.mayRead(k.name) {
		return k, false, err
	}
	if stored == nil {
		// A large record without pages is the whole value, so its size is all that matters.
		if hasPages, err := g.hasPages(&k); err != nil || (!hasPages && c.at.class != tally.EtcdClass) {
			k.bytes = nameBytes(k.name) + size - machine.RecordHeadBytes
			return k, err == nil, err
		}
		if stored, _, err = c.iter.ValueUpTo(math.MaxInt); err != nil {
			return k, false, err
		}
		g.meter.read(len(stored))
	}
	record, err := machine.DecodeRecord(stored)
	if err == nil && mayHavePages(record) {
		if hasPages, err := g.hasPages(&k); err != nil || hasPages {
			return k, false, err
		}
	}
	k.measure(record)
	return k, err == nil, err
}

// ownerAt returns the key that owns the page at a cursor. It counts if the user may read it, it was not found before,
// and its value has a format with pages. Otherwise the page is a receipt, or is about to be removed.
func (g *group) ownerAt(c *cursor) (k key, counts bool, err error) {
	k = key{name: keyname.Owner(c.name()), copy: c.at.copy}
	k.pagesLo, k.pagesHi = pagesAround(c.iter.Key())
	if bytes.Equal(k.pagesLo, k.pagesHi) { // No page has such a name.
		k.pagesHi = append(slices.Clone(k.pagesHi), 0)
	}
	if !g.mayRead(k.name) || g.found[g.hash(k.name)] {
		return k, false, nil
	}
	record, exists, err := g.readRecord(&k)
	if !exists || !mayHavePages(record) {
		return k, false, err
	}
	k.measure(record)
	return k, true, nil
}

func (g *group) mayRead(name []byte) bool {
	return !keyname.IsHidden(name) && (g.user == nil || g.user.MayStored(catalog.Read, name))
}

func (g *group) hash(name []byte) uint64 { return maphash.Bytes(g.seed, name) }

// measure sets the size and the kind of a key.
func (k *key) measure(record machine.Record) {
	k.bytes = nameBytes(k.name) + len(record.Value)
	if mayHavePages(record) {
		k.bytes = nameBytes(k.name) + Describe(k.name, record).Bytes
	}
	k.isEtcd = keyspace.Kind(record.Type).Plain() == keyspace.KindEtcd && bytes.HasPrefix(k.name, []byte(keyname.EtcdPrefix))
}

func nameBytes(storedName []byte) int {
	_, name := keyname.Split(storedName)
	return len(name)
}

func (g *group) readRecord(k *key) (record machine.Record, exists bool, err error) {
	stored, exists, err := g.view.Get(slices.Concat(k.copy.space, k.name))
	g.meter.seek()
	g.meter.read(len(k.name) + len(stored))
	if exists && err == nil {
		record, err = machine.DecodeRecord(stored)
	}
	return record, exists && err == nil, err
}

// hasPages reports whether the pass through pages meets a key.
func (g *group) hasPages(k *key) (bool, error) {
	if !k.copy.hasHadPages {
		return false, nil
	}
	g.meter.seek()
	it := g.view.NewKeyIter(pagesAround(slices.Concat(k.copy.space, keyname.Page(k.name, 0, 0))))
	found := it.First()
	return found, it.Close()
}

// pagesAround returns the store range of all pages of the key among whose pages a store key lies. If there is no such
// key, both results are the store key itself.
func pagesAround(storeKey []byte) (lo, hi []byte) {
	space := min(len(storeKey), machine.SpaceBytes)
	prefix, isAmongPages := keyname.PagesPrefix(storeKey[space:])
	if !isAmongPages {
		return storeKey, storeKey
	}
	lo = slices.Concat(storeKey[:space], prefix)
	return lo, successor(lo)
}

func (g *group) countExactly(k *key) {
	g.add(&g.tally.Tree, k, 1)
	k.copy.exactBytes += float64(k.bytes)
}

// add adds a key to a tree. The key stands for weight such keys.
func (g *group) add(tree *tally.Tree, k *key, weight float64) {
	g.tally.KeysRead++
	db, name := keyname.Split(k.name)
	amount := tally.Amount{Keys: weight, Bytes: weight * float64(k.bytes)}
	if k.isEtcd {
		name = bytes.TrimSuffix(name[len(keyname.EtcdPrefix):], []byte("}"))
		tree.AddEtcd(string(bytes.ToValidUTF8(name[:min(len(name), tally.NameBytesMax)], []byte("?"))), amount)
		return
	}
	tree.Add(db, name[g.prefixBytes:], amount)
}

// noteLarge lists a key if it is among the largest so far. Its type is looked up later, because most keys are soon
// pushed out of the list.
func (g *group) noteLarge(k *key) {
	if g.tally.IsLarge(uint64(k.bytes)) {
		db, name := keyname.Split(k.name)
		g.tally.NoteLarge(&flotillav1.LargeKey{Database: uint32(db), Key: slices.Clone(name), Bytes: uint64(k.bytes), Shard: uint32(k.copy.shard)})
	}
}

// describeLargest completes the list of the largest keys, and cuts their names.
func (g *group) describeLargest(copies []*shardCopy) error {
	for _, large := range g.tally.Largest() {
		i, _ := slices.BinarySearchFunc(copies, large.Shard, func(c *shardCopy, shard uint32) int { return cmp.Compare(uint32(c.shard), shard) })
		k := key{name: keyname.InDatabase(int(large.Database), large.Key), copy: copies[i]}
		record, _, err := g.readRecord(&k)
		if err != nil {
			return err
		}
		value := Describe(k.name, record)
		large.Type, large.Elements = value.Kind.String(), uint64(value.Elements)
		if len(large.Key) > tally.NameBytesMax {
			large.Key, large.Truncated = slices.Clone(large.Key[:tally.NameBytesMax]), true
		}
	}
	return nil
}
