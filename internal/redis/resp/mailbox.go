package resp

import (
	"net/netip"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
)

// mailbox lets any goroutine send push messages to a client.
type mailbox struct {
	pipe  *pipe
	login *login
	// giveUp disconnects a client that reads its messages too slowly.
	giveUp func()
	// finder is nil unless the client is at the finder port, where the node acts as Redis Cluster or Sentinel.
	finder *finder.Finder
	// clientAddr is the client's IP address. It is valid only at the finder port.
	clientAddr netip.Addr

	// resp3 is true if messages must be encoded in RESP 3.
	resp3      atomic.Bool
	subscribed atomic.Bool
	closed     atomic.Bool
}

// put adds a message to the client's inbox.
func (m *mailbox) put(msg *message) {
	if !m.pipe.deliver(msg) {
		// Closing the connection may block.
		go m.giveUp()
	}
}

// reportsKey reports whether this node includes a key in the client's key listings and notifications. At the finder
// port it includes only its own hash slots, because cluster clients ask all nodes or the slot's owner. At the Redis
// port it includes all keys.
func (m *mailbox) reportsKey(key []byte) bool {
	return m.finder == nil || m.finder.Topology().Owns(hashslot.Slot(key))
}

// ClientAddr implements finder.Subscriber.
func (m *mailbox) ClientAddr() netip.Addr { return m.clientAddr }

// Sees implements tracking.Client. It reports whether the client may see the name of a key.
func (m *mailbox) Sees(db int, key []byte) bool { return m.login.maySee(db, key) }

// AwaitsTrackedReply implements tracking.Client. It reports whether a reply that messages must not overtake is still
// unsent.
func (m *mailbox) AwaitsTrackedReply() bool { return m.pipe.hasBarrier() }

// Closed implements tracking.Client.
func (m *mailbox) Closed() bool { return m.closed.Load() }

// Invalidate implements tracking.Client. In RESP 2, only a subscribed connection can receive invalidations, and only
// those that another connection has redirected to it.
func (m *mailbox) Invalidate(keys [][]byte, redirected bool) {
	var b []byte
	resp3 := m.resp3.Load()
	switch {
	case resp3:
		b = appendBulk(appendPush(b, true /* resp3 */, 2), []byte("invalidate"))
	case redirected && m.subscribed.Load():
		b = appendBulk(appendBulk(appendPush(b, false /* resp3 */, 3), []byte("message")), []byte("__redis__:invalidate"))
	default:
		return
	}
	if len(keys) == 0 {
		b = appendNull(b, resp3)
	} else {
		// The keys form a plain array in both protocol versions.
		b = appendPush(b, false /* resp3 */, int64(len(keys)))
	}
	for _, key := range keys {
		b = appendBulk(b, key)
	}
	m.put(&message{bytes: b})
}

// RedirectBroken implements tracking.Client. RESP 2 has no such message.
func (m *mailbox) RedirectBroken(id uint64) {
	if m.resp3.Load() {
		b := appendBulk(appendPush(nil, true /* resp3 */, 2), []byte("tracking-redir-broken"))
		m.put(&message{bytes: append(b, ":"+itoa(int64(id))+"\r\n"...)})
	}
}

// appendPush begins a message or a confirmation with n elements.
func appendPush(b []byte, resp3 bool, n int64) []byte {
	typeByte := byte('*')
	if resp3 {
		typeByte = '>'
	}
	b = append(append(b, typeByte), itoa(n)...)
	return append(b, "\r\n"...)
}

func appendBulk(b, data []byte) []byte {
	b = append(append(b, '$'), itoa(int64(len(data)))...)
	b = append(append(b, "\r\n"...), data...)
	return append(b, "\r\n"...)
}

func appendNull(b []byte, resp3 bool) []byte {
	if resp3 {
		return append(b, "_\r\n"...)
	}
	return append(b, "$-1\r\n"...)
}
