package keyspace

import "github.com/flotilla-kv/flotilla/internal/base/keyname"

// Key is the in-memory state of a key in a Space. Callers must not modify the slices that its methods return.
type Key struct {
	space *Space
	// name is the stored name, which includes the database.
	name []byte
	// version is the version that was read from the source.
	version uint64
	// loaded is true if the key was read from the source, or was overwritten without being read.
	loaded bool
	// read is true if a result depends on the key's stored state.
	read bool
	// peeked is true if a result depends on whether the key exists; see peekExists.
	peeked bool
	// missing is true if the current program needed the key, but could not load it.
	missing bool

	// owner and collectionID are set if the key is a page. They identify the collection to which it belongs.
	owner        *Key
	collectionID uint64
	// prefetched is true if the page was only requested speculatively; see pages.prefetch.
	prefetched bool

	// changedEarlier is true if an earlier program in this space has changed the key.
	changedEarlier bool
	// rewritten is true if an earlier program has changed more than the expiry.
	rewritten bool
	// origin is the state before the first change of any program. It is valid if changedEarlier is true.
	origin state
	// originBlind is true if that first change was made without reading the key.
	originBlind bool

	state
	// value is the decoded body. It is nil until it is needed, and for a string without pages.
	value collection
	// changes says what the current program has done to the key.
	changes change

	// before is the state at the start of the current program. It is valid if the program has changed the key.
	before state
	// blind is true if the current program changed the key without loading it first.
	blind bool
}

// state is a key's content.
type state struct {
	exists bool
	kind   Kind
	// pages is the ID of the value's pages, or 0 if it has none.
	pages uint64
	// timed is true if the value has pages and contains data that expires. The body then ends with expiry times; see
	// Timed.
	timed bool
	// allFieldsExpired is true if the key reads as absent, but the source still stores a hash whose fields have all
	// expired.
	allFieldsExpired bool
	expires          int64
	// body is the encoded value. After a change to Key.value, it is stale until the program ends.
	body []byte
}

// change is what a program has done to a key.
type change uint8

const (
	unchanged change = iota
	// expiryChanged means that only the expiry has changed.
	expiryChanged
	// written means that the key was written or deleted.
	written
)

// collection is the decoded value of a key that is not a string.
type collection interface {
	encode() []byte
	// gone reports whether the key no longer exists because the collection is empty.
	gone() bool
}

// paged is a collection that may have pages.
type paged interface {
	collection
	// size returns the stored size in bytes.
	size() int
	copyTo(*Key)
}

// collection returns the decoded value of a key that has pages.
func (k *Key) collection() paged {
	switch k.kind {
	case String:
		return k.text()
	case KindHash:
		return k.Hash()
	case KindSet:
		return k.Set().hash
	case KindList:
		return k.List()
	case KindZSet:
		return k.ZSet()
	case KindEtcd:
		return k.Tables()
	}
	return k.Stream()
}

// load reads the key from the source, unless it was read or overwritten before.
func (k *Key) load() {
	if k.loaded {
		k.read = k.read || k.peeked
		return
	}
	if k.missing {
		// Charge every attempt, so that a program cannot loop forever on a missing key.
		k.space.work += missingWork
		return
	}
	if k.space.Exhausted() {
		k.missing = true
		k.space.unread = append(k.space.unread, k)
		return
	}
	stored, known, err := k.space.source.Load(k.name)
	switch {
	case err != nil:
		if k.space.err == nil {
			k.space.err = err
		}
		return
	case !known:
		k.space.work += missingWork
		k.missing = true
		k.space.missing = append(k.space.missing, k)
		return
	}
	k.loaded = true
	k.read = true
	k.version = stored.Version
	if k.owner != nil {
		k.space.loadedPages++
	}
	k.state = state{exists: stored.Version != 0, kind: stored.Kind.Plain(), pages: stored.pagesID(), timed: stored.Kind&Timed != 0, expires: stored.Expires, body: stored.Body}
	// Drop the empty collection that a command may have opened while the key was missing.
	k.value = nil
	k.space.work += len(stored.Body)
	k.hideLapsed()
}

