package rsm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"runtime"
	"sync"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// operation is what a request asks for. All but opJoin and opInspect go to the leader.
type operation uint8

const (
	// opPropose carries an encoded command, and returns its outcome.
	opPropose operation = 1
	// opMembership returns the latest committed membership.
	opMembership operation = 2
	// opChange carries the new members with the current epoch.
	opChange operation = 3
	// opJoin carries the 8-byte ID of a replica to start, or 0 to ask whether the node is ready.
	opJoin operation = 4
	// opLead carries the 8-byte ID of a replica that wants to lead.
	opLead operation = 5

	// opInspect carries a membership, and returns a report.
	opInspect operation = 16
)

// request is a call from one node to another.
type request struct {
	// id is unique within a stream.
	id    uint64
	op    operation
	group raft.GroupID
	// foundersHash is the hash of the group's founder list.
	foundersHash uint32
	body         []byte
}

// status is the outcome of a request. Unless it is statusOK, the response body is an error message.
type status uint8

const (
	statusOK status = 0
	// statusElsewhere means that the node does not lead the group or has not opened it. The request had no effect.
	statusElsewhere status = 1
	// statusRetry means that the request had no effect, but may succeed later.
	statusRetry status = 2
	// statusRefused means that the request had no effect, and that a retry would fail too.
	statusRefused status = 3
	// statusUnknown means that the request may have taken effect.
	statusUnknown status = 4
)

// answer is the response to a request.
type answer struct {
	// id is the ID of the request.
	id     uint64
	status status
	body   []byte
}

func failure(s status, reason error) answer { return answer{status: s, body: []byte(reason.Error())} }

func (a answer) err() error { return errors.New(string(a.body)) }

// Sizes of records; the package comment shows them.
const (
	recordHeadBytes  = 12
	requestHeadBytes = 13
	answerHeadBytes  = 1
)

func (r request) size() int { return recordHeadBytes + requestHeadBytes + len(r.body) }
func (a answer) size() int  { return recordHeadBytes + answerHeadBytes + len(a.body) }

func (r request) appendTo(b []byte) []byte {
	b = append(appendHead(b, r.id, r.size()), byte(r.op))
	b = binary.BigEndian.AppendUint64(b, uint64(r.group))
	return append(binary.BigEndian.AppendUint32(b, r.foundersHash), r.body...)
}

func (a answer) appendTo(b []byte) []byte {
	return append(append(appendHead(b, a.id, a.size()), byte(a.status)), a.body...)
}

func appendHead(b []byte, id uint64, size int) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(b, id), uint32(size-recordHeadBytes))
}

var errRecord = errors.New("rsm: cannot decode a record")

// eachRecord visits the records of a message. Each must have at least headBytes bytes after its length.
func eachRecord(message []byte, headBytes int, visit func(id uint64, rest []byte)) error {
	for len(message) > 0 {
		if len(message) < recordHeadBytes {
			return errRecord
		}
		id, size := binary.BigEndian.Uint64(message), uint64(binary.BigEndian.Uint32(message[8:]))
		message = message[recordHeadBytes:]
		if size < uint64(headBytes) || size > uint64(len(message)) {
			return errRecord
		}
		visit(id, message[:size:size])
		message = message[size:]
	}
	return nil
}

// eachRequest visits the requests of a message. They share its memory.
func eachRequest(message []byte, visit func(request)) error {
	return eachRecord(message, requestHeadBytes, func(id uint64, b []byte) {
		group, foundersHash := raft.GroupID(binary.BigEndian.Uint64(b[1:])), binary.BigEndian.Uint32(b[9:])
		visit(request{id: id, op: operation(b[0]), group: group, foundersHash: foundersHash, body: b[requestHeadBytes:]})
	})
}

// eachAnswer visits the answers of a message. They are copies, because callers may keep a result for long.
func eachAnswer(message []byte, visit func(answer)) error {
	return eachRecord(message, answerHeadBytes, func(id uint64, b []byte) {
		visit(answer{id: id, status: min(status(b[0]), statusUnknown), body: bytes.Clone(b[answerHeadBytes:])})
	})
}

// messageStream is either end of a gRPC stream.
type messageStream interface {
	SendMsg(m any) error
	RecvMsg(m any) error
}

func receive(stream messageStream) ([]byte, error) {
	var m wrapperspb.BytesValue
	err := stream.RecvMsg(&m)
	return m.GetValue(), err
}

const (
	// messageBytes is the size at which a message is full.
	messageBytes = 1 << 20
	// outboxBytesMax is the size of the queue above which outbox.push fails.
	outboxBytesMax = 64 << 20
)

// record is a request or an answer.
type record interface {
	size() int
	appendTo([]byte) []byte
}

// outbox queues the records for a stream and batches them into messages.
type outbox[R record] struct {
	// wake is signaled when a record is queued.
	wake chan struct{}

	// mu guards the following fields.
	mu      sync.Mutex
	records []R
	bytes   int
}

func newOutbox[R record]() *outbox[R] { return &outbox[R]{wake: make(chan struct{}, 1)} }

// push queues a record without blocking. It returns false if the outbox is full.
func (o *outbox[R]) push(r R) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.bytes > outboxBytesMax {
		return false
	}
	o.records = append(o.records, r)
	o.bytes += r.size()
	wakeup.Send(o.wake)
	return true
}

// next returns a message with the oldest records.
func (o *outbox[R]) next() []byte {
	o.mu.Lock()
	n, size := 0, 0
	for ; n < len(o.records) && size < messageBytes; n++ {
		size += o.records[n].size()
	}
	batch := o.records[:n]
	o.records = o.records[n:]
	o.bytes -= size
	o.mu.Unlock()
	message := make([]byte, 0, size)
	for _, r := range batch {
		message = r.appendTo(message)
	}
	clear(batch)
	return message
}

// drain sends the records until ctx ends or the stream breaks.
func (o *outbox[R]) drain(ctx context.Context, stream messageStream) error {
	for {
		select {
		case <-o.wake:
			// Let other goroutines add their records to the batch.
			runtime.Gosched()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		for message := o.next(); len(message) > 0; message = o.next() {
			if err := stream.SendMsg(wrapperspb.Bytes(message)); err != nil {
				return err
			}
		}
	}
}
