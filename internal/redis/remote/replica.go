package remote

import (
	"bytes"
	"context"
	"io"
	"strconv"
	"strings"
	"time"
)

// linkTimeout is how long a master may be silent. By default a master pings every 10 seconds, and Redis's own
// replicas give up after 60 seconds.
const linkTimeout = 60 * time.Second

// idBytes is the length of a replication ID, and of the marks that enclose a diskless RDB transfer.
const idBytes = 40

// Point is a position in a master's replication stream.
type Point struct {
	// ID is the replication ID. It changes in a failover.
	ID string
	// Offset is the number of bytes before the position.
	Offset int64
}

// Link is the connection of a replica to its master. One goroutine may read from it while another calls Ack.
type Link struct {
	// Point is where the stream begins.
	Point
	// HasFullCopy is true if a copy of the data as of Point precedes the stream; see ReadCopy.
	HasFullCopy bool
	conn        *Conn
}

// Sync asks a master for its replication stream after the given point, or for a full copy if the point is zero. The
// returned link owns the connection. Sync announces no listening port, so Sentinel cannot promote the caller.
//
// If isValkey is true, Sync also announces version 9, because Valkey 9 sends its own RDB format only to replicas that
// do. Redis rejects this announcement.
func (c *Conn) Sync(ctx context.Context, point Point, isValkey bool) (*Link, error) {
	_, err := c.Do(ctx, "REPLCONF", "capa", "eof", "capa", "psync2")
	// Ignore an error reply. Valkey 7 rejects REPLCONF version, but it has no RDB format of its own to ask for.
	if err == nil && isValkey {
		_, err = c.Pipeline(ctx, bytes.Fields([]byte("REPLCONF version 9.0.0")))
	}
	if err != nil {
		return nil, err
	}
	id := point.ID
	next := point.Offset + 1
	if id == "" {
		id = "?"
		next = -1
	}
	c.readTimeout = linkTimeout
	r, err := c.Do(ctx, "PSYNC", id, strconv.FormatInt(next, 10))
	if err != nil {
		return nil, err
	}
	switch words := strings.Fields(r.Text); {
	case len(words) == 2 && words[0] == "CONTINUE" && len(words[1]) == idBytes && point.ID != "":
		return &Link{Point: Point{words[1], point.Offset}, conn: c}, nil
	case len(words) == 3 && words[0] == "FULLRESYNC" && len(words[1]) == idBytes:
		if offset, err := strconv.ParseUint(words[2], 10, 62); err == nil {
			return &Link{Point: Point{words[1], int64(offset)}, HasFullCopy: true, conn: c}, nil
		}
	}
	return nil, c.wrapError(ctx, malformedError(r.Text))
}

// Close ends the link.
func (l *Link) Close() { l.conn.Close() }

// Ack tells the master how much of its stream has been applied. After a copy, the master may wait for the first Ack
// before it starts the stream.
func (l *Link) Ack(offset int64) error {
	return l.conn.write(AppendCommand(nil, "REPLCONF", "ACK", strconv.FormatInt(offset, 10)))
}

// ReadStream copies the replication stream to a writer until the link fails or ctx is done.
func (l *Link) ReadStream(ctx context.Context, dst io.Writer) error {
	defer context.AfterFunc(ctx, l.Close)()
	_, err := io.Copy(dst, l.conn.in)
	if err == nil {
		err = io.EOF
	}
	return l.conn.wrapError(ctx, err)
}

// ReadCopy writes the master's RDB file to a writer. Link.HasFullCopy must be true. It calls onSize if the master
// announces the size in advance.
func (l *Link) ReadCopy(ctx context.Context, dst io.Writer, onSize func(bytes int64)) error {
	defer context.AfterFunc(ctx, l.Close)()
	line, err := l.conn.readLine()
	if err != nil {
		return l.conn.wrapError(ctx, err)
	}
	mark, isMarked := strings.CutPrefix(line, "$EOF:")
	switch size, errSize := strconv.ParseUint(line[1:], 10, 62); {
	case isMarked && len(mark) == idBytes:
		err = l.copyUntil([]byte(mark), dst)
	case line[0] == '$' && errSize == nil:
		onSize(int64(size))
		_, err = io.CopyN(dst, l.conn.in, int64(size))
	case line[0] == '-':
		return &Error{Addr: l.conn.addr, Command: "PSYNC", Text: line[1:]}
	default:
		err = malformedError(line)
	}
	if err != nil {
		return l.conn.wrapError(ctx, err)
	}
	return nil
}

// copyUntil copies the bytes before mark to a writer. It consumes the mark, but nothing after it.
func (l *Link) copyUntil(mark []byte, dst io.Writer) error {
	for in := l.conn.in; ; {
		if _, err := in.Peek(len(mark)); err != nil {
			return err
		}
		b, _ := in.Peek(in.Buffered())
		data, _, found := bytes.Cut(b, mark)
		consumed := len(data) + len(mark)
		// Hold back the last bytes, which may be the start of the mark.
		if !found {
			data = b[:len(b)-len(mark)+1]
			consumed = len(data)
		}
		if _, err := dst.Write(data); err != nil {
			return err
		}
		if _, err := in.Discard(consumed); err != nil || found {
			return err
		}
	}
}
