package keyspace

import (
	"math/rand/v2"
	"slices"
)

// Hash is the value of a hash. It also implements Set, using empty values. A small hash is stored in its key's record. A
// large one moves to B-trees whose nodes are separate records, called pages.
type Hash struct {
	key *Key
	// isSet is true if this is a set, whose values are not stored.
	isSet bool
	// large holds the fields if they are stored in pages. In that case fields, index, scannedCount and bytes are
	// unused.
	large  *largeValue
	fields []field
	// index maps each name to its position in fields. It is built lazily; see searchesBeforeIndex.
	index map[string]int
	// scannedCount counts the fields that linear searches have visited.
	scannedCount int
	// bytes is the encoded size of fields.
	bytes int

	// firstExpiry and lastExpiry are the earliest and the latest expiry of the stored fields, or 0 if none expires.
	firstExpiry, lastExpiry int64
}

type field struct{ name, value []byte }

// searchesBeforeIndex is the number of linear searches after which a collection builds an index. The index costs about
// as much as that many searches.
const searchesBeforeIndex = 16

// As in Redis, a hash keeps its insertion order if it has at most orderedFieldsMax fields, and no name or value is
// longer than orderedBytesMax.
const (
	orderedFieldsMax = 512
	orderedBytesMax  = 64
)

// Hash returns the key's value as a hash, an empty one if the key does not exist. The key must be a hash
// or absent.
func (k *Key) Hash() *Hash { return open(k, KindHash, decodeHash) }

// Set returns the key's value as a set, an empty one if the key does not exist. The key must be a set or
// absent.
func (k *Key) Set() *Set { return &Set{open(k, KindSet, decodeSet)} }

func decodeHash(k *Key, body []byte) *Hash { return (&Hash{key: k}).decode(body) }
func decodeSet(k *Key, body []byte) *Hash  { return (&Hash{key: k, isSet: true}).decode(body) }

func (h *Hash) decode(body []byte) *Hash {
	if h.key.pagesID != 0 && h.key.hasExpiringData && !h.isSet {
		return h.decodeWithExpiries(body)
	}
	if h.key.pagesID != 0 {
		h.large = decodeLarge(h.key, body)
		return h
	}
	itemCount := 0
	eachItem(body, func([]byte) { itemCount++ })
	if !h.isSet {
		itemCount /= 2
	}
	h.fields = make([]field, 0, itemCount)
	for range itemCount {
		var f field
		f.name, body, _ = nextItem(body)
		if !h.isSet {
			f.value, body, _ = nextItem(body)
		}
		h.add(f)
	}
	return h
}

func (h *Hash) encode() []byte {
	if h.large != nil {
		return h.appendExpiries(h.key, h.large.encode())
	}
	b := make([]byte, 0, h.bytes+8)
	for _, f := range h.fields {
		b = appendItem(b, f.name)
		if !h.isSet {
			b = appendItem(b, f.value)
		}
	}
	return b
}

// isGone reports whether Len() == 0, without reading any pages. The second tree has two elements for each field with an
// expiry. So a hash with pages is empty if all its fields have an expiry, and the latest one has passed.
func (h *Hash) isGone() bool {
	if h.large == nil {
		return len(h.fields) == 0
	}
	return 2*h.large.first.count == h.large.second.count && h.lastExpiry <= h.key.space.now
}

func (h *Hash) size() int { return h.large.size() }

func (h *Hash) copyTo(dst *Key) {
	if h.large.copyPages(dst) {
		dst.body = h.appendExpiries(dst, dst.body)
		return
	}
	openDst := dst.Hash
	if h.isSet {
		openDst = func() *Hash { return dst.Set().hash }
	}
	h.Each(func(name, value []byte) bool {
		openDst().Put(name, value)
		return !h.key.space.Stopped()
	})
}

// keepsOrder reports whether the hash is small enough that Redis would keep its insertion order.
func (h *Hash) keepsOrder() bool {
	return !h.isSet && len(h.fields) <= orderedFieldsMax && h.bytes <= 9*inlineBytesMax &&
		!slices.ContainsFunc(h.fields, func(f field) bool { return len(f.name) > orderedBytesMax || len(f.value) > orderedBytesMax })
}

// moveToPagesIfLarge moves the fields to pages if they no longer fit in the key's record.
func (h *Hash) moveToPagesIfLarge() {
	if h.bytes > inlineBytesMax && !h.keepsOrder() && h.key.canHavePages() {
		h.makeTree()
	}
}

func (h *Hash) makeTree() {
	h.large = newLarge(h.key)
	for _, f := range h.fields {
		h.large.fields().put(f.name, f.value)
	}
	h.fields = nil
	h.index = nil
	h.bytes = 0
}

func (h *Hash) add(f field) {
	h.bytes += itemBytes(f.name) + itemBytes(f.value)
	h.fields = append(h.fields, f)
	if h.index != nil {
		h.index[string(f.name)] = len(h.fields) - 1
	}
}

func (h *Hash) reindex() {
	h.index = make(map[string]int, len(h.fields))
	for i, f := range h.fields {
		h.index[string(f.name)] = i
	}
}

// find returns the index of a field, or -1 if it does not exist.
func (h *Hash) find(name []byte) int {
	if h.index == nil && h.scannedCount > searchesBeforeIndex*len(h.fields) {
		h.reindex()
	}
	if h.index != nil {
		if i, exists := h.index[string(name)]; exists {
			return i
		}
		return -1
	}
	h.scannedCount += len(h.fields)
	return slices.IndexFunc(h.fields, func(f field) bool { return string(f.name) == string(name) })
}

