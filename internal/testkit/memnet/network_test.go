package memnet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

const ipA, ipB = "10.0.0.1", "10.0.0.2"

// pair is a connection from host a, at ipA, to host b, at ipB.
type pair struct {
	*testing.T
	net        *Network
	a, b       *Host
	endA, endB net.Conn
}

func withPair(t *testing.T, test func(p pair)) {
	bubble.Test(t, func(t *testing.T) {
		p := pair{T: t, net: New()}
		p.a, p.b = p.net.Host(ipA), p.net.Host(ipB)
		l, err := p.b.Listen(t.Context(), "tcp", ipB+":7000")
		p.wantErr(err, nil)
		p.endA, err = p.a.DialContext(t.Context(), "tcp", ipB+":7000")
		p.wantErr(err, nil)
		p.endB, err = l.Accept()
		p.wantErr(err, nil)
		test(p)
	})
}

func (p pair) wantErr(err, want error) {
	p.Helper()
	if !errors.Is(err, want) {
		p.Fatalf("got %v, want %v", err, want)
	}
}

// wantRead checks what one read returns, and how long it takes. It gives up after a second.
func (p pair) wantRead(c net.Conn, text string, want error, wantDuration time.Duration) {
	p.Helper()
	began, buffer := time.Now(), make([]byte, 100)
	c.SetReadDeadline(began.Add(time.Second))
	n, err := c.Read(buffer)
	if took := time.Since(began); string(buffer[:n]) != text || !errors.Is(err, want) || took != wantDuration {
		p.Fatalf("read %q, %v after %v; want %q, %v after %v", buffer[:n], err, took, text, want, wantDuration)
	}
}

func TestDelaysKeepTheOrder(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.SetDelay(ipA, ipB, 50*time.Millisecond)
		io.WriteString(p.endA, "slow ")
		p.net.SetDelay(ipA, ipB, 0)
		io.WriteString(p.endA, "fast")
		p.endA.Close()
		p.wantRead(p.endB, "slow fast", nil, 50*time.Millisecond)
		p.wantRead(p.endB, "", io.EOF, 0)
	})
}

func TestALimitSlowsAStream(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.SetRateLimit(ipA, ipB, 10 /* bytes per second */)
		io.WriteString(p.endA, "12")
		io.WriteString(p.endA, "3")
		p.wantRead(p.endB, "1", nil, 100*time.Millisecond+Latency)
		p.wantRead(p.endB, "2", nil, 100*time.Millisecond)
		p.wantRead(p.endB, "3", nil, 100*time.Millisecond)
	})
}

func TestACutHoldsOneDirection(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.Cut(ipA, ipB)
		io.WriteString(p.endA, "held")
		io.WriteString(p.endB, "passes")
		p.wantRead(p.endA, "passes", nil, Latency)
		p.wantRead(p.endB, "", os.ErrDeadlineExceeded, time.Second)
		ctx, cancel := context.WithTimeout(p.Context(), time.Second)
		defer cancel()
		_, err := p.b.DialContext(ctx, "tcp", ipA+":1")
		p.wantErr(err, context.DeadlineExceeded)
		time.AfterFunc(time.Second/2, func() { p.net.Heal(ipA, ipB) })
		p.wantRead(p.endB, "held", nil, time.Second/2)
	})
}

func TestPeersNoticeAKillUnlessTheLinkIsCut(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.Cut(ipB, ipA)
		p.b.Kill()
		p.wantRead(p.endA, "", os.ErrDeadlineExceeded, time.Second)
		p.net.HealAll()
		p.wantRead(p.endA, "", io.EOF, 0)
		_, err := io.WriteString(p.endA, "late")
		p.wantErr(err, syscall.ECONNRESET)
		_, err = p.a.DialContext(p.Context(), "tcp", ipB+":7000")
		p.wantErr(err, syscall.ECONNREFUSED)
		_, err = p.net.Host(ipB).Listen(p.Context(), "tcp", ipB+":7000")
		p.wantErr(err, nil)
		_, err = p.net.Host(ipB).Listen(p.Context(), "tcp", ":7000")
		p.wantErr(err, syscall.EADDRINUSE)
		_, err = p.b.DialContext(p.Context(), "tcp", ipB+":7000")
		p.wantErr(err, syscall.ENETDOWN)
	})
}

func TestAWriterWaitsForItsReader(t *testing.T) {
	withPair(t, func(p pair) {
		data := bytes.Repeat([]byte("0123456789"), windowBytes/4)
		p.endA.SetWriteDeadline(time.Now().Add(time.Second))
		n, err := p.endA.Write(data)
		p.wantErr(err, os.ErrDeadlineExceeded)
		p.endA.SetWriteDeadline(time.Time{})
		go func() {
			p.endA.Write(data[n:])
			p.endA.Close()
		}()
		if got, err := io.ReadAll(p.endB); n != windowBytes || err != nil || !bytes.Equal(got, data) {
			p.Errorf("%d bytes fit, and %d of %d arrived: %v", n, len(got), len(data), err)
		}
	})
}

func TestPacketsAreLostOnACutLink(t *testing.T) {
	withPair(t, func(p pair) {
		senderConn, err := p.a.ListenPacket(p.Context(), "udp", ipA+":0")
		p.wantErr(err, nil)
		receiverConn, err := p.b.ListenPacket(p.Context(), "udp", ipB+":7000")
		p.wantErr(err, nil)
		p.net.Cut(ipA, ipB)
		senderConn.WriteTo([]byte("cut"), receiverConn.LocalAddr())
		p.net.Heal(ipA, ipB)
		p.net.SetLossRate(ipA, ipB, 1)
		senderConn.WriteTo([]byte("lost"), receiverConn.LocalAddr())
		p.net.SetLossRate(ipA, ipB, 0)
		senderConn.WriteTo([]byte("arrives"), receiverConn.LocalAddr())
		buffer := make([]byte, 100)
		if n, sender, err := receiverConn.ReadFrom(buffer); string(buffer[:n]) != "arrives" || sender.String() != senderConn.LocalAddr().String() {
			p.Errorf("read %q from %v (%v), want only the last packet", buffer[:n], sender, err)
		}
	})
}
