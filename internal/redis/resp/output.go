package resp

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// socketWriteBytesMax bounds a single write. The deadline is extended before each write, so a slow client stays
// connected as long as it reads this much before each deadline.
const socketWriteBytesMax = 256 << 10

// blockedAfter is how long a write may take before it counts as blocked and standIn runs.
const blockedAfter = 20 * time.Millisecond

// States of the current write.
const (
	writeNone int32 = iota
	writeBegun
	// writeBlocked means that standIn has started.
	writeBlocked
)

// output writes the replies of a connection. A write fails if the client neither reads nor sends anything before the
// deadline. While a write blocks, another goroutine (the stand-in) submits requests on behalf of the writer. So
// commands run even if the client reads no replies.
type output struct {
	socket
	pipe *pipe
	// buffers holds *[]byte values.
	buffers *sync.Pool
	// state is writeNone, writeBegun or writeBlocked.
	state atomic.Int32
	// standInTimer calls standIn when a write blocks.
	standInTimer *time.Timer
	// ended is closed when run returns.
	ended chan struct{}
}

func newOutput(nc net.Conn, p *pipe, s *Server) *output {
	o := &output{pipe: p, buffers: &s.buffers, ended: make(chan struct{})}
	o.socket = socket{nc: nc, writeTimeout: s.options.WriteTimeout, traffic: &s.stats.traffic}
	o.hangup = hangup{owner: p.replies.owner, patience: s.options.RequestTimeout, shared: s.hangups}
	o.isWriting = func() bool { return o.state.Load() != writeNone }
	o.standInTimer = time.AfterFunc(time.Hour, o.standIn)
	o.standInTimer.Stop()
	return o
}

// run is the goroutine of the writer. It also submits the requests that had to wait for the response to an earlier one.
func (o *output) run() {
	defer close(o.ended)
	w := &reply.Writer{Out: o}
	var slots []*slot
	var requests []*request
	for {
		var hasMore bool
		slots, requests, hasMore = o.pipe.collect(slots, requests)
		if !hasMore {
			return
		}
		o.pipe.submit(requests)
		clear(requests)
		o.writeReplies(w, slots)
	}
}

// writeReplies writes replies. If that fails, it closes the connection, which ends the reader. Commands that have been received
// still run.
func (o *output) writeReplies(w *reply.Writer, slots []*slot) {
	o.pipe.replies.recorder.record(slots)
	if len(slots) == 0 || w.Err != nil {
		return
	}
	buf := o.buffers.Get().(*[]byte)
	w.Buf = (*buf)[:0]
	for _, s := range slots {
		s.write(w)
	}
	w.Flush()
	if cap(w.Buf) <= 2*reply.WriteBytesMax {
		*buf = w.Buf[:0]
		o.buffers.Put(buf)
	}
	w.Buf = nil
	if w.Err != nil {
		o.nc.Close()
	}
}

// Write implements io.Writer.
func (o *output) Write(b []byte) (int, error) {
	written := 0
	for written < len(b) {
		o.extendDeadline(time.Now())
		o.state.Store(writeBegun)
		o.standInTimer.Reset(blockedAfter)
		n, err := o.send(b[written:min(len(b), written+socketWriteBytesMax)])
		o.standInTimer.Stop()
		if o.state.Swap(writeNone) == writeBlocked {
			o.pipe.endStandIn()
		}
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

func (o *output) standIn() {
	if o.state.CompareAndSwap(writeBegun, writeBlocked) {
		o.pipe.standIn(func() bool { return o.state.Load() == writeBlocked })
	}
}
