package resp

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// A client may keep a value until it is told that the key has changed. Two rules make sure that it is told:
//
//   - A key is noted before its read is sent. So each write that the read does not see is told later than that.
//   - What a client is told follows the replies to the reads that were noted before; see pipe.announce. Otherwise it could overtake
//     an old value, which the client would then keep for ever.
//
// Telling a client too much only costs it a read. So if changes may be missing, each client is told of all its keys.
// Lettuce fails on the short form for that, an invalidation without keys, so it is used only if names will not do.

// Limits of the keys that a node notes. At the limit it invalidates others, as Redis does.
const (
	trackedKeyBytes = 96 // memory of a key, without its name and its readers
	readerBytes     = 16

	// A client that has to forget more names than this gets the short form. They fit into its inbox.
	forgottenBytesMax = inboxBytesSoft / 2
	nameBytes         = 16      // of a name in a message, without its text
	namesAtOnce       = 1 << 10 // in one message
)

// tracker is a client with CLIENT TRACKING ON.
type tracker struct {
	own *mailbox
	trackingOptions
	id      uint64 // never used again
	readIn  uint64 // a bit for each database in which it has read; guarded by the lock of trackers
	caching bool   // CLIENT CACHING came before this command; only the reader uses it
}

// trackingOptions are those of CLIENT TRACKING ON. The reader changes them with the lock of trackers.
type trackingOptions struct {
	redirect uint64   // the ID of the connection that gets the messages, 0 for the client's own
	to       *mailbox // of that connection
	prefixes []string // with bcast, at least one

	bcast, optIn, optOut, noLoop bool
}

// trackers knows which clients of this node may have which keys. Like Redis, it does not tell databases apart.
type trackers struct {
	bytesMax int

	mu       sync.Mutex // guards the fields below
	last     uint64
	byID     map[uint64]*tracker
	readers  map[string][]uint64 // by key; some may be gone
	bytes    int                 // of readers
	byPrefix map[string][]*tracker
	forget   *time.Timer // nil unless clients are going to be told to forget everything
	cleared  bool        // then they get the short form, as after FLUSHDB in Redis
}

func newTrackers(bytesMax int) *trackers {
	return &trackers{bytesMax: bytesMax, byID: make(map[uint64]*tracker), readers: make(map[string][]uint64), byPrefix: make(map[string][]*tracker)}
}

// set adds a client, or changes its options. It keeps its prefixes.
func (all *trackers) set(t *tracker, o trackingOptions) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if t.id == 0 {
		all.last++
		t.id = all.last
		all.byID[t.id] = t
	}
	for _, prefix := range o.prefixes {
		all.byPrefix[prefix] = append(all.byPrefix[prefix], t)
	}
	o.prefixes = append(t.prefixes, o.prefixes...)
	t.trackingOptions = o
}

func (all *trackers) remove(t *tracker) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.byID, t.id)
	for _, prefix := range t.prefixes {
		all.byPrefix[prefix] = slices.DeleteFunc(all.byPrefix[prefix], func(other *tracker) bool { return other == t })
		if len(all.byPrefix[prefix]) == 0 {
			delete(all.byPrefix, prefix)
		}
	}
	if len(all.byID) == 0 {
		all.readers, all.bytes = make(map[string][]uint64), 0
	}
}

func (all *trackers) count() int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return len(all.byID)
}

// read notes that a client is about to read a key.
func (all *trackers) read(t *tracker, db int, key []byte) {
	all.mu.Lock()
	defer all.mu.Unlock()
	t.readIn |= 1 << db
	ids := all.readers[string(key)]
	if slices.Contains(ids, t.id) {
		return
	}
	if len(ids) >= 2*len(all.byID) { // a key that never changes would collect all clients that there ever were
		ids = slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool { return all.byID[id] == nil })
	}
	all.setReaders(string(key), append(ids, t.id))
	if all.bytes <= all.bytesMax {
		return
	}
	for other, ids := range all.readers {
		all.setReaders(other, nil)
		if all.tell(ids, other); all.bytes <= all.bytesMax {
			return
		}
	}
}

// written tells a client of a key that it is about to write, if it may have it.
func (all *trackers) written(t *tracker, key []byte) {
	all.mu.Lock()
	defer all.mu.Unlock()
	ids := all.readers[string(key)]
	if at := slices.Index(ids, t.id); at >= 0 {
		all.setReaders(string(key), slices.Concat(ids[:at], ids[at+1:]))
		t.tell(key)
	}
}

