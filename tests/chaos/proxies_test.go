//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// proxies puts a TCP proxy between every two nodes, one for each dialling direction. Only gRPC goes through the
// proxies. Gossip, which decides nothing, bypasses them.
type proxies struct {
	links map[pair]*link
}

// pair is an ordered pair of nodes.
type pair struct{ from, to int }

func newProxies(t testing.TB, servers []string) *proxies {
	t.Helper()
	p := &proxies{links: make(map[pair]*link)}
	for from := range servers {
		for to := range servers {
			if from == to {
				continue
			}
			l, err := newLink(servers[to])
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(l.close)
			p.links[pair{from, to}] = l
		}
	}
	return p
}

func (p *proxies) String() string { return "TCP proxies" }

func (p *proxies) placement(node int) placement {
	dials := make(map[string]string)
	for direction, l := range p.links {
		if direction.from == node {
			dials[l.target] = l.listener.Addr().String()
		}
	}
	return placement{host: "127.0.0.1", dials: dials}
}

// each applies change to all traffic from one node to another, whichever of the two dialled the connection.
func (p *proxies) each(from, to int, change func(*linkFaults)) error {
	p.links[pair{from, to}].change(forward, change)
	p.links[pair{to, from}].change(backward, change)
	return nil
}

func (p *proxies) cut(from, to int) error {
	return p.each(from, to, func(w *linkFaults) { w.cut = true })
}
func (p *proxies) join(from, to int) error {
	return p.each(from, to, func(w *linkFaults) { w.cut = false })
}

func (p *proxies) delay(from, to int, by time.Duration) error {
	return p.each(from, to, func(w *linkFaults) { w.delay = by })
}

func (p *proxies) limit(node, bytesPerSecond int) error {
	for direction := range p.links {
		if direction.from == node || direction.to == node {
			p.each(direction.from, direction.to, func(w *linkFaults) { w.rate = bytesPerSecond })
		}
	}
	return nil
}

func (p *proxies) forget(a, b int) error {
	p.links[pair{a, b}].forget()
	p.links[pair{b, a}].forget()
	return nil
}

// A link has two directions.
const (
	// forward is the direction away from the node that dialled.
	forward  = 0
	backward = 1
)

// linkFaults holds the faults of one direction of a link.
type linkFaults struct {
	cut   bool
	delay time.Duration
	// rate limits each connection, in bytes per second. 0 means unlimited.
	rate int
}

// link is the proxy for one node's connections to another.
type link struct {
	target   string
	listener net.Listener
	// ctx ends when the link is closed.
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	// mu guards the fields below.
	mu     sync.Mutex
	faults [2]linkFaults
	// changed is closed and replaced whenever the faults change.
	changed chan struct{}
	tunnels []*tunnel
}

// tunnel is a connection through a link.
type tunnel struct {
	near, far net.Conn
	// ctx ends when the tunnel is closed or forgotten.
	ctx context.Context
	end context.CancelFunc
}

func newLink(target string) (*link, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l := &link{target: target, listener: listener, changed: make(chan struct{})}
	l.ctx, l.stop = context.WithCancel(context.Background())
	l.running.Go(l.accept)
	return l, nil
}

func (l *link) change(i int, change func(*linkFaults)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.faults[i])
	close(l.changed)
	l.changed = make(chan struct{})
}

// current returns the faults of a direction, and a channel that is closed when they change.
func (l *link) current(i int) (linkFaults, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.faults[i], l.changed
}

