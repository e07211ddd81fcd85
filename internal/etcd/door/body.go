package door

import (
	"io"
	"net/http"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
)

// admittedBody reads the body of a JSON call. It asks for memory when a message exceeds the connection's allowance.
type admittedBody struct {
	request *http.Request
	call    *admitrpc.Call
	// deadlineSetter sets the read deadline. It is nil for a stream, which has no deadline.
	deadlineSetter *http.ResponseController

	// allowance is how many more bytes of the current message may be read before memory must be requested.
	allowance int
	// admittedBytes is the number of bytes admitted for the current message, or zero.
	admittedBytes int
	refusal       error
}

// beginMessage releases the memory of the previous message. endMessage must follow.
func (b *admittedBody) beginMessage() {
	b.call.Release()
	b.allowance = admit.OwnerOf(b.call).Allowance()
}

func (b *admittedBody) endMessage() {
	admit.OwnerOf(b.call).AddPending(-b.admittedBytes)
	b.admittedBytes = 0
}

// Read implements io.Reader.
func (b *admittedBody) Read(p []byte) (int, error) {
	if b.allowance > 0 {
		n, err := b.request.Body.Read(p[:min(len(p), b.allowance)])
		b.allowance -= n
		return n, err
	}
	if b.admittedBytes == 0 && b.refusal == nil {
		b.refusal = b.requestMemory()
	}
	if b.refusal != nil {
		return 0, b.refusal
	}
	return b.request.Body.Read(p)
}

func (b *admittedBody) requestMemory() error {
	length := bodyBytesMax
	if contentLength := b.request.ContentLength; contentLength > 0 {
		length = int(min(contentLength, bodyBytesMax))
	}
	_, err := b.call.Admit(length)
	// Restart the timeout, so that the wait for memory does not count against the client.
	b.startTimeout()
	if err == nil {
		b.admittedBytes = length
		admit.OwnerOf(b.call).AddPending(length)
	} else if b.deadlineSetter != nil {
		// Drain the body, because many clients read no response until they have sent the whole request.
		_, _ = io.CopyN(io.Discard, b.request.Body, bodyBytesMax)
	}
	return err
}

func (b *admittedBody) startTimeout() {
	if b.deadlineSetter != nil {
		// This fails only if the connection is broken.
		_ = b.deadlineSetter.SetReadDeadline(time.Now().Add(bodyTimeout))
	}
}
