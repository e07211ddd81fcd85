package resp

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/resp/internal/parser"
)

// input reads what a client sends, and splits it into commands.
//
// While the connection's reader waits for answers, a goroutine reads on. So the server knows when the commands of a long
// pipeline have arrived, and counts the time for which they have waited. Otherwise it would receive the pipeline piece by
// piece, and each piece would wait the full time for a shard that is down. Between startAhead and stopAhead, and between
// watch and its stop, the parser belongs to that goroutine.
type input struct {
	*socket
	parser  *parser.Parser
	pool    *pool
	idle    time.Duration // Options.IdleTimeout
	closing *atomic.Bool  // the server is closing
	drained bool          // the last read took all input there was
	// awaited is what the gate was told that the client has yet to send of an admitted command.
	awaited int
	// refusal is the error line for the present command, if it is skipped for lack of memory.
	refusal string

	timer   *time.Timer   // calls readAhead
	stopped chan struct{} // readAhead has ended
	pieces  []piece       // what was read ahead
	held    int           // bytes counted in the pool
}

// piece says when a piece of the input arrived.
type piece struct {
	from int64 // its first byte, counted from the beginning of the connection
	at   time.Time
}

const (
	// aheadAfter is how long the reader waits before reading ahead begins. What arrives within this time may
	// count as one piece.
	aheadAfter = 20 * time.Millisecond

	// aheadBytesMax limits the input that is read ahead. If the connection's share of memory is smaller, that
	// is the limit.
	aheadBytesMax = 16 << 20

	// watchBytesMax limits what is read from a blocked client.
	watchBytesMax = 64 << 10
)

func newInput(nc *socket, s *Server) *input {
	in := &input{socket: nc, parser: parser.New(), pool: s.pool, idle: s.options.IdleTimeout, closing: &s.closing,
		stopped: make(chan struct{}, 1)}
	in.timer = time.AfterFunc(time.Hour, in.readAhead)
	in.timer.Stop()
	return in
}

// read reads once. All complete commands must have been parsed.
func (in *input) read() (received time.Time, err error) {
	in.forgetPieces()
	in.parser.LimitChunk(in.owner.Allowance())
	space := in.parser.ReadBuffer()
	n, err := in.receive(space)
	received = time.Now()
	in.drained = n < len(space)
	if n > 0 {
		in.extendDeadline(received)
	}
	in.parser.Received(n)
	return received, err
}

// optionsMax is the number of arguments after a large one that are taken for options, as in SET with EX.
const optionsMax = 4

// demand returns the memory for the command that has not arrived completely, or zero if there is none.
func (in *input) demand() demand {
	p := in.parser.Progress()
	if p.Args == 0 {
		return demand{}
	}
	d := demand{received: p.Parsed, weight: weigh(p.Announced+p.Args*opBytes, p.Args)}
	each := argWeight
	if p.Unknown > optionsMax {
		each = p.Announced / max(p.Args-p.Unknown-1, 1) // The name of the command is left out of the average.
		each = min(each+each/8, limits.RequestBytesMax/p.Unknown)
	}
	d.likely = d.weight + p.Unknown*each
	return d
}

// await tells the gate that a promise of so many bytes depends on the client's sending.
func (in *input) await(bytes int) {
	if bytes != in.awaited {
		in.owner.AddPending(bytes - in.awaited)
		in.awaited = bytes
	}
}

// close stops counting memory.
func (in *input) close() {
	in.forgetPieces()
	in.await(0)
}

// startAhead says that the reader is going to wait. It returns false if nothing is to be read meanwhile.
func (in *input) startAhead() bool {
	if in == nil || in.closing.Load() {
		return false
	}
	if in.idle > 0 {
		in.nc.SetReadDeadline(time.Time{}) // a client that waits for replies is not idle
	}
	in.timer.Reset(aheadAfter)
	return true
}

// stopAhead says that the reader goes on. The caller sets the deadline of the next read.
func (in *input) stopAhead() {
	if in.timer.Stop() {
		return
	}
	in.interrupt(in.stopped)
}

// interrupt makes a goroutine that reads stop.
func (in *input) interrupt(stopped <-chan struct{}) {
	in.nc.SetReadDeadline(time.Unix(1, 0))
	<-stopped
	in.nc.SetReadDeadline(time.Time{})
}

// readAhead reads until the limit, an error or stopAhead. The reader's next read returns the error again.
func (in *input) readAhead() {
	defer func() { in.stopped <- struct{}{} }()
	for in.hasRoom() {
		if _, err := in.readPiece(); err != nil {
			return
		}
	}
}

