package resp

import (
	"bytes"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/flow/sockets"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// narrowListener accepts connections that take at most room bytes without waiting. It counts their ordinary writes.
type narrowListener struct {
	net.Listener
	room   int
	writes atomic.Int64
}

type narrowConn struct {
	net.Conn
	listener *narrowListener
}

func (l *narrowListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	return narrowConn{nc, l}, err
}

func (c narrowConn) Write(b []byte) (int, error) {
	c.listener.writes.Add(1)
	return c.Conn.Write(b)
}

func (c narrowConn) TryWriter() sockets.TryWrite {
	tryWrite := sockets.TryWriteOf(c.Conn)
	return func(b []byte) int { return tryWrite(b[:min(len(b), c.listener.room)]) }
}

func TestALoneReplyNeedsNoWriter(t *testing.T) {
	const gets = 10
	for name, c := range map[string]struct {
		room, valueBytes int
		wantWrites       int64
	}{
		"it fits":            {room: 1 << 20, valueBytes: 100, wantWrites: 0},
		"a part of it fits":  {room: 7, valueBytes: 100, wantWrites: gets},
		"the socket is full": {room: 0, valueBytes: 100, wantWrites: gets},
		"it is large":        {room: 1 << 20, valueBytes: loneReplyBytesMax, wantWrites: gets},
	} {
		t.Run(name, func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				listener := &narrowListener{room: c.room}
				s, _ := startModel(t, 16, func(o *Options) {
					listener.Listener = o.Listener
					o.Listener = listener
				})
				client := dial(t, s.Addr().String())
				value := strings.Repeat("v", c.valueBytes)
				client.expect("+OK\r\n", "SET", "k", value)
				before := listener.writes.Load()
				for range gets {
					if got := client.do("GET", "k"); !strings.HasSuffix(got, "\r\n"+value+"\r\n") {
						t.Fatalf("GET returned %q", got)
					}
				}
				if got := listener.writes.Load() - before; got != c.wantWrites {
					t.Errorf("the writer wrote %d times, want %d", got, c.wantWrites)
				}
				if got := client.do("INFO", "commandstats"); !strings.Contains(got, "cmdstat_get:calls=10,") {
					t.Errorf("want each GET counted once: %q", got)
				}
			})
		})
	}
}

// loneFixture is a connection's replies with one complete slot, and a socket that takes three bytes.
type loneFixture struct {
	replies replies
	lone    loneReplies
	sent    bytes.Buffer
}

func newLoneFixture() *loneFixture {
	f := &loneFixture{replies: replies{memory: memory{pool: new(pool)}, ring: newRing(), recorder: recorder{stats: new(stats)}}}
	f.lone = loneReplies{
		socket:  &socket{traffic: new(traffic)},
		buffers: &sync.Pool{New: func() any { return new([]byte) }},
		tryWrite: func(b []byte) int {
			written, _ := f.sent.Write(b[:3])
			return written
		},
	}
	s := &slot{reply: reply.Status("REPLY")}
	f.replies.push(s)
	f.replies.partDone(s)
	return f
}

func TestNoMessageSplitsALoneReply(t *testing.T) {
	f := newLoneFixture()
	f.lone.write(&f.replies)
	f.replies.openInbox().add(&message{bytes: []byte("+MESSAGE\r\n")})
	w := &reply.Writer{Out: &f.sent}
	for _, s := range f.replies.appendReady(nil) {
		s.write(w)
	}
	w.Flush()
	if got, want := f.sent.String(), "+REPLY\r\n+MESSAGE\r\n"; got != want {
		t.Errorf("the client got %q, want %q", got, want)
	}
}

func TestALoneReplyOvertakesNothing(t *testing.T) {
	for name, prepare := range map[string]func(*replies){
		"the writer has earlier replies": func(r *replies) { r.writing = true },
		"a message waits":                func(r *replies) { r.openInbox().add(&message{bytes: []byte("+MESSAGE\r\n")}) },
	} {
		f := newLoneFixture()
		prepare(&f.replies)
		f.lone.write(&f.replies)
		if f.sent.Len() > 0 {
			t.Errorf("%s, but the socket got %q", name, f.sent.String())
		}
	}
}