// waitOpen blocks while a direction is cut. It returns false if ctx ends.
func (l *link) waitOpen(ctx context.Context, i int) bool {
	for {
		w, changed := l.current(i)
		if !w.cut || ctx.Err() != nil {
			return ctx.Err() == nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (l *link) accept() {
	for {
		near, err := l.listener.Accept()
		if err != nil {
			return // closed
		}
		l.running.Go(func() { l.serve(near) })
	}
}

// serve handles one connection. It waits until both directions are open, as a TCP handshake would.
func (l *link) serve(near net.Conn) {
	if !l.waitOpen(l.ctx, forward) || !l.waitOpen(l.ctx, backward) {
		near.Close()
		return
	}
	far, err := net.DialTimeout("tcp", l.target, 2*time.Second)
	if err != nil {
		near.(*net.TCPConn).SetLinger(0) // refuse it with a reset
		near.Close()
		return
	}
	t := &tunnel{near: near, far: far}
	t.ctx, t.end = context.WithCancel(l.ctx)
	l.mu.Lock()
	l.tunnels = append(l.tunnels, t)
	l.mu.Unlock()
	l.running.Go(func() { l.carry(t, forward, near, far) })
	l.running.Go(func() { l.carry(t, backward, far, near) })
}

// chunk is the result of one read, with its time.
type chunk struct {
	bytes []byte
	at    time.Time
}

// carry copies bytes in one direction. While that direction is cut, it does not read. The data then fills the sender's
// buffers, as if the network dropped every packet.
func (l *link) carry(t *tunnel, i int, from, to net.Conn) {
	chunks := make(chan chunk, 64)
	l.running.Go(func() {
		defer close(chunks)
		for l.waitOpen(t.ctx, i) {
			buffer := make([]byte, 16<<10)
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			select {
			case chunks <- chunk{buffer[:n], time.Now()}:
			case <-t.ctx.Done():
				return
			}
		}
	})
	for c := range chunks {
		w, _ := l.current(i)
		pause := time.Until(c.at.Add(w.delay))
		if w.rate > 0 {
			pause += time.Duration(len(c.bytes)) * time.Second / time.Duration(w.rate)
		}
		if !sleep(t.ctx, pause) || !l.waitOpen(t.ctx, i) {
			return
		}
		if _, err := to.Write(c.bytes); err != nil {
			break
		}
	}
	// Do not pass on the close while the direction is cut.
	if l.waitOpen(t.ctx, i) {
		l.drop(t)
	}
}

// sleep waits. It returns false if ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	if d <= 0 {
		return ctx.Err() == nil
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

func (l *link) drop(t *tunnel) {
	l.mu.Lock()
	l.tunnels = slices.DeleteFunc(l.tunnels, func(other *tunnel) bool { return other == t })
	l.mu.Unlock()
	t.end()
	t.near.Close()
	t.far.Close()
}

// forget stops copying on all current connections, but leaves them open.
func (l *link) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range l.tunnels {
		t.end()
	}
}

func (l *link) close() {
	l.stop()
	l.listener.Close()
	l.mu.Lock()
	tunnels := slices.Clone(l.tunnels)
	l.mu.Unlock()
	for _, t := range tunnels {
		l.drop(t)
	}
	l.running.Wait()
}

// TestProxies checks that data in a cut direction waits until the cut is healed, while the other direction works. It
// also checks that forgotten connections stay silent while new ones work.
func TestProxies(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	accepted := make(chan net.Conn, 8)
	go func() {
		for {
			conn, err := server.Accept()
			if err != nil {
				return
			}
			accepted <- conn
		}
	}()
	l, err := newLink(server.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	dial := func() (near, far net.Conn) {
		near, err := net.Dial("tcp", l.listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { near.Close() })
		fmt.Fprint(near, "?")
		far = <-accepted
		t.Cleanup(func() { far.Close() })
		wantRead(t, far, "?")
		return near, far
	}

	near, far := dial()
	l.change(forward, func(w *linkFaults) { w.cut = true })
	fmt.Fprint(near, "a")
	fmt.Fprint(far, "b")
	wantRead(t, near, "b")
	wantSilence(t, far)
	l.change(forward, func(w *linkFaults) { w.cut = false })
	wantRead(t, far, "a")

	l.forget()
	fmt.Fprint(near, "c")
	wantSilence(t, far)
	near, far = dial()
	begin := time.Now()
	l.change(backward, func(w *linkFaults) { w.delay = 50 * time.Millisecond })
	fmt.Fprint(far, "d")
	wantRead(t, near, "d")
	if took := time.Since(begin); took < 50*time.Millisecond {
		t.Errorf("a delay of 50 ms took %v", took)
	}
}

func wantRead(t *testing.T, conn net.Conn, want string) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(wait.Deadline))
	buffer := make([]byte, 16)
	n, err := conn.Read(buffer)
	if err != nil || string(buffer[:n]) != want {
		t.Fatalf("read %q, %v; want %q", buffer[:n], err, want)
	}
}

func wantSilence(t *testing.T, conn net.Conn) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	buffer := make([]byte, 16)
	if n, err := conn.Read(buffer); err == nil {
		t.Fatalf("read %q over a link that is cut", buffer[:n])
	}
}
