//go:build long

package sockets

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestLongDistantClientsKeepTheirWindows logs the times of transfers over a link with a round trip of 100 ms, with
// and without a pool. It asserts only the sizes of the windows, because times depend on the machine.
func TestLongDistantClientsKeepTheirWindows(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	delayLink(t, far)
	crowded := NewPool(64 * mib)
	for range 1000 {
		connect(t, crowded, nearHost)
	}
	for _, d := range []direction{receiving, sending} {
		for _, setup := range []struct {
			name string
			pool *Pool
		}{{"no pool", nil}, {"a pool", NewPool(64 * mib)}, {"beside 1,000 connections", crowded}} {
			client, server := connect(t, setup.pool, farHost)
			from, to := client, server
			if d == sending {
				from, to = to, from
			}
			line := fmt.Sprintf("%s, %s:", [...]string{"upload", "download"}[d], setup.name)
			for _, bytes := range []int{mib, 16 * mib, 64 * mib} {
				began := time.Now()
				transfer(t, from, to, bytes)
				line += fmt.Sprintf(" %d MiB in %.2f s", bytes/mib, time.Since(began).Seconds())
			}
			t.Log(line)
			if setup.pool == nil {
				continue
			}
			size := [...]int{int(tcpInfo(t, client).Snd_wnd), option(server, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT)}[d]
			if size <= nearBytesMax {
				t.Fatalf("%s the window has only %d bytes", line, size)
			}
			server.Close()
		}
	}
}

// enterNamespace returns true in a new network namespace. Outside of it, it runs the test again in such a namespace.
func enterNamespace(t *testing.T) bool {
	const variable = "FLOTILLA_TEST_IN_NAMESPACE"
	if os.Getenv(variable) != "" {
		return true
	}
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED: only root may make a network namespace")
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=3m", "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), variable+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	output, err := child.CombinedOutput()
	t.Logf("%s", strings.NewReplacer("--- ", "", "=== ", "").Replace(string(output)))
	must(t, err)
	return false
}

// delayLink makes farHost lead back to this machine, with the given round-trip time. It needs no netem: a TUN device
// returns each packet after half of that time, with its addresses swapped. That leaves the checksums valid.
func delayLink(t *testing.T, roundTrip time.Duration) {
	const name = "far"
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	must(t, err)
	request, err := unix.NewIfreq(name)
	must(t, err)
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	must(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	device := os.NewFile(uintptr(fd), name)
	t.Cleanup(func() { device.Close() })
	const packetBytes, packetsMax = 1500, 20_000
	ip := exec.Command("ip", "-batch", "-")
	ip.Stdin = strings.NewReader(fmt.Sprintf("link set lo up\naddr add %s/24 dev %s\nlink set %[2]s up mtu %d txqueuelen %d\n",
		listenHosts[farHost], name, packetBytes, packetsMax))
	must(t, ip.Run())

	type packet struct {
		bytes []byte
		dueAt time.Time
	}
	inFlight := make(chan packet, packetsMax)
	go func() {
		defer close(inFlight)
		for {
			b := make([]byte, packetBytes)
			n, err := device.Read(b)
			if err != nil {
				return
			}
			if isIPv4 := b[0]>>4 == 4; isIPv4 {
				source := [net.IPv4len]byte(b[12:])
				copy(b[12:16], b[16:20])
				copy(b[16:20], source[:])
				inFlight <- packet{b[:n], time.Now().Add(roundTrip / 2)}
			}
		}
	}()
	go func() {
		for p := range inFlight {
			time.Sleep(time.Until(p.dueAt))
			device.Write(p.bytes)
		}
	}()
}
