package resp

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/parser"
)

// input reads what a client sends, and splits it into commands.
//
// While the connection's reader waits for responses, another goroutine reads ahead. That tells the server when the
// commands of a long pipeline arrived, so their waiting time can count against their timeout. Otherwise it would
// receive the pipeline piece by piece, and each piece would wait the full timeout for a shard that is down. That
// goroutine owns the parser between startAhead and stopAhead, and between watch and its stop function.
type input struct {
	*socket
	parser *parser.Parser
	pool   *pool
	// idleTimeout is Options.IdleTimeout.
	idleTimeout time.Duration
	// closing is true once the server is shutting down.
	closing *atomic.Bool
	// drained is true if the last read consumed all available input.
	drained bool
	// upload covers the current command if that is above admit.AllowanceMax, and is nil otherwise.
	upload *admit.Upload
	// awaitedBytes is the size of a smaller admitted command that the client is still sending, as last reported to the gate.
	awaitedBytes int
	// refusal is the error line for the current command, if it is skipped for lack of memory.
	refusal string

	// timer starts readAhead.
	timer *time.Timer
	// stopped receives a value when readAhead returns.
	stopped chan struct{}
	// pieces records the arrival times of the input that was read ahead.
	pieces []piece
	// heldBytes is the number of bytes charged to the pool.
	heldBytes int
}

// piece says when a piece of the input arrived.
type piece struct {
	// offset is the offset of the piece's first byte in the connection's input.
	offset    int64
	arrivedAt time.Time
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
	in := &input{socket: nc, parser: parser.New(), pool: s.pool, idleTimeout: s.options.IdleTimeout, closing: &s.closing,
		stopped: make(chan struct{}, 1)}
	in.timer = time.AfterFunc(time.Hour, in.readAhead)
	in.timer.Stop()
	return in
}

// read reads once. All complete commands must have been parsed.
func (in *input) read() (received time.Time, err error) {
	in.forgetPieces()
	in.parser.LimitChunk(in.owner.Allowance())
	buf := in.parser.ReadBuffer()
	n, err := in.receive(buf)
	received = time.Now()
	in.drained = n < len(buf)
	if n > 0 {
		in.extendDeadline(received)
	}
	in.parser.AddReceived(n)
	return received, err
}

// optionsMax is how many arguments after a large one are assumed to be short options, as in SET with EX.
const optionsMax = 4

// firstStepBytes lets a command that is not much larger than admit.AllowanceMax arrive in one step.
const firstStepBytes = 2 * admit.AllowanceMax

// demand returns the memory for the command that has not arrived completely, or zero if there is none. It begins an
// upload if the command needs one.
func (in *input) demand() demand {
	p := in.parser.Progress()
	d := demand{received: p.ParsedBytes}
	if p.Args > 0 {
		d.weight = weigh(p.DeclaredBytes+p.Args*opBytes, p.Args)
	}
	if d.weight <= admit.AllowanceMax {
		in.endUpload() // The parser may have begun to skip the command.
		return d
	}
	if in.upload == nil {
		in.upload = in.owner.BeginUpload()
	}
	bytes := max(in.parser.NextMemory(), firstStepBytes)
	d.step = uploadStep{upload: in.upload, bytes: bytes, length: in.estimateWeight(p, d.weight) + parser.ChunkBytesMax}
	return d
}

// estimateWeight estimates the weight of the complete command. The estimate may be far too high, so it is capped.
func (in *input) estimateWeight(p parser.Progress, knownWeight int) int {
	bytesPerArg := argWeight
	if p.UnsizedArgs > optionsMax {
		bytesPerArg = p.DeclaredBytes / max(p.Args-p.UnsizedArgs-1, 1) // The name of the command is left out of the average.
		bytesPerArg = min(bytesPerArg+bytesPerArg/8, limits.RequestBytesMax/p.UnsizedArgs)
	}
	return min(knownWeight+p.UnsizedArgs*bytesPerArg, max(in.pool.share()/4, 2*knownWeight))
}

func (in *input) endUpload() {
	in.upload.End()
	in.upload = nil
}

// reportAwaited tells the gate how much reserved memory stays in use until the client sends the rest of its command.
func (in *input) reportAwaited(bytes int) {
	if bytes != in.awaitedBytes {
		in.owner.AddPending(bytes - in.awaitedBytes)
		in.awaitedBytes = bytes
	}
}

// close stops counting memory.
func (in *input) close() {
	in.forgetPieces()
	in.reportAwaited(0)
	in.endUpload()
}

// startAhead schedules reading ahead. The reader calls it before it waits. It returns false if nothing will be read.
func (in *input) startAhead() bool {
	if in == nil || in.closing.Load() {
		return false
	}
	if in.idleTimeout > 0 {
		// A client that waits for replies is not idle.
		in.nc.SetReadDeadline(time.Time{})
	}
	in.timer.Reset(aheadAfter)
	return true
}

// stopAhead stops reading ahead. The caller must set the deadline of the next read.
func (in *input) stopAhead() {
	if in.timer.Stop() {
		return
	}
	in.interrupt(in.stopped)
}

// interrupt cancels the read of another goroutine and waits for that goroutine to stop.
func (in *input) interrupt(stopped <-chan struct{}) {
	in.nc.SetReadDeadline(time.Unix(1, 0))
	<-stopped
	in.nc.SetReadDeadline(time.Time{})
}

// readAhead reads until the limit, an error or stopAhead. It drops the error, because the reader's next read gets the
// same one from the socket.
func (in *input) readAhead() {
	defer func() { in.stopped <- struct{}{} }()
	for in.hasRoom() {
		if _, err := in.readPiece(); err != nil {
			return
		}
	}
}

