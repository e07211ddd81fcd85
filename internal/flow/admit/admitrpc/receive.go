package admitrpc

import (
	"compress/gzip"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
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

// receive reads the next request into m. grpcReceive is gRPC's own function for that, which is the fallback.
func (c *Call) receive(m any, grpcReceive func(any) error) error {
	defer c.waiting.Store(false)
	source, ok := grpc.ServerTransportStreamFromContext(c.Context).(transportStream)
	if !ok || !isKnownEncoding(source.RecvCompress()) {
		return c.receiveThenAdmit(m, grpcReceive)
	}
	length, compressed, err := c.readHeader(source)
	if err != nil {
		return err
	}
	body, err := c.readBody(source, length)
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

// receiveThenAdmit is the fallback of receive. It reads a request before admitting it,
// so it bounds only the memory for processing the request.
func (c *Call) receiveThenAdmit(m any, grpcReceive func(any) error) error {
	if err := grpcReceive(m); err != nil {
		return err
	}
	message, _ := m.(proto.Message)
	_, err := c.Admit(proto.Size(message))
	return err
}

func (c *Call) readHeader(source transportStream) (length int, compressed bool, err error) {
	if err := source.ReadMessageHeader(c.header[:]); err != nil {
		if errors.Is(err, io.EOF) && !c.isSingleRequest {
			return 0, false, io.EOF
		}
		return 0, false, readError(err)
	}
	format, declaredLength := c.header[0], int64(binary.BigEndian.Uint32(c.header[1:]))
	hasUnknownEncoding := format == 1 && source.RecvCompress() != gzipEncoding
	if format > 1 || hasUnknownEncoding {
		return 0, false, status.Errorf(codes.Internal, "grpc: received unexpected payload format %d", format)
	}
	return int(declaredLength), format == 1, c.checkLength("message", declaredLength)
}

// checkLength refuses a message that is too large. It uses gRPC's wording, because clients
// match on it.
func (c *Call) checkLength(subject string, length int64) error {
	if limit := c.conn.server.options.MessageBytesMax; length > int64(limit) {
		return status.Errorf(codes.ResourceExhausted, "grpc: received %s larger than max (%d vs. %d)", subject, length, limit)
	}
	return nil
}

// readBody waits for memory, and then lets the client send the message.
func (c *Call) readBody(source transportStream, length int) (mem.BufferSlice, error) {
	if length > admit.AllowanceMax {
		return c.readInSteps(source, length)
	}
	tookReservation, err := c.Admit(length)
	if err != nil {
		return nil, err
	}
	if tookReservation {
		c.conn.owner.AddPending(length + unaryOverheadBytes)
		defer c.conn.owner.AddPending(-length - unaryOverheadBytes)
	}
	if !tookReservation || length < uploadBytesMin {
		return readMessage(source, length, c.isSingleRequest, c.header[:])
	}
	return c.conn.uploads.read(func() (mem.BufferSlice, error) {
		return readMessage(source, length, c.isSingleRequest, c.header[:])
	})
}

// stepTime is the time for which one step of a message should keep its client busy. Each step opens the flow-control
// window anew, which may cost a round trip.
const stepTime = 8 * time.Second

// readInSteps reads a large message, and then waits for its reservation. The first step needs no larger window, and
// shows how fast the client is. So a fast client may send all the rest in the second step.
func (c *Call) readInSteps(source transportStream, length int) (body mem.BufferSlice, err error) {
	arrival, err := c.BeginArrival(length)
	if err != nil {
		return nil, err
	}
	defer arrival.End()
	c.waiting.Store(true)
	for received, stepBytes := 0, c.conn.windowBytes/2; received < length; {
		bytes := min(stepBytes, length-received)
		received += bytes
		if err := arrival.Extend(received); err != nil {
			body.Free()
			return nil, err
		}
		began, isLast := time.Now(), c.isSingleRequest && received == length
		part, err := c.conn.uploads.read(func() (mem.BufferSlice, error) { return readMessage(source, bytes, isLast, c.header[:]) })
		if err != nil {
			body.Free()
			return nil, err
		}
		body = append(body, part...)
		stepBytes = nextStepBytes(bytes, time.Since(began), length)
	}
	if err := arrival.Admit(length); err != nil {
		body.Free()
		return nil, err
	}
	return body, nil
}

// nextStepBytes returns how much of a message of the given length would arrive in stepTime, at the rate of the last step.
func nextStepBytes(lastBytes int, lastTime time.Duration, length int) int {
	bytes := float64(lastBytes) * float64(stepTime) / float64(max(lastTime, 1))
	return max(int(min(bytes, float64(length))), admit.AllowanceMax)
}

// readMessage reads the body of a message, or a part of it. If isLast is true, it also checks that the stream ends
// there, by trying to read another message's prefix into headerBuf.
func readMessage(source transportStream, length int, isLast bool, headerBuf []byte) (mem.BufferSlice, error) {
	body, err := source.Read(length)
	if err != nil {
		return nil, readError(err)
	}
	if !isLast {
		return body, nil
	}
	err = source.ReadMessageHeader(headerBuf)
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
	case length <= admit.AllowanceMax:
		_, err = c.Admit(int(length))
	case !c.grow(max(int(length)-body.Len(), 0) * admit.RequestCopies):
		err = c.takeLargerReservation(int(length), 0 /* decodedBytes */, body)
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

// decode decodes a message. The reservation for a request already covers a decoded form that is as large as the request
// itself. A larger one needs more memory.
func (c *Call) decode(body mem.BufferSlice, m any) error {
	var admissionErr error
	err := c.conn.server.codec.UnmarshalIfAllowed(body, m, func(decodedBytes int) error {
		if decodedBytes > body.Len() && !c.grow(decodedBytes) {
			admissionErr = c.takeLargerReservation(body.Len(), decodedBytes, body)
		}
		return admissionErr
	})
	if err != nil && admissionErr == nil {
		return status.Errorf(codes.Internal, "grpc: failed to unmarshal the received message: %v", err)
	}
	return admissionErr
}

// takeLargerReservation waits for the memory of a request that has turned out to need more. While it
// waits, it reserves only a part of a huge body. Otherwise the reservation would fail, and
// the request could never run.
func (c *Call) takeLargerReservation(length, decodedBytes int, body mem.BufferSlice) error {
	return c.takeReservation(length, decodedBytes, min(body.Len(), c.conn.server.options.Gate.Share(16)))
}
