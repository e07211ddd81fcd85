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

// changeFaults applies the function change to all traffic from one node to another, whichever of the two dialled the
// connection.
func (p *proxies) changeFaults(from, to int, change func(*linkFaults)) error {
	p.links[pair{from, to}].change(forward, change)
	p.links[pair{to, from}].change(backward, change)
	return nil
}

func (p *proxies) cut(from, to int) error {
	return p.changeFaults(from, to, func(w *linkFaults) { w.cut = true })
}
func (p *proxies) join(from, to int) error {
	return p.changeFaults(from, to, func(w *linkFaults) { w.cut = false })
}

func (p *proxies) delay(from, to int, delay time.Duration) error {
	return p.changeFaults(from, to, func(w *linkFaults) { w.delay = delay })
}

func (p *proxies) limit(node, bytesPerSecond int) error {
	for direction := range p.links {
		if direction.from == node || direction.to == node {
			p.changeFaults(direction.from, direction.to, func(w *linkFaults) { w.rate = bytesPerSecond })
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
	clientConn, serverConn net.Conn
	// ctx ends when the tunnel is closed or forgotten.
	ctx    context.Context
	cancel context.CancelFunc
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

func (l *link) change(direction int, change func(*linkFaults)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.faults[direction])
	close(l.changed)
	l.changed = make(chan struct{})
}

// current returns the faults of a direction, and a channel that is closed when they change.
func (l *link) current(direction int) (linkFaults, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.faults[direction], l.changed
}

// waitOpen blocks while a direction is cut. It returns false if ctx ends.
func (l *link) waitOpen(ctx context.Context, direction int) bool {
	for {
		faults, changed := l.current(direction)
		if !faults.cut || ctx.Err() != nil {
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
		clientConn, err := l.listener.Accept()
		if err != nil {
			return // closed
		}
		l.running.Go(func() { l.serve(clientConn) })
	}
}

// serve handles one connection. It waits until both directions are open, as a TCP handshake would.
func (l *link) serve(clientConn net.Conn) {
	if !l.waitOpen(l.ctx, forward) || !l.waitOpen(l.ctx, backward) {
		clientConn.Close()
		return
	}
	serverConn, err := net.DialTimeout("tcp", l.target, 2*time.Second)
	if err != nil {
		clientConn.(*net.TCPConn).SetLinger(0) // refuse it with a reset
		clientConn.Close()
		return
	}
	t := &tunnel{clientConn: clientConn, serverConn: serverConn}
	t.ctx, t.cancel = context.WithCancel(l.ctx)
	l.mu.Lock()
	l.tunnels = append(l.tunnels, t)
	l.mu.Unlock()
	l.running.Go(func() { l.carry(t, forward, clientConn, serverConn) })
	l.running.Go(func() { l.carry(t, backward, serverConn, clientConn) })
}

// chunk is the result of one read, with its time.
type chunk struct {
	bytes  []byte
	readAt time.Time
}

// carry copies bytes in one direction. While that direction is cut, it does not read. The data then fills the sender's
// buffers, as if the network dropped every packet.
func (l *link) carry(t *tunnel, direction int, from, to net.Conn) {
	chunks := make(chan chunk, 64)
	l.running.Go(func() {
		defer close(chunks)
		for l.waitOpen(t.ctx, direction) {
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
		faults, _ := l.current(direction)
		pause := time.Until(c.readAt.Add(faults.delay))
		if faults.rate > 0 {
			pause += time.Duration(len(c.bytes)) * time.Second / time.Duration(faults.rate)
		}
		if !sleep(t.ctx, pause) || !l.waitOpen(t.ctx, direction) {
			return
		}
		if _, err := to.Write(c.bytes); err != nil {
			break
		}
	}
	// Do not pass on the close while the direction is cut.
	if l.waitOpen(t.ctx, direction) {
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
	t.cancel()
	t.clientConn.Close()
	t.serverConn.Close()
}

// forget stops copying on all current connections, but leaves them open.
func (l *link) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range l.tunnels {
		t.cancel()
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
	dial := func() (clientConn, serverConn net.Conn) {
		clientConn, err := net.Dial("tcp", l.listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { clientConn.Close() })
		fmt.Fprint(clientConn, "?")
		serverConn = <-accepted
		t.Cleanup(func() { serverConn.Close() })
		wantRead(t, serverConn, "?")
		return clientConn, serverConn
	}

	clientConn, serverConn := dial()
	l.change(forward, func(w *linkFaults) { w.cut = true })
	fmt.Fprint(clientConn, "a")
	fmt.Fprint(serverConn, "b")
	wantRead(t, clientConn, "b")
	wantSilence(t, serverConn)
	l.change(forward, func(w *linkFaults) { w.cut = false })
	wantRead(t, serverConn, "a")

	l.forget()
	fmt.Fprint(clientConn, "c")
	wantSilence(t, serverConn)
	clientConn, serverConn = dial()
	begin := time.Now()
	l.change(backward, func(w *linkFaults) { w.delay = 50 * time.Millisecond })
	fmt.Fprint(serverConn, "d")
	wantRead(t, clientConn, "d")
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
