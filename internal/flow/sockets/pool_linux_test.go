package sockets

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// connect returns both ends of a new connection. The client dials the given host, and the server's end is in the pool.
func connect(t *testing.T, p *Pool, host string) (client, server net.Conn) {
	listen := new(net.ListenConfig).Listen
	if p != nil {
		listen = p.Listen
	}
	l, err := listen(t.Context(), "tcp4", net.JoinHostPort(listenHosts[host], "0"))
	must(t, err)
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	client, err = net.Dial("tcp4", net.JoinHostPort(host, port))
	must(t, err)
	server, err = l.Accept()
	must(t, err)
	t.Cleanup(func() {
		client.Close()
		server.Close()
	})
	if c, ok := server.(*conn); ok && !c.socket.canGrow() {
		t.Skip("SKIPPED: it needs Linux 5.14")
	}
	return client, server
}

const (
	nearHost = "127.0.0.1"
	// farHost exists only in the network namespace of a test with a long link.
	farHost = "192.0.2.2"
)

// listenHosts maps the host that a client dials to the one at which the server listens.
var listenHosts = map[string]string{nearHost: nearHost, farHost: "192.0.2.1"}

func transfer(t *testing.T, from, to net.Conn, bytes int) {
	sent := make(chan error, 1)
	go func() {
		var err error
		for piece, left := make([]byte, 64<<10), bytes; left > 0 && err == nil; left -= len(piece) {
			_, err = from.Write(piece)
		}
		sent <- err
	}()
	_, err := io.CopyN(io.Discard, to, int64(bytes))
	must(t, errors.Join(err, <-sent))
}

// flood writes until the receiver's buffer is full. A write that times out does not show that, because the writer may
// have waited for a processor.
func flood(t *testing.T, c net.Conn) {
	t.Helper()
	piece := make([]byte, 64<<10)
	wait.For(t, "a closed window", func() bool {
		var err error
		for err == nil {
			must(t, c.SetWriteDeadline(time.Now().Add(10*time.Millisecond)))
			_, err = c.Write(piece)
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal(err)
		}
		info := tcpInfo(t, c)
		return info.Snd_wnd < info.Snd_mss
	})
}

func option(c net.Conn, level, name int) (value int) {
	c.(*conn).socket.control(func(fd int) { value, _ = unix.GetsockoptInt(fd, level, name) })
	return value
}

func tcpInfo(t *testing.T, c net.Conn) (info *unix.TCPInfo) {
	if pooled, ok := c.(*conn); ok {
		c = pooled.Conn
	}
	s, _ := openSocket(c.(*net.TCPConn))
	var err error
	s.control(func(fd int) { info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO) })
	must(t, err)
	return info
}

// TestBusyConnectionsThatStopStayWithinTheLimit first gives the kernel a reason to enlarge the buffers.
func TestBusyConnectionsThatStopStayWithinTheLimit(t *testing.T) {
	const limit, connections = 8 * mib, 20
	for _, d := range []direction{receiving, sending} {
		p := NewPool(limit)
		for range connections {
			from, to := connect(t, p, nearHost)
			if d == sending {
				from, to = to, from
			}
			transfer(t, from, to, 8*mib)
			flood(t, from)
		}
		if held := p.Measure(); held > limit || held < connections*receiveBaseMin/2 {
			t.Errorf("direction %d: the sockets hold %d bytes, want full buffers within %d", d, held, limit)
		}
	}
}

func TestAnExcessIsReportedWhileItLasts(t *testing.T) {
	p := NewPool(receiveBaseMax)
	var servers []net.Conn
	for range 20 {
		client, server := connect(t, p, nearHost)
		flood(t, client)
		servers = append(servers, server)
	}
	p.reviewSoon()
	wait.For(t, "an excess", func() bool { return p.Excess() > 0 })
	for _, c := range servers {
		c.Close()
	}
	wait.For(t, "the end of the excess and of reviews", func() bool { return p.Excess() == 0 && !p.isReviewDue.Load() })
}

func TestADistantSenderGetsALargeWindow(t *testing.T) {
	client, server := connect(t, NewPool(64*mib), nearHost)
	c := server.(*conn)
	wait.For(t, "a window of 1 MiB", func() bool {
		c.roundTrip.Store(int64(far))
		transfer(t, client, server, 4*mib)
		return tcpInfo(t, client).Snd_wnd >= mib
	})
}

