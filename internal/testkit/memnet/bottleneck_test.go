package memnet

import (
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// another returns a further connection between the hosts.
func (p pair) another() (endA, endB net.Conn) {
	l, err := p.b.Listen(p.Context(), "tcp", ":0")
	p.wantErr(err, nil)
	endA, err = p.a.DialContext(p.Context(), "tcp", l.Addr().String())
	p.wantErr(err, nil)
	endB, err = l.Accept()
	p.wantErr(err, nil)
	return endA, endB
}

// wantBytes checks how long it takes to read some bytes, with a tolerance of two turns.
func (p pair) wantBytes(c net.Conn, count int, want time.Duration) {
	p.Helper()
	began := time.Now()
	_, err := io.ReadFull(c, make([]byte, count))
	if took := time.Since(began); err != nil || (took-want).Abs() > 2*time.Millisecond {
		p.Fatalf("reading %d bytes took %v (%v), want %v", count, took, err, want)
	}
}

func TestStreamsShareTheRate(t *testing.T) {
	withPair(t, func(p pair) {
		otherA, otherB := p.another()
		p.net.SetRateLimit(ipA, ipB, 2e6)
		p.endA.Write(make([]byte, 3e6))
		otherA.Write(make([]byte, 1e6))
		p.wantBytes(otherB, 1e6, time.Second+4*Latency)
		p.wantBytes(p.endB, 3e6, time.Second-3*Latency)
	})
}

func TestASmallWriteWaitsForTheQueueAndForItsOwnStream(t *testing.T) {
	withPair(t, func(p pair) {
		otherA, otherB := p.another()
		p.net.SetDelay(ipA, ipB, 10*time.Millisecond)
		p.net.SetRateLimit(ipA, ipB, 2e6)
		p.endA.Write(make([]byte, 2e6))
		io.WriteString(p.endA, "1")
		p.endA.Close()
		io.WriteString(otherA, "1")
		p.wantBytes(otherB, 1, 31*time.Millisecond)
		p.wantBytes(p.endB, 2e6+1, 979*time.Millisecond)
	})
}

func TestANewRateAppliesToUnsentData(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.SetRateLimit(ipA, ipB, 4e6)
		p.endA.Write(make([]byte, 4e6))
		p.wantBytes(p.endB, 2e6, time.Second/2)
		p.net.SetRateLimit(ipA, ipB, 2e6)
		p.wantBytes(p.endB, 1e6, time.Second/2-3*Latency)
		p.net.SetRateLimit(ipA, ipB, 0)
		p.wantBytes(p.endB, 1e6, 3*Latency)
	})
}

func TestALostPacketStallsItsStream(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.SetStreamLossRate(ipA, ipB, 0.1)
		stalls := 0
		for range 1000 {
			began := time.Now()
			io.WriteString(p.endA, "1")
			io.WriteString(p.endA, "2")
			got := make([]byte, 2)
			if _, err := io.ReadFull(p.endB, got); err != nil || string(got) != "12" {
				p.Fatalf("read %q, %v", got, err)
			}
			if time.Since(began) > retransmitAfter {
				stalls++
			}
		}
		if stalls < 150 || stalls > 230 {
			p.Errorf("%d of 1,000 pairs of packets have stalled, want about 190", stalls)
		}
	})
}

func TestOneConnectionFails(t *testing.T) {
	withPair(t, func(p pair) {
		otherA, otherB := p.another()
		io.WriteString(p.endA, "the busiest")
		p.net.SilenceBusiest(ipA, ipB)
		p.wantRead(p.endB, "", os.ErrDeadlineExceeded, time.Second)
		p.net.ResetBusiest(ipA, ipB)
		p.wantRead(p.endA, "", net.ErrClosed, 0)
		p.wantRead(p.endB, "", net.ErrClosed, 0)
		io.WriteString(otherA, "works")
		p.wantRead(otherB, "works", nil, Latency)
	})
}