// Name is the key's name in its database.
func (k *Key) Name() []byte {
	_, name := keyname.Split(k.name)
	return name
}

// Exists reports whether the key exists.
func (k *Key) Exists() bool {
	k.load()
	return k.exists && (k.value == nil || !k.value.gone())
}

// peekExists is like Exists, for commands that depend only on the key's existence. Their results stay valid if another
// client changes the value in the meantime.
func (k *Key) peekExists() bool {
	wasRead := k.read
	exists := k.Exists()
	if k.read && !wasRead && k.owner == nil && !k.allFieldsExpired {
		k.read = false
		k.peeked = true
	}
	return exists
}

// Kind is the type of the value. It is String if the key does not exist.
func (k *Key) Kind() Kind {
	if !k.Exists() {
		return String
	}
	return k.kind
}

// Is reports whether the key can be used as the given kind, because it has that kind or does not exist.
func (k *Key) Is(kind Kind) bool { return !k.Exists() || k.kind == kind }

// HasVersion reports whether the key has the given version, where 0 means absent. It returns false if any program in
// this space has changed the key, because the new version is not known yet.
func (k *Key) HasVersion(version uint64) bool {
	k.load()
	return !k.changedEarlier && k.changes == unchanged && k.version == version
}

// Expires returns the key's expiry in unix ms, or 0 if it has none.
func (k *Key) Expires() int64 {
	if !k.Exists() {
		return 0
	}
	return k.expires
}

// Bytes is the value of a string, nil if the key does not exist.
func (k *Key) Bytes() []byte {
	switch {
	case !k.Exists():
		return nil
	case k.InPages():
		return k.text().bytes()
	case k.body == nil:
		return []byte{}
	}
	return k.body
}

// Size returns the size of the stored value. For a string, that is its length.
func (k *Key) Size() int {
	if !k.Exists() {
		return 0
	}
	if k.pages != 0 {
		return k.collection().size()
	}
	if k.changes == written && k.value != nil {
		k.body = k.value.encode()
	}
	return len(k.body)
}

// SetBytes makes the key a string with the given value and expiry. It retains value.
func (k *Key) SetBytes(value []byte, expires int64) {
	k.change(written)
	k.state = state{exists: true, expires: expires, body: value}
	k.value = nil
	if k.mayBeLarge(len(value)) {
		k.makeText(value)
	} else {
		k.space.work += len(value)
	}
	k.removeIfExpired()
}

// Delete deletes the key. It reports whether the key existed.
func (k *Key) Delete() bool {
	if !k.peekExists() {
		return false
	}
	k.remove()
	return true
}

// remove deletes the key without checking whether it exists.
func (k *Key) remove() {
	k.change(written)
	k.state = state{}
	k.value = nil
}

// Expire sets the key's expiry, in unix ms. An expiry of 0 means never. If the expiry is not in the future, Expire
// deletes the key.
func (k *Key) Expire(expiry int64) {
	if !k.Exists() || expiry == k.expires {
		return
	}
	k.change(expiryChanged)
	k.expires = expiry
	k.removeIfExpired()
}

func (k *Key) removeIfExpired() {
	if k.expires != 0 && k.expires <= k.space.now {
		k.remove()
	}
}

// CopyTo copies the value and expiry of k, which must exist, to another key. If k has expiring fields, the other key
// must support them; see FieldsMayExpire.
func (k *Key) CopyTo(dst *Key) {
	k.load()
	if k.pages != 0 && dst == k {
		return
	}
	if k.pages != 0 {
		dst.remove()
		k.collection().copyTo(dst)
		dst.expires = k.expires
		return
	}
	if k.Kind() == String {
		dst.SetBytes(k.Bytes(), k.expires)
		return
	}
	// Size brings k.body up to date.
	k.Size()
	dst.change(written)
	dst.state = state{exists: true, kind: k.kind, expires: k.expires, body: k.body}
	dst.value = nil
	dst.space.work += len(k.body)
}

