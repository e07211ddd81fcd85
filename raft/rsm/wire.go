package rsm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"runtime"
	"sync"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/flotilla-kv/flotilla/raft"
)

// operation is what a request asks for. All but opJoin and opInspect go to the leader.
type operation uint8

const (
	opPropose    operation = 1 // body: a command as the log has it. Answer: its outcome
	opMembership operation = 2 // answer: the latest committed membership
	opChange     operation = 3 // body: the next members, with the present epoch
	opJoin       operation = 4 // body: the id of a replica to start(8), or 0 to ask whether the node is ready
	opLead       operation = 5 // body: the id of a replica that wants to lead(8)

	opInspect operation = 16 // body: a membership. Answer: a report
)

// request is a call of one node at another.
type request struct {
	id       uint64 // within its stream
	op       operation
	group    raft.GroupID
	founders uint32 // their hash
	body     []byte
}

// status says what has become of a request. Except with statusOK, the body of the answer is the reason.
type status uint8

const (
	statusOK        status = 0
	statusElsewhere status = 1 // no effect: the node does not lead the group, or has not opened it
	statusRetry     status = 2 // no effect, but it may work later
	statusRefused   status = 3 // no effect, and it is useless to try again
	statusUnknown   status = 4 // it may have had an effect
)

// answer is the answer to a request.
type answer struct {
	id     uint64 // of the request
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
	return append(binary.BigEndian.AppendUint32(b, r.founders), r.body...)
}

func (a answer) appendTo(b []byte) []byte {
	return append(append(appendHead(b, a.id, a.size()), byte(a.status)), a.body...)
}

func appendHead(b []byte, id uint64, size int) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(b, id), uint32(size-recordHeadBytes))
}

var errRecord = errors.New("rsm: cannot decode a record")

// eachRecord visits the records of a message. Each must have headBytes after its length.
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
		group, founders := raft.GroupID(binary.BigEndian.Uint64(b[1:])), binary.BigEndian.Uint32(b[9:])
		visit(request{id: id, op: operation(b[0]), group: group, founders: founders, body: b[requestHeadBytes:]})
	})
}

// eachAnswer visits the answers of a message. They are copies, because callers may keep a result for long.
func eachAnswer(message []byte, visit func(answer)) error {
	return eachRecord(message, answerHeadBytes, func(id uint64, b []byte) {
		visit(answer{id: id, status: min(status(b[0]), statusUnknown), body: bytes.Clone(b[answerHeadBytes:])})
	})
}

// messages is either end of a gRPC stream.
type messages interface {
	SendMsg(m any) error
	RecvMsg(m any) error
}

func receive(from messages) ([]byte, error) {
	var m wrapperspb.BytesValue
	err := from.RecvMsg(&m)
	return m.GetValue(), err
}

const (
	messageBytes   = 1 << 20  // at which a message is full
	outboxBytesMax = 64 << 20 // beyond it, push fails
)

// record is a request or an answer.
type record interface {
	size() int
	appendTo([]byte) []byte
}

// outbox collects the records for a stream, so that those which come together share a message.
type outbox[R record] struct {
	wake chan struct{} // has an element if there are records

	mu      sync.Mutex // guards all below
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
	o.records, o.bytes = append(o.records, r), o.bytes+r.size()
	signal(o.wake)
	return true
}

// next returns a message with the oldest records.
func (o *outbox[R]) next() []byte {
	o.mu.Lock()
	n, size := 0, 0
	for ; n < len(o.records) && size < messageBytes; n++ {
		size += o.records[n].size()
	}
	taken := o.records[:n]
	o.records, o.bytes = o.records[n:], o.bytes-size
	o.mu.Unlock()
	message := make([]byte, 0, size)
	for _, r := range taken {
		message = r.appendTo(message)
	}
	clear(taken)
	return message
}

// drain sends the records until ctx ends or the stream breaks.
func (o *outbox[R]) drain(ctx context.Context, to messages) error {
	for {
		select {
		case <-o.wake:
			runtime.Gosched() // lets other goroutines add their records
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		for message := o.next(); len(message) > 0; message = o.next() {
			if err := to.SendMsg(wrapperspb.Bytes(message)); err != nil {
				return err
			}
		}
	}
}