func (all *trackers) setReaders(key string, ids []uint64) {
	size := func(ids []uint64) int { return min(len(ids), 1)*(trackedKeyBytes+len(key)) + len(ids)*readerBytes }
	all.bytes += size(ids) - size(all.readers[key])
	if all.readers[key] = ids; len(ids) == 0 {
		delete(all.readers, key)
	}
}

// changed tells the clients that may have a key. Those that have not named it, or only in other databases, hear of it only if they may read it.
func (all *trackers) changed(db int, key string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if ids := all.readers[key]; ids != nil {
		var left []uint64
		name := []byte(key)
		for _, id := range ids {
			t := all.byID[id]
			hears := t != nil && (t.readIn>>db&1 != 0 || t.own.login.sees(db, name))
			if hears {
				t.tell(name)
			}
			if t != nil && (!hears || t.mayBeOvertaken()) {
				left = append(left, id)
			}
		}
		all.setReaders(key, left)
	}
	for prefix, trackers := range all.byPrefix {
		if strings.HasPrefix(key, prefix) {
			for _, t := range trackers {
				if t.own.login.sees(db, []byte(key)) {
					t.tell([]byte(key))
				}
			}
		}
	}
}

// mayBeOvertaken reports whether an invalidation on another connection may arrive before a value. Then the client stays noted, because the
// change may be older than the value.
func (t *tracker) mayBeOvertaken() bool { return t.to != t.own && t.own.pipe.announces() }

func (all *trackers) tell(ids []uint64, key string) {
	for _, id := range ids {
		if t := all.byID[id]; t != nil {
			t.tell([]byte(key))
		}
	}
}

// forgetSoon tells all clients to forget all keys, after forgetAfter at the latest.
func (all *trackers) forgetSoon(cleared bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.forget == nil && len(all.byID) > 0 {
		all.forget = time.AfterFunc(forgetAfter, all.forgetIfDue)
	}
	all.cleared = all.cleared || cleared && all.forget != nil
}

// forgetIfDue does now what forgetSoon has asked for.
func (all *trackers) forgetIfDue() {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.forget == nil {
		return
	}
	all.forget.Stop()
	names, sizes := make(map[uint64][][]byte), make(map[*mailbox]int) // several may redirect to one connection
	for key, ids := range all.readers {
		name := []byte(key)
		for _, id := range ids {
			if t := all.byID[id]; t != nil {
				if sizes[t.to] += len(key) + nameBytes; sizes[t.to] <= forgottenBytesMax {
					names[id] = append(names[id], name)
				}
			}
		}
		all.setReaders(key, slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool {
			return all.byID[id] == nil || !all.byID[id].mayBeOvertaken()
		}))
	}
	for id, t := range all.byID {
		if all.cleared || t.bcast || sizes[t.to] > forgottenBytesMax { // the keys of bcast are not noted
			t.tell()
			continue
		}
		for some := range slices.Chunk(names[id], namesAtOnce) {
			t.tell(some...)
		}
	}
	all.forget, all.cleared = nil, false
}

// tell sends the invalidation of some keys, or without any that of all. In RESP 2, only a subscribed connection can
// get it.
func (t *tracker) tell(keys ...[]byte) {
	var b []byte
	resp3 := t.to.resp3.Load()
	switch {
	case t.to.closed.Load():
		if t.own.resp3.Load() {
			b = appendBulk(appendPush(b, true, 2), []byte("tracking-redir-broken"))
			t.own.put(&message{bytes: append(b, ":"+itoa(int64(t.redirect))+"\r\n"...)})
		}
		return
	case resp3:
		b = appendBulk(appendPush(b, true, 2), []byte("invalidate"))
	case t.redirect != 0 && t.to.subscribed.Load():
		b = appendBulk(appendBulk(appendPush(b, false, 3), []byte("message")), []byte("__redis__:invalidate"))
	default:
		return
	}
	if len(keys) == 0 {
		b = appendNull(b, resp3)
	} else {
		b = appendPush(b, false, int64(len(keys))) // an array
	}
	for _, key := range keys {
		b = appendBulk(b, key)
	}
	t.to.put(&message{bytes: b})
}