// TestAReceiveBufferGrowsAndShrinks pins the behavior of Linux on which growReceiveBuffer relies.
func TestAReceiveBufferGrowsAndShrinks(t *testing.T) {
	client, server := connect(t, NewPool(64*mib), nearHost)
	c := server.(*conn)
	c.pool.mu.Lock()
	c.leaveLedger()
	c.pool.mu.Unlock()
	from := receiveBaseMax
	for _, size := range []int{4 * mib, receiveBaseMin, 2 * mib, mib} {
		c.socket.resizeReceiveBuffer(from, size)
		from = size
		transfer(t, client, server, 4*mib)
		if got := option(c, unix.SOL_SOCKET, unix.SO_RCVBUF); got < size/2 || got > size+size/4 {
			t.Errorf("the buffer has %d bytes, want %d or down to half of that", got, size)
		}
	}
}

func TestBaseSizesFollowTheLimitAndTheConnections(t *testing.T) {
	p := NewPool(64 * mib)
	_, first := connect(t, p, nearHost)
	expect := func(what string, size int) {
		wait.For(t, what, func() bool {
			return option(first, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT) == size/2 && option(first, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP) == size/2
		})
	}
	expect("the largest base size", receiveBaseMax)
	p.SetLimit(3 * receiveBaseMax / 2)
	expect("half the size after the limit has fallen", receiveBaseMax/2)
	connect(t, p, nearHost)
	expect("the smallest size for two connections", receiveBaseMin)
}

// TestNoAnnouncedWindowIsTakenBack checks that the kernel drops nothing, because the sender would then back off.
func TestNoAnnouncedWindowIsTakenBack(t *testing.T) {
	expectNoDrops := func(what string, client net.Conn) {
		flood(t, client)
		wait.For(t, what+" to acknowledge all that was sent", func() bool { return tcpInfo(t, client).Unacked == 0 })
	}
	client, _ := connect(t, NewPool(0), nearHost)
	expectNoDrops("a new connection with the smallest buffer", client)

	p := NewPool(64 * mib)
	client, server := connect(t, p, nearHost)
	transfer(t, client, server, 8*mib)
	c := server.(*conn)
	p.mu.Lock()
	p.ledger.settle(&c.buffers[receiving])
	p.ledger.sockets += 10_000
	c.applySizes()
	p.mu.Unlock()
	expectNoDrops("a connection that has lost its loan", client)

	for _, idleTime := range []time.Duration{0, 2 * keepTime} {
		c.review([directions]int{}, time.Now().Add(idleTime), 0 /* spareBytes */)
		if size := option(c, unix.SOL_SOCKET, unix.SO_RCVBUF); (size <= receiveBaseMin) != (idleTime > 0) {
			t.Errorf("with nothing spare, the buffer has %d bytes; want it shrunk only after a long idle time", size)
		}
	}
}

func TestTheSenderLearnsOfALargerBufferAtOnce(t *testing.T) {
	client, server := connect(t, NewPool(0), nearHost)
	c := server.(*conn)
	wait.For(t, "a window of zero", func() bool {
		flood(t, client)
		return tcpInfo(t, client).Snd_wnd == 0
	})
	before := tcpInfo(t, c).Segs_out
	c.socket.resizeReceiveBuffer(receiveBaseMin, mib)
	if tcpInfo(t, c).Segs_out == before {
		t.Error("no window update was sent")
	}
}

func TestAnExemptConnectionIsLeftToTheKernel(t *testing.T) {
	p := NewPool(mib)
	client, server := connect(t, p, nearHost)
	p.Exempt(server.LocalAddr(), server.RemoteAddr())
	transfer(t, client, server, mib)
	transfer(t, server, client, mib)
	locks, unsent := option(server, unix.SOL_SOCKET, unix.SO_BUF_LOCK), option(server, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT)
	if flood(t, client); locks != 0 || unsent != 0 || p.Measure() == 0 {
		t.Errorf("locks %d, limit of unsent bytes %d, %d bytes measured; want only a measurement", locks, unsent, p.Measure())
	}
}

func TestFullBuffersAreShrunkIfTheKernelCannotGrowThem(t *testing.T) {
	p := NewPool(receiveBaseMax)
	client, server := connect(t, p, nearHost)
	c := server.(*conn)
	p.mu.Lock()
	c.tunesReceiving = false
	c.sizes[receiving] = 0
	c.capacity = 0
	c.socket.control(func(fd int) { growReceiveBuffer(fd, 2*mib) })
	p.mu.Unlock()
	transfer(t, client, server, 4*mib)
	flood(t, client)
	p.reviewSoon()
	wait.For(t, "a small buffer", func() bool { return option(c, unix.SOL_SOCKET, unix.SO_RCVBUF) <= receiveBaseMax })
}
