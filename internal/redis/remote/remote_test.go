package remote

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
)

// dialScripted returns a connection to a fake server that ignores its input, sends the given pieces, and then
// hangs up.
func dialScripted(t *testing.T, pieces ...string) *Conn {
	t.Helper()
	c, err := Server{Addr: "redis:1", Connect: func(context.Context, string, string) (net.Conn, error) {
		conn, _ := net.Pipe()
		return &scriptedConn{Conn: conn, pieces: pieces}, nil
	}}.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestParseURL(t *testing.T) {
	// Each URL maps to its address, or to "" if it must be rejected.
	for text, want := range map[string]string{
		"redis://a": "a:6379", "redis://a:1/": "a:1", "rediss://[::1]:2": "[::1]:2",
		"redis://": "", "http://a": "", "redis://a:0": "", "redis://a:70000": "", "redis://a/3": "",
		"redis://u:secret@a": "", "redis://u:secret@a:x": "",
	} {
		s, err := ParseURL(text)
		leaksPassword := err != nil && strings.Contains(err.Error(), "secret")
		if s.Addr != want || (err == nil) != (want != "") || leaksPassword {
			t.Errorf("%s: got the address %q and the error %v, want %q, or else an error without the password", text, s.Addr, err, want)
		}
	}
}

func TestMalformedReplies(t *testing.T) {
	for _, sent := range []string{
		"HTTP/1.1 400 Bad Request\r\n", "$-2\r\n", "$99999999999\r\n", "*99999999999\r\n", ":x\r\n",
		strings.Repeat("*1\r\n", 100), strings.Repeat("+", 2*lineBytesMax),
	} {
		if _, err := dialScripted(t, sent).Do(t.Context(), "PING"); !errors.Is(err, ErrProtocol) {
			t.Errorf("the reply %.40q: got %v, want ErrProtocol", sent, err)
		}
	}
}

// TestBothKindsOfCopy splits a master's full sync at every byte, and also truncates it there. It covers
// copies with a length prefix and with an EOF mark.
func TestBothKindsOfCopy(t *testing.T) {
	id, mark := strings.Repeat("a", idBytes), strings.Repeat("m", idBytes)
	data, stream := "REDIS"+mark[1:]+"x", "*1\r\n$4\r\nPING\r\n"
	head := "+OK\r\n\n\n+FULLRESYNC " + id + " 7\r\n\n"
	for _, transfer := range []string{head + "$45\r\n" + data, head + "$EOF:" + mark + "\r\n" + data + mark} {
		receive := func(pieces ...string) (string, error) {
			link, err := dialScripted(t, pieces...).Sync(t.Context(), Point{}, false /* isValkey */)
			if err != nil {
				return "", err
			}
			if !link.HasFullCopy || link.Point != (Point{id, 7}) {
				t.Fatalf("got the link %+v, want a full copy at offset 7", link)
			}
			var got bytes.Buffer
			if err := link.ReadCopy(t.Context(), &got, func(int64) {}); err != nil {
				return "", err
			}
			got.WriteString("|")
			link.ReadStream(t.Context(), &got)
			return got.String(), nil
		}
		for offset := 1; offset < len(transfer); offset++ {
			if got, err := receive(transfer[:offset], transfer[offset:]+stream); got != data+"|"+stream {
				t.Fatalf("split at byte %d: got %q and the error %v, want the copy and then the stream", offset, got, err)
			}
			if _, err := receive(transfer[:offset]); err == nil || !strings.Contains(err.Error(), "closed the connection") {
				t.Fatalf("truncated at byte %d: got %v, want an error about the closed connection", offset, err)
			}
		}
	}
}

// FuzzParseCommand checks that a command is returned only once it is complete, and that it survives a
// round trip.
func FuzzParseCommand(f *testing.F) {
	for _, seed := range []string{"*2\r\n$3\r\nDEL\r\n$0\r\n\r\n*1", "*0\r\n", "*1\r\n$1\r\nabc", "*1\r\n$-1\r\n", "\n"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		args, size, _ := ParseCommand(b)
		if size == 0 {
			return
		}
		sent := AppendCommand(nil, args...)
		if parsed, n, err := ParseCommand(sent); n != len(sent) || !slices.EqualFunc(args, parsed, bytes.Equal) {
			t.Fatalf("%q is parsed as %q with the error %v, want the original arguments", sent, parsed, err)
		}
		for end := range min(size, 200) {
			if _, n, err := ParseCommand(b[:end]); n != 0 || err != nil {
				t.Fatalf("the incomplete command %q: got the size %d and the error %v, want 0 and nil", b[:end], n, err)
			}
		}
	})
}

type scriptedConn struct {
	net.Conn
	pieces []string
}

func (s *scriptedConn) Write(p []byte) (int, error) { return len(p), nil }

func (s *scriptedConn) Read(p []byte) (int, error) {
	if len(s.pieces) == 0 {
		return 0, io.EOF
	}
	n := copy(p, s.pieces[0])
	s.pieces[0] = s.pieces[0][n:]
	if s.pieces[0] == "" {
		s.pieces = s.pieces[1:]
	}
	return n, nil
}
