package admitrpc

import (
	"compress/gzip"
	"encoding/binary"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

// transportStream has methods of gRPC's stream that are not part of its stable API.
// TestGRPCLetsUsReadTheLengthFirst fails if they change.
type transportStream interface {
	ReadMessageHeader(header []byte) error
	// Read opens the window for n bytes, and waits for them.
	Read(n int) (mem.BufferSlice, error)
	RecvCompress() string
}

const gzipEncoding = "gzip"

// receive reads the next request into m. standard is gRPC's own way to do that.
func (c *Call) receive(m any, standard func(any) error) error {
	defer c.waiting.Store(false)
	from, ok := grpc.ServerTransportStreamFromContext(c.Context).(transportStream)
	if !ok || !isKnownEncoding(from.RecvCompress()) {
		return c.receiveBeforeAsking(m, standard)
	}
	length, compressed, err := c.readHeader(from)
	if err != nil {
		return err
	}
	body, err := c.readBody(from, length)
	if err != nil {
		return err
	}
	defer body.Free()
	if compressed {
		return c.decodeGzip(body, m)
	}
	return c.decode(body, m)
}

func isKnownEncoding(name string) bool {
	return name == "" || name == encoding.Identity || name == gzipEncoding
}

// receiveBeforeAsking is the fallback of receive. It reads a request before admitting it,
// so it bounds only the memory for processing the request.
func (c *Call) receiveBeforeAsking(m any, standard func(any) error) error {
	if err := standard(m); err != nil {
		return err
	}
	message, _ := m.(proto.Message)
	_, err := c.Admit(proto.Size(message))
	return err
}

func (c *Call) readHeader(from transportStream) (length int, compressed bool, err error) {
	if err := from.ReadMessageHeader(c.header[:]); err != nil {
		if errors.Is(err, io.EOF) && !c.single {
			return 0, false, io.EOF
		}
		return 0, false, readError(err)
	}
	format, announced := c.header[0], int64(binary.BigEndian.Uint32(c.header[1:]))
	if format > 1 || format == 1 && from.RecvCompress() != gzipEncoding {
		return 0, false, status.Errorf(codes.Internal, "grpc: received unexpected payload format %d", format)
	}
	return int(announced), format == 1, c.checkLength("message", announced)
}

// checkLength refuses a message that is too large. It uses gRPC's wording, because clients
// match on it.
func (c *Call) checkLength(what string, length int64) error {
	if limit := c.conn.server.options.MessageBytesMax; length > int64(limit) {
		return status.Errorf(codes.ResourceExhausted, "grpc: received %s larger than max (%d vs. %d)", what, length, limit)
	}
	return nil
}

// readBody waits for memory, and then lets the client send the message.
func (c *Call) readBody(from transportStream, length int) (mem.BufferSlice, error) {
	asked, err := c.Admit(length)
	if err != nil {
		return nil, err
	}
	if asked {
		c.conn.owner.AddPending(length + unaryLength)
		defer c.conn.owner.AddPending(-length - unaryLength)
	}
	if !asked || length < uploadBytesMin {
		return readMessage(from, length, c.single, c.header[:])
	}
	return c.conn.uploads.read(func() (mem.BufferSlice, error) {
		return readMessage(from, length, c.single, c.header[:])
	})
}

// readMessage reads the body of a message. If last is true, it also reads the end of the stream, into header.
func readMessage(from transportStream, length int, last bool, header []byte) (mem.BufferSlice, error) {
	body, err := from.Read(length)
	if err != nil {
		return nil, readError(err)
	}
	if !last {
		return body, nil
	}
	err = from.ReadMessageHeader(header)
	if errors.Is(err, io.EOF) {
		return body, nil
	}
	body.Free()
	if err != nil {
		return nil, readError(err)
	}
	return nil, status.Error(codes.Internal, "the call has more than one request")
}

// readError returns the status for a stream that has failed or ended too early.
func readError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return status.Error(codes.Internal, "the request is missing or incomplete")
	}
	return status.Convert(err).Err()
}

// decodeGzip decompresses a message twice: first to learn its length, and again when there is memory for it.
func (c *Call) decodeGzip(body mem.BufferSlice, m any) error {
	var length int64
	err := gunzip(body, func(plain io.Reader) (err error) {
		length, err = io.Copy(io.Discard, io.LimitReader(plain, int64(c.conn.server.options.MessageBytesMax)+1))
		return err
	})
	if err != nil {
		return err
	}
	if err := c.checkLength("message after decompression", length); err != nil {
		return err
	}
	switch {
	case length <= admit.Small:
		_, err = c.Admit(int(length))
	case !c.grow(max(int(length)-body.Len(), 0) * admit.RequestCopies):
		err = c.askAgain(int(length), 0, body)
	}
	if err != nil {
		return err
	}
	message := make(mem.SliceBuffer, length)
	err = gunzip(body, func(plain io.Reader) error {
		_, err := io.ReadFull(plain, message)
		return err
	})
	if err != nil {
		return err
	}
	return c.decode(mem.BufferSlice{message}, m)
}

func gunzip(body mem.BufferSlice, read func(io.Reader) error) error {
	compressed := body.Reader()
	defer compressed.Close()
	plain, err := gzip.NewReader(compressed)
	if err == nil {
		err = read(plain)
	}
	if err != nil {
		return status.Errorf(codes.Internal, "grpc: failed to decompress the received message: %v", err)
	}
	return nil
}

// decode decodes a message. The promise for a request covers decoded parts up to the
// request's own length.
func (c *Call) decode(body mem.BufferSlice, m any) error {
	var refused error
	err := c.conn.server.codec.UnmarshalIf(body, m, func(parts int) error {
		if parts > body.Len() && !c.grow(parts) {
			refused = c.askAgain(body.Len(), parts, body)
		}
		return refused
	})
	if err != nil && refused == nil {
		return status.Errorf(codes.Internal, "grpc: failed to unmarshal the received message: %v", err)
	}
	return refused
}

// askAgain waits for the memory of a request that has turned out to need more. While it
// waits, it reserves only a part of a huge body. Otherwise the reservation would fail, and
// the request could never run.
func (c *Call) askAgain(length, parts int, body mem.BufferSlice) error {
	return c.ask(length, parts, min(body.Len(), c.conn.server.options.Gate.Share(16)))
}
