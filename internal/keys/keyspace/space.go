package keyspace

import (
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Kind is the type of a key's value. The numbers are stored on disk, and must not change.
type Kind uint8

// The kinds of values.
const (
	KindString Kind = iota
	KindHash
	KindList
	KindSet
	KindZSet
	KindStream
	// KindEtcd is a virtual etcd; see Tables.
	KindEtcd
	// KindOwnership is a record of an owner; see package ownership. Clients never see it.
	KindOwnership
	// KindCount is the number of kinds.
	KindCount
)

var kindNames = [KindCount]string{"string", "hash", "list", "set", "zset", "stream", "etcd", "owner"}

// String returns the name that TYPE replies.
func (k Kind) String() string {
	if k < KindCount {
		return kindNames[k]
	}
	return "unknown"
}

// Stored is the stored state of a key. The zero value is a key that does not exist.
type Stored struct {
	// Version is 0 if the key does not exist.
	Version uint64
	// Expires is the expiry in unix ms, or 0 if there is none.
	Expires int64
	Kind    Kind
	// Body is the encoded value. It must not be modified.
	Body []byte
}

// Source reads keys from one state of the store. It never returns an expired key.
type Source interface {
	// Load returns a key. If the source does not have it yet, known is false.
	Load(name []byte) (s Stored, known bool, err error)
}

// Space caches the keys on which Redis commands run, and buffers their changes for the caller to commit. It runs one program
// (a command, transaction or script) at a time. Large values are split into pages, which it loads like keys.
type Space struct {
	source Source
	// newID generates the IDs of values that have pages.
	newID func() uint64
	now   int64
	// db is the selected database.
	db int
	// keys holds every key that has been accessed, by stored name.
	keys map[string]*Key
	// keysInOrder lists the same keys in order of first access.
	keysInOrder []*Key
	// spareKeys holds preallocated keys.
	spareKeys []Key
	// changedKeys lists the keys that the current program has changed.
	changedKeys []*Key
	// missingKeys lists the keys that the current program needs and the source does not have yet.
	missingKeys []*Key
	// skippedKeys lists the keys that the current program did not load because it had exhausted its limits.
	skippedKeys []*Key
	// loadedPages counts the pages that were loaded from the source.
	loadedPages int
	err         error

	cost
	allowance
	// These options are set by LiftLimits and ExpectScattered.
	unlimited             bool
	expectsScatteredReads bool

	// newStringIDs holds the IDs of large strings that were created in this space. The source has none of their pages,
	// so it is not asked for them.
	newStringIDs map[uint64]bool

	// guard is nil if all keys may be used.
	guard Guard
	// guardsEtcds is set by GuardEtcds.
	guardsEtcds bool
	// denial is the first refusal in the current program.
	denial error
	// allowsKey reports whether a program may access a key. It is nil unless Confine was called.
	allowsKey func(name []byte) bool

	// tornKey is the first collection that was found to refer to a page that is gone, or nil; see Torn.
	tornKey *Key
	// unlistedPrefix is a prefix whose keys the current program needs and the source has not listed yet; see Unlisted.
	unlistedPrefix []byte
	// trustsListings is set by TrustListings.
	trustsListings bool
	// unlistedStep is set if the program needs only one step of SCAN with that prefix.
	unlistedStep *Step

	// publishedMessages holds the messages that the current program has published.
	publishedMessages []Message
	// uncountedMessages holds the messages whose number of receivers the source does not know yet; see Uncounted.
	uncountedMessages []Message
}

// New returns a space of keys from a source. now is the time at which the commands run, in unix ms.
func New(source Source, now int64) *Space {
	return &Space{source: source, newID: rand.Uint64, now: now, keys: make(map[string]*Key)}
}

// Expect preallocates memory for the given number of keys. It must be called before any key is accessed.
func (s *Space) Expect(keyCount int) {
	s.keys = make(map[string]*Key, keyCount)
	s.keysInOrder = make([]*Key, 0, keyCount)
	s.spareKeys = make([]Key, keyCount)
}

// DrawIDs replaces the random source from which the space generates the IDs of values with pages.
func (s *Space) DrawIDs(newID func() uint64) { s.newID = newID }

// Now is the time at which the commands run, in unix ms.
func (s *Space) Now() int64 { return s.now }

// Err returns the first error of the source. If it is not nil, all results are invalid.
func (s *Space) Err() error { return s.err }

// Missing returns the stored names of the keys that commands need and the source does not have yet. If there are any,
// the results of the current program are invalid.
func (s *Space) Missing() [][]byte {
	var names [][]byte
	for _, k := range s.missingKeys {
		names = append(names, k.name)
	}
	return names
}

// IsSpeculative reports whether the program has asked for a key, or for the number of receivers of a message, that the
// source does not have yet. The replies of its commands may then be wrong.
func (s *Space) IsSpeculative() bool { return len(s.missingKeys)+len(s.uncountedMessages) > 0 }

// Torn reports whether a collection's key refers to a page that is gone, because another client changed the collection
// between the two reads. If so, the results are invalid, and the program must run again on freshly read keys. If all
// keys were read from one snapshot, the value is damaged, and running again does not help.
func (s *Space) Torn() bool { return s.tornKey != nil }

// TornName returns the stored name of the collection for which Torn is true.
func (s *Space) TornName() []byte { return s.tornKey.name }

// Stopped reports whether the program should stop because its results are invalid.
func (s *Space) Stopped() bool {
	return s.err != nil || s.Torn() || s.TooMuch() || s.Short() || s.unlistedPrefix != nil || s.denial != nil
}

// Select sets the database in which Key looks up names. The default is 0.
func (s *Space) Select(db int) { s.db = db }

// Key returns a key, whether it exists or not. It reads nothing yet.
func (s *Space) Key(name []byte) *Key { return s.KeyIn(s.db, name) }

// KeyIn is like Key, for a key of the given database.
func (s *Space) KeyIn(db int, name []byte) *Key { return s.guardedKey(keyname.InDatabase(db, name)) }

// Database is the database that was selected.
func (s *Space) Database() int { return s.db }

// Stored returns the key with the given stored name. It bypasses the guard, so commands must not use it.
func (s *Space) Stored(name []byte) *Key {
	k := s.keys[string(name)]
	if k == nil {
		if len(s.spareKeys) == 0 {
			s.spareKeys = make([]Key, 1)
		}
		k = &s.spareKeys[0]
		s.spareKeys = s.spareKeys[1:]
		k.space = s
		k.name = name
		s.keys[string(name)] = k
		s.keysInOrder = append(s.keysInOrder, k)
		s.allocatedBytes += keyBytes
	}
	return k
}

// Read holds the stored name and the version of a key on which the results depend. Version is 0 if the key did not
// exist.
type Read struct {
	Key     []byte
	Version uint64
	// Page is true if the key is a page of a collection. If the page was read after the collection's key, it is enough
	// to check the version of that key.
	Page bool
	// Presence is true if the results depend only on whether the key exists.
	Presence bool
}

// Reads returns all keys on which programs have depended so far.
func (s *Space) Reads() []Read {
	reads := make([]Read, 0, len(s.keysInOrder))
	for _, k := range s.keysInOrder {
		if k.wasRead || k.wasPeeked {
			reads = append(reads, Read{Key: k.name, Version: k.version, Page: k.owner != nil, Presence: !k.wasRead})
		}
	}
	return reads
}

// Change is what a program has done to a key.
type Change struct {
	// Key is the stored name.
	Key     []byte
	Deleted bool
	// Expiry is true if only the expiry has changed.
	Expiry bool
	// Expires is the new expiry in unix ms, or 0 if there is none.
	Expires int64
	Kind    Kind
	Body    []byte
	// Page is true if the key is internal: a page of a collection, or the saved reply of a ONCE command (see Receipt).
	Page bool
	// Existed is true if the key was read and existed before the change.
	Existed bool

	// oldBody is the previous body, if the key had the same kind.
	oldBody []byte
}

// Changes returns what the program has changed so far, one change for each key.
func (s *Space) Changes() []Change { return s.AppendChanges(nil) }

// AppendChanges is like Changes, but appends to the given slice.
func (s *Space) AppendChanges(changes []Change) []Change {
	for _, k := range s.changedKeys {
		if c, ok := k.pendingChange(); ok {
			changes = append(changes, c)
		}
	}
	return changes
}

// Take ends a program, and returns its changes and the messages that it has published.
func (s *Space) Take() (changes []Change, published []Message) {
	changes = s.Changes()
	return changes, s.Keep()
}

// Keep is like Take, for a caller that has just called Changes. It avoids encoding the collections again. No key may
// change between the two calls.
func (s *Space) Keep() (published []Message) {
	published = s.publishedMessages
	for _, k := range s.changedKeys {
		_, ok := k.changeSince(k.stateBefore, k.changeKind == written, k.isBlindWrite)
		k.keepChanges(ok)
	}
	s.reset()
	return published
}

// Net returns the combined changes of all programs that ended with Take or Keep, one change for each key.
//
// The exception is a key that one program has created and another has deleted. It gets its last value, and is then
// deleted. A program in between may have read it, so it must leave a trace for WATCH.
func (s *Space) Net() (changes []Change) {
	for i, k := range s.keysInOrder {
		if !k.changedEarlier {
			continue
		}
		if k.lastValue != nil && !k.exists {
			changes = append(changes, k.changeTo(k.lastValue), Change{Key: k.name, Deleted: true})
			continue
		}
		if c, ok := k.changeSince(k.originalState, k.wasRewritten, k.firstChangeWasBlind); ok {
			if changes == nil {
				changes = make([]Change, 0, len(s.keysInOrder)-i)
			}
			changes = append(changes, c)
		}
	}
	return changes
}

// Undo ends a program and drops its changes.
func (s *Space) Undo() {
	for _, k := range s.changedKeys {
		k.undo()
	}
	s.reset()
}

func (s *Space) reset() {
	for _, k := range s.missingKeys {
		k.isMissing = false
	}
	for _, k := range s.skippedKeys {
		k.isMissing = false
	}
	s.resetCost()
	s.changedKeys = s.changedKeys[:0]
	s.publishedMessages = nil
	s.missingKeys = nil
	s.skippedKeys = nil
	s.unlistedPrefix = nil
	s.unlistedStep = nil
	s.tornKey = nil
	s.uncountedMessages = nil
	s.denial = nil
}
