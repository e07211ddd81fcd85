package keyspace

import (
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
)

// Key is the in-memory state of a key in a Space. It is loaded on first use, and tracks what each program (a Redis command,
// transaction or script) has read and changed, so that the changes can be committed or undone. A large value is split into
// pages, which are Keys too. Callers must not modify the slices that its methods return.
type Key struct {
	space *Space
	// name is the stored name, which includes the database.
	name []byte
	// version is the version that was read from the source.
	version uint64
	// isLoaded is true if the key was read from the source, or was overwritten without being read.
	isLoaded bool
	// wasRead is true if a result depends on the key's stored state.
	wasRead bool
	// wasPeeked is true if a result depends on whether the key exists, but not on its value; see IsPresent.
	wasPeeked bool
	// isMissing is true if the current program needed the key, but could not load it.
	isMissing bool

	// owner and collectionID are set if the key is a page. They identify the collection to which it belongs.
	owner        *Key
	collectionID uint64
	// prefetched is true if the page was only requested speculatively; see pages.prefetch.
	prefetched bool

	// changedEarlier is true if an earlier program in this space has changed the key.
	changedEarlier bool
	// wasRewritten is true if an earlier program has changed more than the expiry.
	wasRewritten bool
	// originalState is the state before the first change of any program. It is valid if changedEarlier is true.
	originalState state
	// firstChangeWasBlind is true if that first change was made without reading the key.
	firstChangeWasBlind bool
	// lastValue is set if one program has created the key, and a later one has deleted it. It is the state in between.
	lastValue *state

	state
	// value is the decoded body. It is nil until it is needed, and for a string without pages.
	value collection
	// changeKind says what the current program has done to the key.
	changeKind changeKind

	// stateBefore is the state at the start of the current program. It is valid if the program has changed the key.
	stateBefore state
	// isBlindWrite is true if the current program changed the key without loading it first.
	isBlindWrite bool
}

// state is a key's content.
type state struct {
	exists bool
	kind   Kind
	// pagesID is the ID of the value's pages, or 0 if it has none.
	pagesID uint64
	// hasExpiringData is true if the value has pages and contains data that expires. The body then ends with expiry
	// times; see FlagTimed.
	hasExpiringData bool
	// allFieldsExpired is true if the key reads as absent, but the source still stores a hash whose fields have all
	// expired.
	allFieldsExpired bool
	expires          int64
	// body is the encoded value. After a change to Key.value, it is stale until the program ends.
	body []byte
	// ownsBody is true if nothing else refers to body, so that it may change in place; see overwriteBody.
	ownsBody bool
}

// changeKind is what a program has done to a key.
type changeKind uint8

const (
	unchanged changeKind = iota
	// expiryChanged means that only the expiry has changed.
	expiryChanged
	// written means that the key was written or deleted.
	written
)

// collection is the decoded value of a key. Every value has one, except for a string without pages.
type collection interface {
	encode() []byte
	// isGone reports whether the key no longer exists because the collection is empty.
	isGone() bool
}

// pagedValue is a collection that may have pages.
type pagedValue interface {
	collection
	// size returns the stored size in bytes.
	size() int
	copyTo(*Key)
}

// collection returns the decoded value of a key that has pages.
func (k *Key) collection() pagedValue {
	switch k.kind {
	case KindString:
		return k.largeString()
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
	case KindOwnership:
		return k.KeyList()
	}
	return k.Stream()
}

// load reads the key from the source, unless it was read or overwritten before.
func (k *Key) load() {
	if k.isLoaded {
		k.wasRead = k.wasRead || k.wasPeeked
		return
	}
	if k.isMissing {
		// Charge every attempt, so that a program cannot loop forever on a missing key.
		k.space.workBytes += missingKeyWorkBytes
		return
	}
	if k.space.Exhausted() {
		k.isMissing = true
		k.space.skippedKeys = append(k.space.skippedKeys, k)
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
		k.space.workBytes += missingKeyWorkBytes
		k.isMissing = true
		k.space.missingKeys = append(k.space.missingKeys, k)
		return
	}
	k.isLoaded = true
	k.wasRead = true
	k.version = stored.Version
	if k.owner != nil {
		k.space.loadedPages++
	}
	k.state = stored.state()
	// Drop the empty collection that a command may have opened while the key was missing.
	k.value = nil
	k.space.workBytes += len(stored.Body)
	k.hideIfAllFieldsExpired()
}

// Name is the key's name in its database.
func (k *Key) Name() []byte {
	_, name := keyname.Split(k.name)
	return name
}

// Exists reports whether the key exists.
func (k *Key) Exists() bool {
	k.load()
	return k.exists && (k.value == nil || !k.value.isGone())
}

// IsPresent is like Exists, for commands that depend only on the key's existence. Their results stay valid if another
// client changes the value in the meantime.
func (k *Key) IsPresent() bool {
	wasRead := k.wasRead
	exists := k.Exists()
	if k.wasRead && !wasRead && k.owner == nil && !k.allFieldsExpired {
		k.wasRead = false
		k.wasPeeked = true
	}
	return exists
}

// Kind is the type of the value. It is KindString if the key does not exist.
func (k *Key) Kind() Kind {
	if !k.Exists() {
		return KindString
	}
	return k.kind
}

// Is reports whether the key can be used as the given kind, because it has that kind or does not exist.
func (k *Key) Is(kind Kind) bool { return !k.Exists() || k.kind == kind }

// HasVersion reports whether the key has the given version, where 0 means absent. It returns false if any program in
// this space has changed the key, because the new version is not known yet.
func (k *Key) HasVersion(version uint64) bool {
	k.load()
	return !k.changedEarlier && k.changeKind == unchanged && k.version == version
}

// Version returns the key's version. It is 0 if the key is absent, or if a program in this space has changed it.
func (k *Key) Version() uint64 {
	if k.load(); !k.HasVersion(k.version) {
		return 0
	}
	return k.version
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
		return k.largeString().bytes()
	case k.body == nil:
		return []byte{}
	}
	return k.shareBody()
}

// shareBody returns the body for a caller that may retain it.
func (k *Key) shareBody() []byte {
	k.ownsBody = false
	return k.body
}

// Size returns the size of the stored value. For a string, that is its length.
func (k *Key) Size() int {
	if !k.Exists() {
		return 0
	}
	if k.pagesID != 0 {
		return k.collection().size()
	}
	if k.changeKind == written && k.value != nil {
		k.body = k.value.encode()
	}
	return len(k.body)
}

// SetBytes makes the key a string with the given value and expiry. It retains value.
func (k *Key) SetBytes(value []byte, expires int64) {
	k.markChanged(written)
	k.state = state{exists: true, expires: expires, body: value}
	k.value = nil
	if k.mayBeLarge(len(value)) {
		k.makeLargeString(value)
	} else {
		k.space.workBytes += len(value)
	}
	k.removeIfExpired()
}

// Delete deletes the key. It reports whether the key existed.
func (k *Key) Delete() bool {
	if !k.IsPresent() {
		return false
	}
	k.remove()
	return true
}

// remove deletes the key without checking whether it exists.
func (k *Key) remove() {
	k.markChanged(written)
	k.state = state{}
	k.value = nil
}

// Expire sets the key's expiry, in unix ms. An expiry of 0 means never. If the expiry is not in the future, Expire
// deletes the key.
func (k *Key) Expire(expiry int64) {
	if !k.Exists() || expiry == k.expires {
		return
	}
	k.markChanged(expiryChanged)
	k.expires = expiry
	k.removeIfExpired()
}

func (k *Key) removeIfExpired() {
	if k.expires != 0 && k.expires <= k.space.now {
		k.remove()
	}
}

// CopyTo copies the value and expiry of k, which must exist, to another key. If k has expiring fields, the other key
// must support them; see FieldsMayExpire. The copy of an owned key has no expiry, because it is in no owner's key list.
func (k *Key) CopyTo(dst *Key) {
	k.load()
	if k.pagesID != 0 && dst == k {
		return
	}
	expires := k.expires
	if dst != k && k.isOwned() {
		expires = 0
	}
	if k.pagesID != 0 {
		dst.remove()
		k.collection().copyTo(dst)
		dst.expires = expires
		return
	}
	if k.Kind() == KindString {
		dst.SetBytes(k.Bytes(), expires)
		return
	}
	// Size brings k.body up to date.
	k.Size()
	dst.markChanged(written)
	dst.state = state{exists: true, kind: k.kind, expires: expires, body: k.body}
	dst.value = nil
	dst.space.workBytes += len(k.body)
}

// isOwned reports whether a key, which must be loaded, is deleted when its client.Owner ends. Such a key has a special
// expiry, a mark. A client may have chosen such an expiry by chance, so the owner must exist too.
func (k *Key) isOwned() bool {
	s := k.space
	number, isMark := ownership.OfMark(k.name, k.expires)
	if !isMark {
		return false
	}
	// The reservation may be in any shard, and a confined program must not read it.
	s.TakesLong()
	return s.denial == nil && s.Stored(number.Reservation()).IsPresent()
}

// markChanged records that the program is about to change the key.
func (k *Key) markChanged(c changeKind) {
	k.checkChange()
	if k.changeKind == unchanged {
		k.stateBefore = k.state
		k.isBlindWrite = !k.isLoaded
		// The stored state is being overwritten, so it must not be loaded later.
		k.isLoaded = true
		k.space.changedKeys = append(k.space.changedKeys, k)
	}
	k.changeKind = max(k.changeKind, c)
}

// undo drops what the program has done to the key.
func (k *Key) undo() {
	k.state = k.stateBefore
	k.value = nil
	k.changeKind = unchanged
	k.isLoaded = !k.isBlindWrite
}

// pendingChange returns what the program has done to the key so far.
func (k *Key) pendingChange() (c Change, ok bool) {
	// The change refers to the body, and so does stateBefore in the next program.
	k.ownsBody = false
	if k.changeKind == written && k.value != nil {
		if k.value.isGone() {
			k.state = state{}
			k.value = nil
		} else {
			k.body = k.value.encode()
			k.space.workBytes += len(k.body)
		}
	}
	return k.changeSince(k.stateBefore, k.changeKind == written, k.isBlindWrite)
}

// changeTo returns the change that stores the given state.
func (k *Key) changeTo(s *state) Change {
	c := Change{Key: k.name, Expires: s.expires, Kind: s.kind, Body: s.body, Page: k.owner != nil || s.kind == KindReceipt}
	if s.pagesID != 0 {
		c.Kind |= FlagLarge
	}
	if s.pagesID != 0 && s.hasExpiringData {
		c.Kind |= FlagTimed
	}
	return c
}

// changeSince returns the change from the state old to the key's current state, or false if there is nothing to store.
// isRewritten is false if at most the expiry has changed. isBlind is true if the state old was not read from the
// source.
func (k *Key) changeSince(old state, isRewritten, isBlind bool) (c Change, ok bool) {
	c = k.changeTo(&k.state)
	c.Existed = old.exists && (k.wasRead || !k.wasPeeked)
	if c.Existed && old.kind == k.kind && old.pagesID == k.pagesID && old.hasExpiringData == k.hasExpiringData {
		c.oldBody = old.body
	}
	switch {
	case k.owner != nil && k.owner.pagesID != k.collectionID:
		// The page's collection is gone, and the state machine removes all of its pages.
		return c, false
	case k.kind == KindPage && k.exists && !isBlind && c.oldBody != nil && string(c.oldBody) == string(k.body):
		// The page is unchanged. For example, an append has split a full leaf at its end.
		return c, false
	case !k.exists && !old.exists && !old.allFieldsExpired && !isBlind:
		// The key was absent and still is.
		return c, false
	case !k.exists:
		c.Deleted = true
	case !isRewritten && k.expires == old.expires:
		return c, false
	case !isRewritten:
		c.Expiry = true
	}
	return c, true
}

// keepChanges accepts the program's changes to the key. hasChanged is false if they had no net effect.
func (k *Key) keepChanges(hasChanged bool) {
	wasCreatedEarlier := k.changedEarlier && !k.originalState.exists && k.stateBefore.exists
	if wasCreatedEarlier && !k.exists && !keyname.IsHidden(k.name) {
		lastValue := k.stateBefore
		k.lastValue = &lastValue
	}
	if hasChanged && !k.changedEarlier {
		k.changedEarlier = true
		k.originalState = k.stateBefore
		k.firstChangeWasBlind = k.isBlindWrite
	}
	k.wasRewritten = k.wasRewritten || k.changeKind == written
	k.changeKind = unchanged
}

// open returns the decoded value of a key, for reading and writing. The key must not have a value of
// another kind.
func open[T collection](k *Key, kind Kind, decode func(k *Key, body []byte) T) T {
	if !k.Exists() {
		if k.kind != kind {
			// Drop the value only if its kind differs. Another caller may still be using an empty value of the same
			// kind.
			k.value = nil
			k.pagesID = 0
		}
		k.state = state{kind: kind, pagesID: k.pagesID, allFieldsExpired: k.allFieldsExpired}
	}
	if k.value == nil {
		k.value = decode(k, k.body)
	}
	return k.value.(T)
}

// touch marks the key as written. It must be called before a collection changes.
func (k *Key) touch() {
	k.markChanged(written)
	k.exists = true
}

// prepareClear marks the key as written, and detaches its pages, which the state machine then removes. It must be
// called before a collection removes all of its elements at once.
func (k *Key) prepareClear() {
	k.touch()
	k.pagesID = 0
}
