// Package memnet is a network in memory, for tests in virtual time.
//
// Hosts have IP addresses, and exchange streams and packets as over TCP and UDP. A test can cut or delay each
// direction between two hosts, and close all sockets of a host, as the kernel does for a process that is killed.
//
// A cut link loses packets. It holds back the bytes of a stream, and also its end, until the link works again. A
// cut causes no error, so only timeouts detect it.
//
// A link can have a rate, which all its streams share, and can lose their packets. The network has no host names, no TCP
// keep-alives and no slow start, and a loss does not lower a stream's rate.
package memnet

import (
	"hash/crc32"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"
)

// Latency is how long data takes in one direction, unless SetDelay says otherwise. It must not be 0: virtual time
// advances only while all goroutines are blocked, so a client that sends requests in a loop would stop the clock.
const Latency = time.Millisecond

// Network connects hosts. It is safe for concurrent use.
type Network struct {
	// mu guards all state of the network, its hosts and their sockets.
	mu        sync.Mutex
	links     map[route]*link
	listeners map[netip.AddrPort]*listener
	mailboxes map[netip.AddrPort]*mailbox
	lastPort  uint16
	// waiting holds the signals that have waiters. A change of any link wakes them all.
	waiting map[*signal]struct{}
}

// New returns a network in which all links work.
func New() *Network {
	return &Network{
		links:     make(map[route]*link),
		listeners: make(map[netip.AddrPort]*listener),
		mailboxes: make(map[netip.AddrPort]*mailbox),
		waiting:   make(map[*signal]struct{}),
	}
}

type route struct{ from, to netip.Addr }

// link is one direction between two hosts.
type link struct {
	bottleneck
	delay time.Duration
	// loss is the fraction of packets that are lost, and streamLoss the same for the packets of streams.
	loss, streamLoss float64
	// random chooses the lost packets of streams. Its seed depends only on the addresses.
	random *rand.Rand
	// writers has the open ends of connections that write to this link.
	writers map[*conn]struct{}
	// cutAt is when the link was cut, or zero while it works.
	cutAt time.Time
	// Data that was due between replayFrom and replayTo is delayed by the length of that interval; see HealAndReplay.
	replayFrom, replayTo time.Time

	// packetCount counts the packets, and the writes to streams.
	packetCount int
	// sentBytes counts the bytes that were written to streams, and receivedBytes those that were read.
	sentBytes, receivedBytes int
}

func (l *link) isCut() bool { return !l.cutAt.IsZero() }

// holdsBack reports whether the link holds back data that would arrive at the given time.
func (l *link) holdsBack(arrival time.Time) bool { return l.isCut() && arrival.After(l.cutAt) }

// actualArrival takes the time at which data was due, and adds the delay that HealAndReplay has caused, if any.
func (l *link) actualArrival(arrival time.Time) time.Time {
	if arrival.After(l.replayFrom) && !arrival.After(l.replayTo) {
		return arrival.Add(l.replayTo.Sub(l.replayFrom))
	}
	return arrival
}

func (l *link) losesPacket() bool { return l.isCut() || (l.loss > 0 && rand.Float64() < l.loss) }

func (n *Network) link(from, to netip.Addr) *link {
	r := route{from, to}
	if n.links[r] == nil {
		seed := crc32.ChecksumIEEE(append(from.AsSlice(), to.AsSlice()...))
		n.links[r] = &link{delay: Latency, random: rand.New(rand.NewPCG(1, uint64(seed))), writers: make(map[*conn]struct{})}
	}
	return n.links[r]
}

func (n *Network) change(from, to string, f func(*link)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f(n.link(netip.MustParseAddr(from), netip.MustParseAddr(to)))
	n.wakeAll()
}

// Cut stops all traffic from one host to another. The other direction keeps working.
func (n *Network) Cut(from, to string) {
	n.change(from, to, func(l *link) {
		if !l.isCut() {
			l.cutAt = time.Now()
		}
	})
}

