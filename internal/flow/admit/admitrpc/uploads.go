package admitrpc

import (
	"fmt"
	"sync"

	"google.golang.org/grpc/mem"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// uploadBytesMin is the length from which a request that is still arriving can be aborted. Shorter ones cannot,
// because a read that can be aborted needs its own goroutine.
const uploadBytesMin = 8 << 10

var errStalled = fmt.Errorf("%w: the request arrived too slowly while others waited for memory", admit.ErrBusy)

// uploads tracks the large requests of a connection that were admitted, and have not
// arrived completely.
type uploads struct {
	// mu guards aborts, which has a channel for each upload. Closing it aborts the upload.
	mu     sync.Mutex
	aborts map[chan struct{}]struct{}
}

// read calls the function receive and returns its result, or a Refusal if the upload is aborted. gRPC cannot interrupt
// that function. After an abort it therefore keeps running until the stream ends, and its result is left to the
// garbage collector.
func (u *uploads) read(receive func() (mem.BufferSlice, error)) (mem.BufferSlice, error) {
	aborted := u.add()
	defer u.remove(aborted)
	var body mem.BufferSlice
	var err error
	received := make(chan struct{})
	go func() {
		body, err = receive()
		close(received)
	}()
	select {
	case <-received:
		return body, err
	case <-aborted:
		return nil, Refusal(errStalled)
	}
}

func (u *uploads) add() chan struct{} {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.aborts == nil {
		u.aborts = make(map[chan struct{}]struct{})
	}
	aborted := make(chan struct{})
	u.aborts[aborted] = struct{}{}
	return aborted
}

func (u *uploads) remove(aborted chan struct{}) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.aborts, aborted)
}

// abort refuses all uploads, and reports whether there were any.
func (u *uploads) abort() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	found := len(u.aborts) > 0
	for aborted := range u.aborts {
		close(aborted)
	}
	u.aborts = nil
	return found
}