// Len is the number of fields.
func (h *Hash) Len() int {
	if h.large != nil {
		return max(h.large.first.count-h.expiredCount(), 0)
	}
	return len(h.fields)
}

// Get returns the value of a field.
func (h *Hash) Get(name []byte) (value []byte, exists bool) {
	if h.hasExpired(name) {
		return nil, false
	}
	if h.large != nil {
		return h.large.fields().get(name)
	}
	if i := h.find(name); i >= 0 {
		return h.fields[i].value, true
	}
	return nil, false
}

// Put sets a field and clears its expiry. It retains both slices, and reports whether the field is new.
func (h *Hash) Put(name, value []byte) (isNew bool) {
	wasExpired := h.removeExpiry(name)
	return h.Update(name, value) || wasExpired
}

// Update is like Put, but a field that exists keeps its expiry.
func (h *Hash) Update(name, value []byte) (isNew bool) {
	h.key.touch()
	if h.large != nil {
		wasExpired := h.hasExpired(name) && h.removeExpiry(name)
		return h.large.fields().put(name, value) || wasExpired
	}
	defer h.moveToPagesIfLarge()
	if i := h.find(name); i >= 0 {
		h.bytes += itemBytes(value) - itemBytes(h.fields[i].value)
		h.fields[i].value = value
		return false
	}
	h.add(field{name, value})
	return true
}

// Delete removes a field. It reports whether there was one.
func (h *Hash) Delete(name []byte) bool {
	if h.large != nil {
		wasExpired := h.removeExpiry(name)
		return h.large.fields().delete(name) && !wasExpired
	}
	i := h.find(name)
	if i < 0 {
		return false
	}
	h.key.touch()
	h.bytes -= itemBytes(h.fields[i].name) + itemBytes(h.fields[i].value)
	if len(h.fields) <= orderedFieldsMax {
		h.index = nil
		h.scannedCount = 0
	} else if last := len(h.fields) - 1; i < last {
		h.fields[i], h.fields[last] = h.fields[last], h.fields[i]
		if h.index != nil {
			h.index[string(h.fields[i].name)] = i
		}
		i = last
	}
	delete(h.index, string(name))
	h.fields = slices.Delete(h.fields, i, i+1)
	return true
}

// clear removes all fields.
func (h *Hash) clear() {
	h.key.prepareClear()
	*h = Hash{key: h.key, isSet: h.isSet}
}

// Each visits all fields until visit returns false. visit must not change the hash.
func (h *Hash) Each(visit func(name, value []byte) bool) {
	if h.large != nil {
		h.large.fields().eachElement(func(e element) bool { return h.hasExpired(e.name()) || visit(e.name(), e.value) })
		return
	}
	for _, f := range h.fields {
		if !visit(f.name, f.value) {
			return
		}
	}
}

// Scan visits about count fields, and returns the next cursor, or 0 at the end. The first cursor is 0. A field that
// exists throughout the scan is visited at least once, even if the hash changes.
func (h *Hash) Scan(cursor uint64, count int, visit func(name, value []byte)) (next uint64) {
	if h.large != nil {
		return h.large.fields().scan(cursor, count, h.skipExpired(visit))
	}
	return scan(h.fields, func(f field) []byte { return f.name }, cursor, count, func(f field) { visit(f.name, f.value) })
}

// Sample visits n distinct random fields, or all fields if there are fewer.
func (h *Hash) Sample(rng *rand.Rand, n int, visit func(name, value []byte)) {
	if h.hasExpiredFields() {
		h.sampleUnexpired(rng, n, visit)
		return
	}
	if h.large != nil {
		h.large.first.sample(rng, n, h.skipExpired(visit))
		return
	}
	sample(rng, n, len(h.fields), func(i int) { visit(h.fields[i].name, h.fields[i].value) })
}

// Set is the value of a set.
type Set struct{ hash *Hash }

// Len is the number of members.
func (s *Set) Len() int { return s.hash.Len() }

// Has reports whether a member exists.
func (s *Set) Has(member []byte) bool {
	_, exists := s.hash.Get(member)
	return exists
}

// Add adds a member and retains the slice. It reports whether the member is new.
func (s *Set) Add(member []byte) bool { return !s.Has(member) && s.hash.Put(member, nil) }

// Remove removes a member. It reports whether there was one.
func (s *Set) Remove(member []byte) bool { return s.hash.Delete(member) }

// Pop removes n random members, or all if there are fewer, and returns them.
func (s *Set) Pop(rng *rand.Rand, n int) (members [][]byte) {
	h := s.hash
	add := func(member []byte) { members = append(members, member) }
	switch {
	case h.Len() == 0:
	case n >= h.Len():
		s.Sample(rng, n, add)
		h.clear()
	case h.large != nil:
		var keys [][]byte
		for _, e := range h.large.first.randomElements(rng, n) {
			keys = append(keys, e.key)
			add(e.name())
		}
		h.large.first.removeAll(keys)
		rng.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	default:
		s.Sample(rng, n, add)
		for _, m := range members {
			h.Delete(m)
		}
	}
	return members
}

// Each visits all members until visit returns false. visit must not change the set.
func (s *Set) Each(visit func(member []byte) bool) {
	s.hash.Each(func(name, _ []byte) bool { return visit(name) })
}

// Scan is like Hash.Scan.
func (s *Set) Scan(cursor uint64, count int, visit func(member []byte)) (next uint64) {
	return s.hash.Scan(cursor, count, func(name, _ []byte) { visit(name) })
}

// Sample is like Hash.Sample.
func (s *Set) Sample(rng *rand.Rand, n int, visit func(member []byte)) {
	s.hash.Sample(rng, n, func(name, _ []byte) { visit(name) })
}