// Heal ends a Cut.
func (n *Network) Heal(from, to string) { n.change(from, to, func(l *link) { l.cutAt = time.Time{} }) }

// HealAndReplay ends a Cut, and delivers what it has held back at the pace at which it was sent. So a receiver has time to
// act on a request before it learns that the sender has given up.
func (n *Network) HealAndReplay(from, to string) {
	n.change(from, to, func(l *link) {
		if l.isCut() {
			l.replayFrom, l.replayTo, l.cutAt = l.cutAt, time.Now(), time.Time{}
		}
	})
}

// HealAll ends all cuts.
func (n *Network) HealAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.links {
		l.cutAt = time.Time{}
	}
	n.wakeAll()
}

// SetDelay sets how long data takes from one host to another. It is at least the Latency.
func (n *Network) SetDelay(from, to string, d time.Duration) {
	n.change(from, to, func(l *link) { l.delay = max(d, Latency) })
}

// SetRateLimit sets how many bytes a second all streams from one host to another carry together; 0 means unlimited. While
// they want more, the link's queue delays everything by a further round trip.
func (n *Network) SetRateLimit(from, to string, bytesPerSecond int) {
	n.change(from, to, func(l *link) {
		l.rate = bytesPerSecond
		n.transmit(l)
	})
}

// SentBytes returns how many bytes one host has written to its streams to another.
func (n *Network) SentBytes(from, to string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.link(netip.MustParseAddr(from), netip.MustParseAddr(to)).sentBytes
}

// ReceivedBytes returns how many of the SentBytes have been read.
func (n *Network) ReceivedBytes(from, to string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.link(netip.MustParseAddr(from), netip.MustParseAddr(to)).receivedBytes
}

// SetLossRate sets the fraction of the packets from one host to another that are lost. Streams lose nothing.
func (n *Network) SetLossRate(from, to string, fraction float64) {
	n.change(from, to, func(l *link) { l.loss = fraction })
}

// SetStreamLossRate sets the fraction of the packets of streams that are lost from one host to another. Each loss stalls
// its stream until the packet has been sent again.
func (n *Network) SetStreamLossRate(from, to string, fraction float64) {
	n.change(from, to, func(l *link) { l.streamLoss = fraction })
}

// PacketCount returns how many packets a host has sent to others. A write to a stream counts as one.
func (n *Network) PacketCount(host string) (packets int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	from := netip.MustParseAddr(host)
	for r, l := range n.links {
		if r.from == from && r.to != from {
			packets += l.packetCount
		}
	}
	return packets
}

// ConnectionCount returns how many connections were made to an address since it was opened.
func (n *Network) ConnectionCount(addr string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l := n.listeners[netip.MustParseAddrPort(addr)]; l != nil {
		return l.connections
	}
	return 0
}

// signal wakes the goroutines that wait for a change. Unlike sync.Cond, it supports timeouts.
type signal struct{ changed chan struct{} }

func (n *Network) wake(s *signal) {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
		delete(n.waiting, s)
	}
}

func (n *Network) wakeAll() {
	for s := range n.waiting {
		n.wake(s)
	}
}

// sleep releases the lock, and waits until the signal is woken or the earliest non-zero time has come.
func (n *Network) sleep(s *signal, times ...time.Time) {
	if s.changed == nil {
		s.changed = make(chan struct{})
		n.waiting[s] = struct{}{}
	}
	changed := s.changed
	var earliest time.Time
	for _, t := range times {
		if !t.IsZero() && (earliest.IsZero() || t.Before(earliest)) {
			earliest = t
		}
	}
	n.mu.Unlock()
	defer n.mu.Lock()
	if earliest.IsZero() {
		<-changed
		return
	}
	timer := time.NewTimer(time.Until(earliest))
	defer timer.Stop()
	select {
	case <-changed:
	case <-timer.C:
	}
}

// hasPassed reports whether a time has come. The zero time never does.
func hasPassed(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }
