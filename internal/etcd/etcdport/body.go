package etcdport

import (
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

// admittedBody reads the HTTP body of a JSON call under the node's memory limit. A message may use the connection's
// allowance, a small amount that needs no permission. Beyond that, reading waits until the node grants more memory.
type admittedBody struct {
	request *http.Request
	call    *admitrpc.Call
	// deadlineSetter sets the read deadline. It is nil for a stream, which has no deadline.
	deadlineSetter *http.ResponseController
	deadline       time.Time

	// arrival is nil until the current message has exceeded the allowance.
	arrival *admitrpc.Arrival
	// readBytes is the number of bytes read for the current message, and admittedBytes is the limit of that number.
	readBytes, admittedBytes int
	refusal                  error
	// isComplete is true once the body has been read to its end. The sending goroutine reads it too.
	isComplete atomic.Bool
}

// beginMessage releases the memory of the previous message. endMessage must follow.
func (b *admittedBody) beginMessage() {
	b.call.Release()
	b.readBytes = 0
	b.admittedBytes = admit.OwnerOf(b.call).Allowance()
}

// endMessage waits for the memory to process a large message, if it is complete.
func (b *admittedBody) endMessage(isComplete bool) {
	if b.arrival != nil && isComplete && b.refusal == nil {
		b.refusal = b.arrival.Admit(b.readBytes)
	}
	b.arrival.End()
	b.arrival = nil
}

// Read implements io.Reader.
func (b *admittedBody) Read(p []byte) (int, error) {
	if b.readBytes == b.admittedBytes && b.refusal == nil {
		b.refusal = b.requestMemory()
	}
	if b.refusal != nil {
		return 0, b.refusal
	}
	n, err := b.request.Body.Read(p[:min(len(p), b.admittedBytes-b.readBytes)])
	b.readBytes += n
	if err == io.EOF {
		b.isComplete.Store(true)
	}
	return n, err
}

// requestMemory doubles admittedBytes, as the decoder doubles its buffer.
func (b *admittedBody) requestMemory() (err error) {
	length := bodyBytesMax
	if contentLength := b.request.ContentLength; contentLength > 0 {
		length = int(min(contentLength, bodyBytesMax))
	}
	if b.arrival == nil {
		b.arrival, err = b.call.BeginArrival(length)
	}
	began := time.Now()
	if err == nil {
		b.admittedBytes = max(min(2*b.readBytes, length), b.readBytes+1)
		err = b.arrival.Extend(b.admittedBytes)
	}
	// The wait for memory does not count against the client.
	b.deadline = b.deadline.Add(time.Since(began))
	b.setDeadline()
	if err != nil && b.deadlineSetter != nil {
		b.arrival.End()
		// Drain the body, because many clients read no response until they have sent the whole request.
		_, _ = io.CopyN(io.Discard, b.request.Body, bodyBytesMax)
	}
	return err
}

func (b *admittedBody) startTimeout() {
	b.deadline = time.Now().Add(bodyTimeout)
	b.setDeadline()
}

func (b *admittedBody) setDeadline() {
	if b.deadlineSetter != nil {
		// This fails only if the connection is broken.
		_ = b.deadlineSetter.SetReadDeadline(b.deadline)
	}
}
