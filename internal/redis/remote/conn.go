package remote

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// The limits of a reply. Exceeding one results in ErrProtocol.
const (
	lineBytesMax = 64 << 10
	// replyBytesMax limits the memory of a decoded reply.
	replyBytesMax = 64 << 20
	// elementBytes estimates the memory of an array element, excluding its content.
	elementBytes = 128
	depthMax     = 8
)

// replyTimeout is how long a server may be silent while a reply is due.
const replyTimeout = 15 * time.Second

// ErrProtocol means that the server has violated the Redis protocol.
var ErrProtocol = errors.New("malformed data")

// ErrClosed means that the server has closed the connection. Its text is meant to follow the server's address.
var ErrClosed = errors.New("has closed the connection")

// Error is an error reply from a server.
type Error struct{ Addr, Command, Text string }

// Error names the server and the command.
func (e *Error) Error() string { return fmt.Sprintf("%s refuses %s: %s", e.Addr, e.Command, e.Text) }

// Code is the first word of the reply, such as ERR or NOAUTH.
func (e *Error) Code() string {
	code, _, _ := strings.Cut(e.Text, " ")
	return code
}

// Conn is a connection to a server. Only Close may be called concurrently with other methods. After any error other
// than an *Error, the connection is unusable and must be closed.
type Conn struct {
	addr        string
	nc          net.Conn
	in          *bufio.Reader
	readTimeout time.Duration

	// lacksCertificate is true if the server asked for a client certificate, got none, and has not replied since.
	lacksCertificate bool
}

// deadlineReader applies Conn.readTimeout to each read.
type deadlineReader struct{ c *Conn }

func (r deadlineReader) Read(p []byte) (int, error) {
	if err := r.c.nc.SetReadDeadline(time.Now().Add(r.c.readTimeout)); err != nil {
		return 0, err
	}
	return r.c.nc.Read(p)
}

// Close closes the connection. Calls in progress fail.
func (c *Conn) Close() { c.nc.Close() }

// Do runs a command. An error reply is returned as an *Error.
func (c *Conn) Do(ctx context.Context, args ...string) (reply.Reply, error) {
	command := make([][]byte, len(args))
	for i, arg := range args {
		command[i] = []byte(arg)
	}
	replies, err := c.Pipeline(ctx, command)
	if err != nil {
		return reply.Reply{}, err
	}
	if replies[0].IsError() {
		return reply.Reply{}, &Error{Addr: c.addr, Command: args[0], Text: replies[0].Text}
	}
	return replies[0], nil
}

// Pipeline sends commands together, and returns their replies, which may be errors.
func (c *Conn) Pipeline(ctx context.Context, commands ...[][]byte) (replies []reply.Reply, err error) {
	defer context.AfterFunc(ctx, c.Close)()
	var request []byte
	for _, args := range commands {
		request = AppendCommand(request, args...)
	}
	err = c.write(request)
	for err == nil && len(replies) < len(commands) {
		bytesLeft := replyBytesMax
		var r reply.Reply
		r, err = c.read(&bytesLeft, 0 /* depth */)
		replies = append(replies, r)
	}
	if err != nil {
		return nil, c.withCertificateHint(c.wrapError(ctx, err))
	}
	c.lacksCertificate = false
	return replies, nil
}

// wrapError converts an error that has broken the connection into the error to return.
func (c *Conn) wrapError(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("%s %w", c.addr, ErrClosed)
	}
	return fmt.Errorf("%s: %w", c.addr, err)
}

// writeBytes is the largest piece that write sends at once. Each piece must be written within replyTimeout.
const writeBytes = 1 << 20

func (c *Conn) write(b []byte) error {
	for len(b) > 0 {
		if err := c.nc.SetWriteDeadline(time.Now().Add(replyTimeout)); err != nil {
			return err
		}
		n, err := c.nc.Write(b[:min(len(b), writeBytes)])
		if err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// readLine reads the next non-empty line. A master sends empty lines as keepalives while it prepares a copy.
func (c *Conn) readLine() (string, error) {
	for {
		line, err := c.in.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			return "", malformedError(line)
		}
		line = bytes.TrimRight(line, "\r\n")
		if err != nil || len(line) > 0 {
			return string(line), err
		}
	}
}

func malformedError[T string | []byte](input T) error {
	return fmt.Errorf("%w: %q", ErrProtocol, input[:min(len(input), 40)])
}

// read reads a reply, and subtracts its memory from *bytesLeft.
func (c *Conn) read(bytesLeft *int, depth int) (reply.Reply, error) {
	line, err := c.readLine()
	if err != nil {
		return reply.Reply{}, err
	}
	*bytesLeft -= len(line) + elementBytes
	n, err := strconv.ParseInt(line[1:], 10, 64)
	switch typeByte := line[0]; {
	case *bytesLeft < 0:
	case typeByte == '+':
		return reply.Status(line[1:]), nil
	case typeByte == '-':
		return reply.Error(line[1:]), nil
	case err != nil:
	case typeByte == ':':
		return reply.Int(n), nil
	case n == -1 && (typeByte == '$' || typeByte == '*'):
		return reply.Null(), nil
	case n < 0 || n > int64(*bytesLeft):
	case typeByte == '$':
		*bytesLeft -= int(n)
		data := make([]byte, n+2)
		_, err := io.ReadFull(c.in, data)
		return reply.Bulk(data[:n]), err
	case typeByte == '*' && depth < depthMax:
		var elements []reply.Reply
		for ; n > 0 && err == nil; n-- {
			var e reply.Reply
			e, err = c.read(bytesLeft, depth+1)
			elements = append(elements, e)
		}
		return reply.Array(elements...), err
	}
	return reply.Reply{}, malformedError(line)
}

// Info holds the fields of a reply to INFO.
type Info map[string]string

// Int returns a field as a number, or 0 if it is missing or not a number.
func (i Info) Int(name string) int64 {
	n, _ := strconv.ParseInt(i[name], 10, 64)
	return n
}

// Info runs INFO for the given sections, or for the default sections if there are none.
func (c *Conn) Info(ctx context.Context, sections ...string) (Info, error) {
	r, err := c.Do(ctx, append([]string{"INFO"}, sections...)...)
	info := make(Info)
	for line := range strings.Lines(string(r.Data)) {
		if name, value, found := strings.Cut(strings.TrimSpace(line), ":"); found {
			info[name] = value
		}
	}
	return info, err
}

// Time returns the server's current time.
func (c *Conn) Time(ctx context.Context) (time.Time, error) {
	r, err := c.Do(ctx, "TIME")
	if err != nil {
		return time.Time{}, err
	}
	if len(r.Elems) == 2 {
		seconds, errSeconds := strconv.ParseUint(string(r.Elems[0].Data), 10, 40)
		micros, errMicros := strconv.ParseUint(string(r.Elems[1].Data), 10, 20)
		if errSeconds == nil && errMicros == nil {
			return time.Unix(int64(seconds), 1000*int64(micros)), nil
		}
	}
	return time.Time{}, fmt.Errorf("%s: %w in the reply to TIME", c.addr, ErrProtocol)
}
