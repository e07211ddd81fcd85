package resp

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// A client may cache a value until it receives an invalidation for the key. Two rules ensure that it receives one:
//
//   - A key is tracked before its read is sent. So every write that the read misses causes an invalidation.
//   - An invalidation is sent after the replies to earlier tracked reads; see pipe.announce. Otherwise it could
//     overtake a stale value, which the client would then cache forever.
//
// A needless invalidation only costs the client a read. So if changes may have been missed, all tracked keys are
// invalidated. Lettuce fails on a null invalidation, which means "all keys", so the keys are listed whenever possible.

// Limits of the keys that a node tracks. At the limit it invalidates arbitrary keys to make room, as Redis does.
const (
	// trackedKeyBytes is the memory of a tracked key, excluding its name and its readers.
	trackedKeyBytes = 96
	readerBytes     = 16

	// forgottenBytesMax limits the key names in a full invalidation, so that they fit into the inbox. Above it, the
	// client gets a null invalidation.
	forgottenBytesMax = inboxBytesSoft / 2
	// nameBytes is the overhead of a key name in a message.
	nameBytes = 16
	// namesAtOnce limits the key names in one message.
	namesAtOnce = 1 << 10
)

// tracker is a client with CLIENT TRACKING ON.
type tracker struct {
	own *mailbox
	trackingOptions
	// id identifies the tracker. IDs are never reused.
	id uint64
	// readIn has a bit for each database in which the client has read. It is guarded by trackers.mu.
	readIn uint64
	// caching is true if CLIENT CACHING preceded the current command. Only the reader uses it.
	caching bool
}

// trackingOptions are the options of CLIENT TRACKING ON. The reader holds trackers.mu to change them.
type trackingOptions struct {
	// redirect is the ID of the connection that gets the invalidations, or 0 for the client's own.
	redirect uint64
	// to is the mailbox that gets the invalidations.
	to *mailbox
	// prefixes has at least one element if bcast is true.
	prefixes []string

	bcast, optIn, optOut, noLoop bool
}

// trackers records which clients of this node may have cached which keys. Like Redis, it does not distinguish
// databases.
type trackers struct {
	bytesMax int

	// mu guards the following fields.
	mu   sync.Mutex
	last uint64
	byID map[uint64]*tracker
	// readers maps a key to the IDs of the trackers that have read it. Some of them may have been removed.
	readers map[string][]uint64
	// bytes is the memory used by readers.
	bytes    int
	byPrefix map[string][]*tracker
	// forget is non-nil while a full invalidation is scheduled.
	forget *time.Timer
	// cleared is true if the scheduled invalidation must be a null invalidation, as after FLUSHDB in Redis.
	cleared bool
}

func newTrackers(bytesMax int) *trackers {
	return &trackers{bytesMax: bytesMax, byID: make(map[uint64]*tracker), readers: make(map[string][]uint64), byPrefix: make(map[string][]*tracker)}
}

// set adds a client, or changes its options. Existing prefixes are kept.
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
		all.readers = make(map[string][]uint64)
		all.bytes = 0
	}
}

func (all *trackers) count() int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return len(all.byID)
}

// read records that a client is about to read a key.
func (all *trackers) read(t *tracker, db int, key []byte) {
	all.mu.Lock()
	defer all.mu.Unlock()
	t.readIn |= 1 << db
	ids := all.readers[string(key)]
	if slices.Contains(ids, t.id) {
		return
	}
	if len(ids) >= 2*len(all.byID) {
		// Drop removed trackers, which would otherwise accumulate on a key that never changes.
		ids = slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool { return all.byID[id] == nil })
	}
	all.setReaders(string(key), append(ids, t.id))
	if all.bytes <= all.bytesMax {
		return
	}
	for other, ids := range all.readers {
		all.setReaders(other, nil)
		all.tell(ids, other)
		if all.bytes <= all.bytesMax {
			return
		}
	}
}

// written invalidates a key for the client that is about to write it, if that client may have cached it.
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
	all.readers[key] = ids
	if len(ids) == 0 {
		delete(all.readers, key)
	}
}

// changed invalidates a key for the clients that may have cached it. A client that tracks it by prefix, or has read
// only in other databases, is notified only if it is allowed to read the key.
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

// mayBeOvertaken reports whether a redirected invalidation may arrive before a pending reply. If so, the key must stay
// tracked, because the value in that reply may be newer than the change.
func (t *tracker) mayBeOvertaken() bool { return t.to != t.own && t.own.pipe.announces() }

func (all *trackers) tell(ids []uint64, key string) {
	for _, id := range ids {
		if t := all.byID[id]; t != nil {
			t.tell([]byte(key))
		}
	}
}

// forgetSoon schedules an invalidation of all keys for all clients within forgetAfter.
func (all *trackers) forgetSoon(cleared bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.forget == nil && len(all.byID) > 0 {
		all.forget = time.AfterFunc(forgetAfter, all.forgetIfDue)
	}
	all.cleared = all.cleared || cleared && all.forget != nil
}

// forgetIfDue immediately sends the invalidation that forgetSoon has scheduled, if any.
func (all *trackers) forgetIfDue() {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.forget == nil {
		return
	}
	all.forget.Stop()
	// Sizes are counted per mailbox, because several clients may redirect to one connection.
	names, sizes := make(map[uint64][][]byte), make(map[*mailbox]int)
	for key, ids := range all.readers {
		name := []byte(key)
		for _, id := range ids {
			if t := all.byID[id]; t != nil {
				sizes[t.to] += len(key) + nameBytes
				if sizes[t.to] <= forgottenBytesMax {
					names[id] = append(names[id], name)
				}
			}
		}
		all.setReaders(key, slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool {
			return all.byID[id] == nil || !all.byID[id].mayBeOvertaken()
		}))
	}
	for id, t := range all.byID {
		if all.cleared || t.bcast || sizes[t.to] > forgottenBytesMax {
			// Send a null invalidation. In bcast mode there is no list of keys to send.
			t.tell()
			continue
		}
		for some := range slices.Chunk(names[id], namesAtOnce) {
			t.tell(some...)
		}
	}
	all.forget = nil
	all.cleared = false
}

// tell sends an invalidation for the given keys, or for all keys if none is given. In RESP 2, only a subscribed
// connection can receive it.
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
		// The keys form a plain array in both protocol versions.
		b = appendPush(b, false, int64(len(keys)))
	}
	for _, key := range keys {
		b = appendBulk(b, key)
	}
	t.to.put(&message{bytes: b})
}
