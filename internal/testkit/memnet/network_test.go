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

const a, b = "10.0.0.1", "10.0.0.2"

// pair is a connection from host a to host b.
type pair struct {
	*testing.T
	net       *Network
	a, b      *Host
	near, far net.Conn
}

func withPair(t *testing.T, test func(p pair)) {
	bubble.Test(t, func(t *testing.T) {
		p := pair{T: t, net: New()}
		p.a, p.b = p.net.Host(a), p.net.Host(b)
		l, err := p.b.Listen(t.Context(), "tcp", b+":7000")
		p.is(err, nil)
		p.near, err = p.a.DialContext(t.Context(), "tcp", b+":7000")
		p.is(err, nil)
		p.far, err = l.Accept()
		p.is(err, nil)
		test(p)
	})
}

func (p pair) is(err, want error) {
	p.Helper()
	if !errors.Is(err, want) {
		p.Fatalf("got %v, want %v", err, want)
	}
}

// reads checks what one read returns, and how long it takes. It gives up after a second.
func (p pair) reads(c net.Conn, text string, want error, after time.Duration) {
	p.Helper()
	began, buffer := time.Now(), make([]byte, 100)
	c.SetReadDeadline(began.Add(time.Second))
	n, err := c.Read(buffer)
	if took := time.Since(began); string(buffer[:n]) != text || !errors.Is(err, want) || took != after {
		p.Fatalf("read %q, %v after %v; want %q, %v after %v", buffer[:n], err, took, text, want, after)
	}
}

func TestDelaysKeepTheOrder(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.Delay(a, b, 50*time.Millisecond)
		io.WriteString(p.near, "slow ")
		p.net.Delay(a, b, 0)
		io.WriteString(p.near, "fast")
		p.near.Close()
		p.reads(p.far, "slow fast", nil, 50*time.Millisecond)
		p.reads(p.far, "", io.EOF, 0)
	})
}

func TestALimitSlowsAStream(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.Limit(a, b, 10)
		io.WriteString(p.near, "12")
		io.WriteString(p.near, "3")
		p.reads(p.far, "1", nil, 100*time.Millisecond+Latency)
		p.reads(p.far, "2", nil, 100*time.Millisecond)
		p.reads(p.far, "3", nil, 100*time.Millisecond)
	})
}

func TestACutHoldsOneDirection(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.Cut(a, b)
		io.WriteString(p.near, "held")
		io.WriteString(p.far, "passes")
		p.reads(p.near, "passes", nil, Latency)
		p.reads(p.far, "", os.ErrDeadlineExceeded, time.Second)
		ctx, cancel := context.WithTimeout(p.Context(), time.Second)
		defer cancel()
		_, err := p.b.DialContext(ctx, "tcp", a+":1")
		p.is(err, context.DeadlineExceeded)
		time.AfterFunc(time.Second/2, func() { p.net.Heal(a, b) })
		p.reads(p.far, "held", nil, time.Second/2)
	})
}

func TestAKillIsHeardUnlessTheLinkIsCut(t *testing.T) {
	withPair(t, func(p pair) {
		p.net.Cut(b, a)
		p.b.Kill()
		p.reads(p.near, "", os.ErrDeadlineExceeded, time.Second)
		p.net.HealAll()
		p.reads(p.near, "", io.EOF, 0)
		_, err := io.WriteString(p.near, "late")
		p.is(err, syscall.ECONNRESET)
		_, err = p.a.DialContext(p.Context(), "tcp", b+":7000")
		p.is(err, syscall.ECONNREFUSED)
		_, err = p.net.Host(b).Listen(p.Context(), "tcp", b+":7000")
		p.is(err, nil)
		_, err = p.net.Host(b).Listen(p.Context(), "tcp", ":7000")
		p.is(err, syscall.EADDRINUSE)
		_, err = p.b.DialContext(p.Context(), "tcp", b+":7000")
		p.is(err, syscall.ENETDOWN)
	})
}

func TestAWriterWaitsForItsReader(t *testing.T) {
	withPair(t, func(p pair) {
		data := bytes.Repeat([]byte("0123456789"), windowBytes/4)
		p.near.SetWriteDeadline(time.Now().Add(time.Second))
		n, err := p.near.Write(data)
		p.is(err, os.ErrDeadlineExceeded)
		p.near.SetWriteDeadline(time.Time{})
		go func() {
			p.near.Write(data[n:])
			p.near.Close()
		}()
		if got, err := io.ReadAll(p.far); n != windowBytes || err != nil || !bytes.Equal(got, data) {
			p.Errorf("%d bytes fit, and %d of %d arrived: %v", n, len(got), len(data), err)
		}
	})
}

func TestPacketsAreLostOnACutLink(t *testing.T) {
	withPair(t, func(p pair) {
		from, err := p.a.ListenPacket(p.Context(), "udp", a+":0")
		p.is(err, nil)
		to, err := p.b.ListenPacket(p.Context(), "udp", b+":7000")
		p.is(err, nil)
		p.net.Cut(a, b)
		from.WriteTo([]byte("cut"), to.LocalAddr())
		p.net.Heal(a, b)
		p.net.Lose(a, b, 1)
		from.WriteTo([]byte("lost"), to.LocalAddr())
		p.net.Lose(a, b, 0)
		from.WriteTo([]byte("arrives"), to.LocalAddr())
		buffer := make([]byte, 100)
		if n, sender, err := to.ReadFrom(buffer); string(buffer[:n]) != "arrives" || sender.String() != from.LocalAddr().String() {
			p.Errorf("%q from %v: %v", buffer[:n], sender, err)
		}
	})
}