// change records that the program is about to change the key.
func (k *Key) change(c change) {
	k.checkChange()
	if k.changes == unchanged {
		k.before = k.state
		k.blind = !k.loaded
		// The stored state is being overwritten, so it must not be loaded later.
		k.loaded = true
		k.space.changed = append(k.space.changed, k)
	}
	k.changes = max(k.changes, c)
}

// undo drops what the program has done to the key.
func (k *Key) undo() {
	k.state = k.before
	k.value = nil
	k.changes = unchanged
	k.loaded = !k.blind
}

// result returns what the program has done to the key so far.
func (k *Key) result() (c Change, ok bool) {
	if k.changes == written && k.value != nil {
		if k.value.gone() {
			k.state = state{}
			k.value = nil
		} else {
			k.body = k.value.encode()
			k.space.work += len(k.body)
		}
	}
	return k.changeSince(k.before, k.changes == written, k.blind)
}

// changeSince returns the change from the state old to the key's current state, or false if there is nothing to store.
// rewritten is false if at most the expiry has changed. blind is true if old was not read from the source.
func (k *Key) changeSince(old state, rewritten, blind bool) (c Change, ok bool) {
	c = Change{Key: k.name, Expires: k.expires, Kind: k.kind, Body: k.body, Page: k.owner != nil || k.kind == KindReceipt}
	if k.pages != 0 {
		c.Kind |= Large
	}
	if k.pages != 0 && k.timed {
		c.Kind |= Timed
	}
	c.Existed = old.exists && (k.read || !k.peeked)
	if c.Existed && old.kind == k.kind && old.pages == k.pages && old.timed == k.timed {
		c.before = old.body
	}
	switch {
	case k.owner != nil && k.owner.pages != k.collectionID:
		// The page's collection is gone, and the state machine removes all of its pages.
		return c, false
	case k.kind == KindPage && k.exists && !blind && c.before != nil && string(c.before) == string(k.body):
		// The page is unchanged. For example, an append has split a full leaf at its end.
		return c, false
	case !k.exists && !old.exists && !old.allFieldsExpired && !blind:
		// The key was absent and still is.
		return c, false
	case !k.exists:
		c.Deleted = true
	case !rewritten && k.expires == old.expires:
		return c, false
	case !rewritten:
		c.Expiry = true
	}
	return c, true
}

// keep accepts the program's changes to the key. changed is false if they had no net effect.
func (k *Key) keep(changed bool) {
	if changed && !k.changedEarlier {
		k.changedEarlier = true
		k.origin = k.before
		k.originBlind = k.blind
	}
	k.rewritten = k.rewritten || k.changes == written
	k.changes = unchanged
}

// open returns the decoded value of a key, for reading and writing. The key must not have a value of
// another kind.
func open[T collection](k *Key, kind Kind, decode func(k *Key, body []byte) T) T {
	if !k.Exists() {
		if k.kind != kind {
			// Drop the value only if its kind differs. Another caller may still be using an empty value of the same
			// kind.
			k.value = nil
			k.pages = 0
		}
		k.state = state{kind: kind, pages: k.pages, allFieldsExpired: k.allFieldsExpired}
	}
	if k.value == nil {
		k.value = decode(k, k.body)
	}
	return k.value.(T)
}

// touch marks the key as written. It must be called before a collection changes.
func (k *Key) touch() {
	k.change(written)
	k.exists = true
}

// prepareClear marks the key as written, and detaches its pages, which the state machine then removes. It must be
// called before a collection removes all of its elements at once.
func (k *Key) prepareClear() {
	k.touch()
	k.pages = 0
}
