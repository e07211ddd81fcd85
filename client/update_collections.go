package client

func (tx *Tx) collection(key string) collection {
	return collection{client: tx.client, key: key, tx: tx}
}

// TxHash is a hash in a transaction. Make it with Tx.Hash.
type TxHash struct {
	tx   *Tx
	hash Hash
}

// Hash returns the hash in a key, as a part of the transaction. Nothing is sent. The following also holds for lists,
// sets, sorted sets and streams.
//
// Writes take effect when the transaction commits, and never cause a conflict. If one fails, for example with
// ErrWrongType, Update returns its error and changes nothing. Writes copy their arguments.
//
// A read takes one or two requests, and sees the earlier writes of the transaction. Another client's write is a conflict only if
// it changes the result. Each read, and the commit, repeats earlier reads of collections, so keep them small.
// After an error other than ErrNotFound and ErrWrongType the attempt has failed, and the function should return that
// error.
func (tx *Tx) Hash(key string) TxHash { return TxHash{tx, Hash{tx.collection(key)}} }

// Get is like Hash.Get.
func (h TxHash) Get(field string) ([]byte, error) { return h.hash.Get(h.tx.ctx, field) }

// MultiGet is like Hash.MultiGet.
func (h TxHash) MultiGet(fields ...string) (map[string][]byte, error) {
	return h.hash.MultiGet(h.tx.ctx, fields...)
}

// All returns all fields.
func (h TxHash) All() (map[string][]byte, error) { return h.hash.All(h.tx.ctx) }

// Len returns the number of fields.
func (h TxHash) Len() (int64, error) { return h.hash.Len(h.tx.ctx) }

// Put writes a field.
func (h TxHash) Put(field string, value []byte) {
	h.tx.queue("TxHash.Put", "HSET", h.hash.key, field, value)
}

// MultiPut writes several fields. Other fields remain.
func (h TxHash) MultiPut(fields map[string][]byte) {
	h.tx.queue("TxHash.MultiPut", "HSET", h.hash.key, flattenFields(fields)...)
}

// Incr is like Hash.Incr, but does not return the sum. If you need it, call Get afterwards.
func (h TxHash) Incr(field string, by int64) {
	h.tx.queue("TxHash.Incr", "HINCRBY", h.hash.key, field, by)
}

// Delete deletes fields, if they exist.
func (h TxHash) Delete(fields ...string) {
	h.tx.queue("TxHash.Delete", "HDEL", h.hash.key, toAnySlice(fields)...)
}

// TxList is a list in a transaction. Make it with Tx.List.
type TxList struct {
	tx   *Tx
	list List
}

// List returns the list in a key, as a part of the transaction; see [Tx.Hash].
func (tx *Tx) List(key string) TxList { return TxList{tx, List{tx.collection(key)}} }

// Range is like List.Range.
func (l TxList) Range(first, last int64) ([][]byte, error) {
	return l.list.Range(l.tx.ctx, first, last)
}

// Len returns the number of elements.
func (l TxList) Len() (int64, error) { return l.list.Len(l.tx.ctx) }

// PopLeft returns the first element, and removes it when the transaction commits. It counts as a read. If the list is
// empty, the error matches ErrNotFound.
func (l TxList) PopLeft() ([]byte, error) { return l.list.PopLeft(l.tx.ctx) }

// PopRight is like PopLeft for the last element.
func (l TxList) PopRight() ([]byte, error) { return l.list.PopRight(l.tx.ctx) }

// PushLeft adds elements at the beginning. The last argument becomes the first element of the list.
func (l TxList) PushLeft(elements ...[]byte) {
	l.tx.queue("TxList.PushLeft", "LPUSH", l.list.key, toAnySlice(elements)...)
}

// PushRight adds elements at the end.
func (l TxList) PushRight(elements ...[]byte) {
	l.tx.queue("TxList.PushRight", "RPUSH", l.list.key, toAnySlice(elements)...)
}

