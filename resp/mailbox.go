package resp

import (
	"net/netip"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/redis/hashslot"
)

// mailbox is how any goroutine sends a client something that is not a reply.
type mailbox struct {
	pipe   *pipe
	login  *login
	giveUp func()                  // disconnects the client, because it reads its messages too slowly
	roster *atomic.Pointer[roster] // of the finder port; nil at the Redis port
	seeker netip.Addr              // of a client of the finder port; otherwise invalid

	resp3      atomic.Bool // how to encode messages
	subscribed atomic.Bool
	closed     atomic.Bool
}

// put adds a message to the client's inbox.
func (m *mailbox) put(f *message) {
	if !m.pipe.deliver(f) {
		go m.giveUp() // closing the connection may take long
	}
}

// tellsOf reports whether a key belongs into the client's lists and notifications. Cluster clients collect those from
// all nodes, or ask the one that has the key's slot. The Redis port tells of all keys.
func (m *mailbox) tellsOf(key []byte) bool {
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
