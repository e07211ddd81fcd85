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
	// timed is nil for a stream, whose body may take any time.
	timed *http.ResponseController

	// unasked is how much of the current message may still be read without asking.
	unasked int
	// admitted is the length for which the current message has asked, or zero.
	admitted int
	refusal  error
}

// beginMessage releases the previous message. endMessage must follow.
func (b *admittedBody) beginMessage() {
	b.call.Release()
	b.unasked = admit.OwnerOf(b.call).Allowance()
}

func (b *admittedBody) endMessage() {
	admit.OwnerOf(b.call).AddPending(-b.admitted)
	b.admitted = 0
}

// Read implements io.Reader.
func (b *admittedBody) Read(p []byte) (int, error) {
	if b.unasked > 0 {
		n, err := b.request.Body.Read(p[:min(len(p), b.unasked)])
		b.unasked -= n
		return n, err
	}
	if b.admitted == 0 && b.refusal == nil {
		b.refusal = b.ask()
	}
	if b.refusal != nil {
		return 0, b.refusal
	}
	return b.request.Body.Read(p)
}

func (b *admittedBody) ask() error {
	length := bodyBytesMax
	if announced := b.request.ContentLength; announced > 0 {
		length = int(min(announced, bodyBytesMax))
	}
	_, err := b.call.Admit(length)
	b.startTimeout() // The wait is not the client's fault.
	if err == nil {
		b.admitted = length
		admit.OwnerOf(b.call).AddPending(length)
	} else if b.timed != nil {
		_, _ = io.CopyN(io.Discard, b.request.Body, bodyBytesMax) // Many clients read no response before they have sent all.
	}
	return err
}

func (b *admittedBody) startTimeout() {
	if b.timed != nil {
		_ = b.timed.SetReadDeadline(time.Now().Add(bodyTimeout)) // It fails only if the connection has.
	}
}