// readToPause reads until the client pauses, that is, until two consecutive reads time out after quietTime each. One
// timeout is not enough on a busy machine, where the time may pass before this goroutine is scheduled. It returns
// false if it reaches the read-ahead limit or the given deadline.
func (in *input) readToPause(quietTime time.Duration, deadline time.Time) bool {
	for timeouts := 0; timeouts < 2; {
		now := time.Now()
		if !in.hasRoom() || now.After(deadline) {
			return false
		}
		in.nc.SetReadDeadline(now.Add(quietTime))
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

// hasRoom reports whether more input may be read ahead. Its memory is freed only by running the commands, so enough
// memory must remain to run them.
func (in *input) hasRoom() bool {
	bytes := in.parser.UnparsedBytes()
	if bytes < in.owner.Allowance() {
		return true
	}
	if isUploading := in.upload != nil && in.parser.Progress().Args > 0; isUploading && !in.closing.Load() {
		// Only its upload decides how much of a large command is read.
		return false
	}
	limit := min(in.pool.share(), aheadBytesMax)
	return bytes < limit && in.owner.Fits(2*bytes+2*limit)
}

// readPiece reads once, ahead of the parser.
func (in *input) readPiece() (int, error) {
	in.parser.LimitChunk(in.owner.Allowance())
	buf := in.parser.ReadBuffer()
	buf = buf[:min(len(buf), parser.ChunkBytesMax)]
	n, err := in.receive(buf)
	if n > 0 {
		now := time.Now()
		in.addPiece(now)
		in.parser.AddReceived(n)
		in.drained = n < len(buf)
		in.extendDeadline(now)
		in.hold(in.parser.UnparsedMemory())
	}
	return n, err
}

// addPiece begins a new piece of the input, unless the last one is small and has just arrived.
func (in *input) addPiece(now time.Time) {
	offset := in.parser.ReceivedBytes
	if n := len(in.pieces); n > 0 {
		if last := in.pieces[n-1]; now.Sub(last.arrivedAt) < aheadAfter && offset-last.offset < parser.ChunkBytesMax {
			return
		}
	}
	in.pieces = append(in.pieces, piece{offset, now})
}

// hold counts the memory of the input that has not been parsed.
func (in *input) hold(bytes int) {
	if bytes != in.heldBytes {
		in.pool.held.Add(int64(bytes - in.heldBytes))
		in.heldBytes = bytes
	}
}

// nextPiece reports whether the last parsed command ends in a later piece of the input than the previous command, and
// when that piece arrived.
func (in *input) nextPiece() (arrivedAt time.Time, isNewPiece bool) {
	parsed := in.parser.ParsedBytes()
	for len(in.pieces) > 0 && in.pieces[0].offset < parsed {
		arrivedAt = in.pieces[0].arrivedAt
		isNewPiece = true
		in.pieces = in.pieces[1:]
	}
	if isNewPiece {
		in.hold(in.parser.UnparsedMemory())
	}
	return arrivedAt, isNewPiece
}

// forgetPieces resets the read-ahead state. All complete commands must have been parsed.
func (in *input) forgetPieces() {
	in.pieces = nil
	in.hold(0)
}

// watch keeps reading while the client is blocked, and closes the returned channel if the client disconnects. Any
// input is parsed later. The reading ends after bytesMax, or with the returned function.
func (in *input) watch(bytesMax int) (lost <-chan struct{}, stop func()) {
	gone, done := make(chan struct{}), make(chan struct{})
	// A blocked client is not idle.
	in.nc.SetReadDeadline(time.Time{})
	go func() {
		defer close(done)
		for bytesLeft := bytesMax; bytesLeft > 0; {
			buf := in.parser.ReadBuffer()
			n, err := in.receive(buf[:min(len(buf), bytesLeft)])
			in.parser.AddReceived(n)
			bytesLeft -= n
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

// socket is the connection to a client. Its write deadline is extended whenever the client sends something.
type socket struct {
	hangup
	nc      net.Conn
	traffic *traffic
	// writeTimeout is Options.WriteTimeout.
	writeTimeout time.Duration
	// deadlineSetNs is when the deadline was last set, in Unix nanoseconds.
	deadlineSetNs atomic.Int64
}

func (s *socket) receive(b []byte) (int, error) {
	n, err := s.nc.Read(b)
	if n > 0 {
		now := time.Now()
		s.traffic.received.add(int64(n), now)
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
	s.countSent(n)
	if err != nil {
		s.writeFailed(err)
	}
	return n, err
}

func (s *socket) countSent(bytes int) {
	now := time.Now()
	s.traffic.sent.add(int64(bytes), now)
	s.owner.CountSent(bytes)
	s.lastOutput.Store(now.UnixNano())
}

// extendDeadline gives the current or next write at least three quarters of writeTimeout from now. It does
// not set the deadline each time, because that can cost more than the write.
func (s *socket) extendDeadline(now time.Time) {
	nowNs := now.UnixNano()
	// elapsedNs is negative if the machine's clock was set back.
	elapsedNs := nowNs - s.deadlineSetNs.Load()
	if s.writeTimeout > 0 && (elapsedNs > int64(s.writeTimeout/4) || elapsedNs < 0) {
		// Set the deadline before recording it, because the reader and the writer call this concurrently.
		s.nc.SetWriteDeadline(now.Add(s.writeTimeout))
		s.deadlineSetNs.Store(nowNs)
	}
}
