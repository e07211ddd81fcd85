package sockets

import (
	"cmp"
	"net"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// socket makes the system calls for a connection. It ignores their errors: either the connection is closed, or the
// kernel lacks an option, and the connection works without it.
type socket struct{ raw syscall.RawConn }

func openSocket(c *net.TCPConn) (_ socket, ok bool) {
	raw, err := c.SyscallConn()
	return socket{raw}, err == nil
}

func (s socket) control(f func(fd int)) { _ = s.raw.Control(func(fd uintptr) { f(int(fd)) }) }

func set(fd, level, option, value int) { _ = unix.SetsockoptInt(fd, level, option, value) }

// segmentBytesMax is the payload of a jumbo frame.
const segmentBytesMax = 8960

// prepareListener sets what the handshake announces, so that it suits the smallest receive buffer.
func prepareListener(l *net.TCPListener) {
	raw, err := l.SyscallConn()
	if err != nil {
		return
	}
	s := socket{raw}
	if !s.canGrow() {
		return
	}
	s.control(func(fd int) {
		// This affects only the loopback device. Its segments of 64 KiB do not fit into a small window, so the sender
		// would wait for a timer before each of them.
		set(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG, segmentBytesMax)
		set(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBaseMin/2)
		// With a locked buffer or a small clamp, the handshake would choose a window scale that allows no
		// larger window later.
		set(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, 0)
		set(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, 1<<30)
	})
}

// canGrow reports whether the receive buffer can still grow to any size after its size has been set.
func (s socket) canGrow() (ok bool) {
	s.control(func(fd int) {
		_, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK)
		ok = err == nil
	})
	return ok
}

// lockReceiveBuffer keeps the kernel from enlarging the receive buffer, and returns its size.
func (s socket) lockReceiveBuffer() (size int) {
	s.control(func(fd int) {
		set(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, unix.SOCK_RCVBUF_LOCK)
		size = receiveBufferSize(fd)
	})
	return size
}

// resizeReceiveBuffer fixes the size of the receive buffer, including the kernel's overhead. from is the previous size,
// or zero.
func (s socket) resizeReceiveBuffer(from, to int) {
	s.control(func(fd int) {
		if from == 0 || to < from {
			set(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, to/2) // The kernel doubles the value.
		}
		if receiveBufferSize(fd) < to-1 {
			growReceiveBuffer(fd, to)
			set(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, unix.SOCK_RCVBUF_LOCK)
		}
		if receiveBufferSize(fd) > to+to/4 { // The packets of this link have more overhead than assumed.
			set(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, to/2)
			growReceiveBuffer(fd, to/2)
			set(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, unix.SOCK_RCVBUF_LOCK)
		}
		announceWindow(fd)
	})
}

// announceWindow makes the kernel tell the sender of new room, which it does only during a read. Otherwise the next
// keepalive would carry the larger window. The sender ignores that, but the kernel would then see no need for an update.
func announceWindow(fd int) {
	if unread, _ := unix.IoctlGetInt(fd, unix.SIOCINQ); unread > 0 {
		_, _, _ = unix.Recvfrom(fd, make([]byte, 1), unix.MSG_PEEK|unix.MSG_DONTWAIT)
	}
}

// growReceiveBuffer makes room for a window of half the size, and leaves the buffer unlocked.
//
// SO_RCVBUF cannot do that, because net.core.rmem_max limits it, usually to 208 KiB. The kernel's own tuning cannot
// either, because it reacts only to a rate that the connection has never had before. But the kernel enlarges an
// unlocked buffer until it can hold SO_RCVLOWAT bytes, within net.ipv4.tcp_rmem.
func growReceiveBuffer(fd, size int) {
	set(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, 0)
	set(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, size/2)
	set(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1) // This also wakes a reader for data that has arrived meanwhile.
}

func receiveBufferSize(fd int) int {
	size, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF)
	return size
}

// limitWindow limits the windows that the kernel announces from now on to what a buffer of the given size holds.
func (s socket) limitWindow(size int) {
	s.control(func(fd int) { set(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, size/2) })
}

// limitUnsent makes writes block while the given number of bytes is unsent.
func (s socket) limitUnsent(bytes int) {
	s.control(func(fd int) { set(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes) })
}

// restoreDefaults leaves both buffers to the kernel again.
func (s socket) restoreDefaults() {
	s.limitUnsent(0)
	s.limitWindow(2 * receiveBaseMax)
	s.control(func(fd int) {
		growReceiveBuffer(fd, 2*receiveBaseMax)
		announceWindow(fd)
	})
}

// roundTrip returns the shortest round-trip time that the kernel has seen, or zero.
func (s socket) roundTrip() (shortest time.Duration) {
	s.control(func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			shortest = time.Duration(min(cmp.Or(info.Min_rtt, info.Rtt), info.Rtt)) * time.Microsecond
		}
	})
	return shortest
}

// held returns the memory that the kernel holds in each direction.
func (s socket) held() [directions]int {
	var info [unix.SK_MEMINFO_VARS]uint32
	s.control(func(fd int) { // Package unix has no function for SO_MEMINFO.
		length := uint32(unsafe.Sizeof(info))
		_, _, _ = unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&length)), 0)
	})
	return [directions]int{
		receiving: int(info[unix.SK_MEMINFO_RMEM_ALLOC]),
		sending:   int(info[unix.SK_MEMINFO_WMEM_QUEUED]),
	}
}
