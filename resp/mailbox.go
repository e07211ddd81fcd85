package resp

import (
	"net/netip"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/redis/hashslot"
)

// mailbox lets any goroutine send push messages to a client.
type mailbox struct {
	pipe  *pipe
	login *login
	// giveUp disconnects a client that reads its messages too slowly.
	giveUp func()
	// roster is the finder port's roster, or nil at the Redis port.
	roster *atomic.Pointer[roster]
	// clientAddr is the client's IP address. It is valid only at the finder port.
	clientAddr netip.Addr

	// resp3 is true if messages must be encoded in RESP 3.
	resp3      atomic.Bool
	subscribed atomic.Bool
	closed     atomic.Bool
}

// put adds a message to the client's inbox.
func (m *mailbox) put(f *message) {
	if !m.pipe.deliver(f) {
		// Closing the connection may block.
		go m.giveUp()
	}
}

// reportsKey reports whether this node includes a key in the client's key listings and notifications. At the finder
// port it includes only its own hash slots, because cluster clients ask all nodes or the slot's owner. At the Redis
// port it includes all keys.
func (m *mailbox) reportsKey(key []byte) bool {
	if m.roster == nil {
		return true
	}
	r := m.roster.Load()
	return r.owner(hashslot.Of(key)) == r.self
}

// appendPush begins a message or a confirmation with n elements.
func appendPush(b []byte, resp3 bool, n int64) []byte {
	mark := byte('*')
	if resp3 {
		mark = '>'
	}
	b = append(append(b, mark), itoa(n)...)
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
