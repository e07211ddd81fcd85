package logstore

import (
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// zeroPauseFactor paces the zero-filling of a new file: after each chunk, the preallocator pauses this many times as
// long as the chunk took. The logs of a group's replicas grow together, so without the pauses the syncs of all replicas
// would be slow at the same time.
const zeroPauseFactor = 8

// preallocator creates spare segment files in the background, because filling a file with zeros takes time. It handles
// one request at a time.
type preallocator struct {
	fs       vfs.FS
	requests chan spareRequest
	results  chan spareResult
	// urgent is the channel spareRequest.urgent of the last request, or nil once
	// it has been closed. Only the writer uses this field.
	urgent chan struct{}
	stop   chan struct{}
	done   chan struct{}
}

type spareRequest struct {
	name string
	size int64
	// urgent is closed when the file will be needed soon.
	urgent <-chan struct{}
}

type spareResult struct {
	segment *segment
	err     error
}

func newPreallocator(fs vfs.FS) *preallocator {
	return &preallocator{
		fs:       fs,
		requests: make(chan spareRequest, 1),
		results:  make(chan spareResult, 1),
		stop:     make(chan struct{}),
		done:     make(chan struct{}),
	}
}

func (p *preallocator) loop() {
	defer close(p.done)
	for {
		select {
		case request := <-p.requests:
			seg, err := makeSegment(p.fs, request.name, request.size, func(chunkTime time.Duration) error { return p.pause(request, chunkTime) })
			p.results <- spareResult{seg, err}
		case <-p.stop:
			return
		}
	}
}

// pause waits between two chunks, unless the request is urgent. It returns ErrClosed if the preallocator has stopped.
func (p *preallocator) pause(request spareRequest, chunkTime time.Duration) error {
	select {
	case <-time.After(zeroPauseFactor * chunkTime):
	case <-request.urgent:
	case <-p.stop:
	}
	select {
	case <-p.stop:
		return ErrClosed
	default:
		return nil
	}
}

// request starts the creation of a file. The method take must be called before the next request.
func (p *preallocator) request(name string, size int64) {
	p.urgent = make(chan struct{})
	p.requests <- spareRequest{name, size, p.urgent}
}

// expedite makes the pending request, if any, proceed without pauses.
func (p *preallocator) expedite() {
	if p.urgent != nil {
		close(p.urgent)
		p.urgent = nil
	}
}

// take waits until the requested file is ready. It gives up when the channel
// failed is closed, which means that the store has failed.
func (p *preallocator) take(failed <-chan struct{}) (*segment, error) {
	p.expedite()
	select {
	case result := <-p.results:
		return result.segment, result.err
	case <-failed:
		return nil, errStoreFailed
	}
}

// close stops the loop. If a finished file has not been taken, it closes the file.
func (p *preallocator) close() error {
	close(p.stop)
	<-p.done
	select {
	case result := <-p.results:
		if result.segment != nil {
			return result.segment.file.Close()
		}
	default:
	}
	return nil
}

var errStoreFailed = errors.New("the store has failed")