// Trim removes all elements except those that Range would return.
func (l TxList) Trim(first, last int64) {
	l.tx.queue("TxList.Trim", "LTRIM", l.list.key, first, last)
	if l.tx.err == nil && arePositionsReversed(first, last) {
		l.tx.err = errReversedTrim
	}
}

// TxSet is a set in a transaction. Make it with Tx.Set.
type TxSet struct {
	tx  *Tx
	set Set
}

// Set returns the set in a key, as a part of the transaction; see [Tx.Hash].
func (tx *Tx) Set(key string) TxSet { return TxSet{tx, Set{tx.collection(key)}} }

// Has reports whether the set has a member.
func (s TxSet) Has(member string) (bool, error) { return s.set.Has(s.tx.ctx, member) }

// Members returns all members, in no particular order.
func (s TxSet) Members() ([]string, error) { return s.set.Members(s.tx.ctx) }

// Len returns the number of members.
func (s TxSet) Len() (int64, error) { return s.set.Len(s.tx.ctx) }

// Add adds members.
func (s TxSet) Add(members ...string) {
	s.tx.queue("TxSet.Add", "SADD", s.set.key, toAnySlice(members)...)
}

// Remove removes members, if they exist.
func (s TxSet) Remove(members ...string) {
	s.tx.queue("TxSet.Remove", "SREM", s.set.key, toAnySlice(members)...)
}

// TxSortedSet is a sorted set in a transaction. Make it with Tx.SortedSet.
type TxSortedSet struct {
	tx  *Tx
	set SortedSet
}

// SortedSet returns the sorted set in a key, as a part of the transaction; see [Tx.Hash].
func (tx *Tx) SortedSet(key string) TxSortedSet {
	return TxSortedSet{tx, SortedSet{collection: tx.collection(key)}}
}

// Descending is like SortedSet.Descending.
func (z TxSortedSet) Descending() TxSortedSet { return TxSortedSet{z.tx, z.set.Descending()} }

// Score is like SortedSet.Score.
func (z TxSortedSet) Score(member string) (float64, error) { return z.set.Score(z.tx.ctx, member) }

// Rank is like SortedSet.Rank.
func (z TxSortedSet) Rank(member string) (int64, error) { return z.set.Rank(z.tx.ctx, member) }

// Range is like SortedSet.Range.
func (z TxSortedSet) Range(first, last int64) ([]ScoredMember, error) {
	return z.set.Range(z.tx.ctx, first, last)
}

// RangeByScore is like SortedSet.RangeByScore.
func (z TxSortedSet) RangeByScore(low, high float64, limit int) ([]ScoredMember, error) {
	return z.set.RangeByScore(z.tx.ctx, low, high, limit)
}

// Len returns the number of members.
func (z TxSortedSet) Len() (int64, error) { return z.set.Len(z.tx.ctx) }

// Add adds a member, or changes its score.
func (z TxSortedSet) Add(member string, score float64) {
	z.tx.queue("TxSortedSet.Add", "ZADD", z.set.key, score, member)
}

// Incr is like SortedSet.Incr, but does not return the sum. If you need it, call Score afterwards.
func (z TxSortedSet) Incr(member string, by float64) {
	z.tx.queue("TxSortedSet.Incr", "ZINCRBY", z.set.key, by, member)
}

// Remove removes members, if they exist.
func (z TxSortedSet) Remove(members ...string) {
	z.tx.queue("TxSortedSet.Remove", "ZREM", z.set.key, toAnySlice(members)...)
}

// TxStream is a stream in a transaction. Make it with Tx.Stream.
type TxStream struct {
	tx  *Tx
	key string
}

// Stream returns the stream in a key, as a part of the transaction; see [Tx.Hash].
func (tx *Tx) Stream(key string) TxStream { return TxStream{tx, key} }

// Add adds an entry with at least one field at the end. The entry gets its ID when the transaction commits.
func (s TxStream) Add(fields map[string][]byte) {
	s.tx.queue("TxStream.Add", "XADD", s.key, append([]any{"*"}, flattenFields(fields)...)...)
}