// readToPause reads until the client has sent nothing for quiet, twice in a row. One such read says little on a busy
// machine: if this goroutine got no processor before the deadline, it has not even looked. It returns false if it
// has reached the limit of reading ahead, or the time until.
func (in *input) readToPause(quiet time.Duration, until time.Time) bool {
	for timeouts := 0; timeouts < 2; {
		now := time.Now()
		if !in.hasRoom() || now.After(until) {
			return false
		}
		in.nc.SetReadDeadline(now.Add(quiet))
		switch n, err := in.readPiece(); {
		case n > 0:
			timeouts = 0
		case errors.Is(err, os.ErrDeadlineExceeded):
			timeouts++
		case err != nil:
			return true
		}
	}
	return true
}

// hasRoom reports whether more may be read ahead. Such input is freed only by running it, so memory must remain for that.
func (in *input) hasRoom() bool {
	bytes := in.parser.Unparsed()
	if bytes < in.owner.Allowance() {
		return true
	}
	limit := min(in.pool.share, aheadBytesMax)
	return bytes < limit && in.owner.Fits(2*bytes+2*limit)
}

// readPiece reads once, ahead of the parser.
func (in *input) readPiece() (int, error) {
	in.parser.LimitChunk(in.owner.Allowance())
	space := in.parser.ReadBuffer()
	space = space[:min(len(space), parser.ChunkBytesMax)]
	n, err := in.receive(space)
	if n > 0 {
		now := time.Now()
		in.addPiece(now)
		in.parser.Received(n)
		in.drained = n < len(space)
		in.extendDeadline(now)
		in.hold(in.parser.Unread())
	}
	return n, err
}

// addPiece begins a new piece of the input, unless the last one is small and has just arrived.
func (in *input) addPiece(now time.Time) {
	from := in.parser.Total
	if n := len(in.pieces); n > 0 {
		if last := in.pieces[n-1]; now.Sub(last.at) < aheadAfter && from-last.from < parser.ChunkBytesMax {
			return
		}
	}
	in.pieces = append(in.pieces, piece{from, now})
}

// hold counts the memory of the input that has not been parsed.
func (in *input) hold(bytes int) {
	if bytes != in.held {
		in.pool.held.Add(int64(bytes - in.held))
		in.held = bytes
	}
}

// nextPiece reports whether the last parsed command ends in another piece of the input than the one before it, and
// when that piece arrived.
func (in *input) nextPiece() (at time.Time, another bool) {
	parsed := in.parser.Total - int64(in.parser.Unparsed())
	for len(in.pieces) > 0 && in.pieces[0].from < parsed {
		at, another = in.pieces[0].at, true
		in.pieces = in.pieces[1:]
	}
	if another {
		in.hold(in.parser.Unread())
	}
	return at, another
}

// forgetPieces says that all complete commands have been parsed.
func (in *input) forgetPieces() {
	in.pieces = nil
	in.hold(0)
}

// watch reads on while a command blocks the client, to notice when the client is gone: lost is closed then. What
// arrives is parsed later. stop ends the reading.
func (in *input) watch() (lost <-chan struct{}, stop func()) {
	gone, done := make(chan struct{}), make(chan struct{})
	in.nc.SetReadDeadline(time.Time{}) // a blocked client is not idle
	go func() {
		defer close(done)
		for left := watchBytesMax; left > 0; {
			n, err := in.receive(in.parser.ReadBuffer())
			in.parser.Received(n)
			left -= n
			if err != nil {
				if !errors.Is(err, os.ErrDeadlineExceeded) {
					close(gone)
				}
				return
			}
		}
	}()
	return gone, func() { in.interrupt(done) }
}

// socket is the connection to a client, with a deadline for writes. A client that sends has more time to read.
type socket struct {
	hangup
	nc    net.Conn
	count *traffic
	limit time.Duration // for a write
	set   atomic.Int64  // when the deadline was last set, unix nanoseconds
}

func (s *socket) receive(b []byte) (int, error) {
	n, err := s.nc.Read(b)
	if n > 0 {
		now := time.Now()
		s.count.received.add(int64(n), now)
		s.owner.CountReceived(n)
		s.lastInput.Store(now.UnixNano())
	}
	if err != nil {
		s.readFailed(err)
	}
	return n, err
}

func (s *socket) send(b []byte) (int, error) {
	n, err := s.nc.Write(b)
	now := time.Now()
	s.count.sent.add(int64(n), now)
	s.owner.CountSent(n)
	s.lastOutput.Store(now.UnixNano())
	if err != nil {
		s.owner.Close()
	}
	return n, err
}

// extendDeadline gives the current or next write at least three quarters of the limit from now. It does
// not set the deadline each time, because that can cost more than the write.
func (s *socket) extendDeadline(now time.Time) {
	at := now.UnixNano()
	since := at - s.set.Load() // negative if the machine's clock was set back
	if s.limit > 0 && (since > int64(s.limit/4) || since < 0) {
		s.nc.SetWriteDeadline(now.Add(s.limit)) // first, because the reader and the writer do this at the same time
		s.set.Store(at)
	}
}
