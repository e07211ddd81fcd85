// Package parser splits what a Redis client sends into commands: arrays of RESP, and lines of words.
//
// The caller reads from the socket into [Parser.ReadBuffer], reports the bytes to [Parser.AddReceived], and calls [Parser.Next]
// until it returns nil.
package parser

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Limits of input. They are checked before memory is allocated. Beyond most of them, the client
// gets a protocol error and the connection ends, because the rest of the input cannot be
// understood.
const (
	// inlineBytesMax limits one line, which is an inline command or a length.
	inlineBytesMax = 64 << 10
	// ArgsMax limits the arguments of a command, including its name.
	ArgsMax = 1 << 20

	// Larger commands, up to the limits of Redis, are skipped and refused. If the connection
	// ended instead, some clients would send their whole pipeline again.
	bulkSkippedMax = 512 << 20
	argsSkippedMax = 1<<31 - 1

	// Limits before AUTH. They are just high enough to authenticate.
	argsBeforeAuthMax = 10
	bulkBeforeAuthMax = 16 << 10
)

// Sizes of the chunks that input is read into. A connection begins with a small chunk, so that
// idle connections need little memory. The size doubles while reads fill the chunk.
const (
	chunkBytesMin = 4 << 10
	ChunkBytesMax = 64 << 10
	// readBytesMin is the free space below which a new chunk is allocated.
	readBytesMin = 1 << 10
	// spansKept is the largest capacity at which the slices Parser.spans and Parser.args are kept for reuse.
	spansKept = 1 << 10
)

// protocolError is an error that ends the connection. The client gets its text.
type protocolError string

func (e protocolError) Error() string { return "ERR Protocol error: " + string(e) }

// Protocol errors. They have the same text as in Redis, if Redis has the error.
const (
	errArrayLength = protocolError("invalid multibulk length")
	errBulkLength  = protocolError("invalid bulk length")
	errArrayUnauth = protocolError("unauthenticated multibulk length")
	errBulkUnauth  = protocolError("unauthenticated bulk length")
	errInlineLong  = protocolError("too big inline request")
	errArrayLong   = protocolError("too big mbulk count string")
	errBulkLong    = protocolError("too big bulk count string")
	errQuotes      = protocolError("unbalanced quotes in request")
	errBulkEnd     = protocolError("expected CRLF after bulk")

	errTLS = protocolError("TLS is not enabled on this port")
)

// tlsHandshake is the first byte that a TLS client sends. No command begins with it. The parser
// does not wait for the end of the line, because it may never come.
const tlsHandshake = 0x16

// argBounds is the position of an argument relative to the first byte of the command. It stays valid
// when the bytes move to another chunk.
type argBounds struct{ from, to uint32 }

// Parser splits input into commands. It remembers its position, so a command that arrives byte
// by byte costs no more than one that arrives whole. The memory it allocates is proportional to
// the bytes received, not to the lengths that headers declare. Received bytes are never overwritten, because
// the arguments of commands point to them.
type Parser struct {
	// buf holds the received bytes. The next read goes into its spare capacity.
	buf []byte
	// start is the offset of the command being parsed.
	start int
	// pos is the offset of the next byte to parse.
	pos int
	// scanned is how far the search for a line end has come: buf[pos:scanned] contains none.
	scanned int

	// argsLeft is the number of arguments still to parse. It is 0 between commands.
	argsLeft int
	// bulkBytes is the length of the next argument, or -1 if its header has not been parsed.
	bulkBytes int
	spans     []argBounds
	args      [][]byte
	// skipLeft is the number of bytes still to discard.
	skipLeft int
	// isSkipping is true if the current command is too large, so its arguments are discarded.
	isSkipping bool
	// chunkBytes is the size of the next chunk.
	chunkBytes int
	// lastReadBytes is the size of the last read.
	lastReadBytes int
	// ReceivedBytes is the number of bytes received.
	ReceivedBytes int64
	// Unauthenticated enables the lower limits for clients that have not authenticated.
	Unauthenticated bool
}

func New() *Parser {
	return &Parser{bulkBytes: -1, chunkBytes: chunkBytesMin}
}

// ReadBuffer returns a non-empty buffer for the next read. It replaces an oversized chunk once the command in it has
// been parsed.
func (p *Parser) ReadBuffer() []byte {
	if p.needsNewChunk() {
		p.newChunk()
	}
	return p.buf[len(p.buf):cap(p.buf)]
}

func (p *Parser) needsNewChunk() bool {
	return cap(p.buf)-len(p.buf) < p.roomWanted() || (p.start == len(p.buf) && cap(p.buf) > ChunkBytesMax)
}

// NextMemory returns the memory that the current command will take after the next ReadBuffer.
func (p *Parser) NextMemory() int {
	if p.needsNewChunk() {
		return p.nextChunkBytes()
	}
	return cap(p.buf) - p.start
}

// roomWanted returns the minimum buffer size for a read. The next pipeline is probably as long as the last one, and its
// commands are batched only if they arrive in one read.
func (p *Parser) roomWanted() int {
	if p.HasPartialCommand() {
		return readBytesMin
	}
	return max(readBytesMin, min(p.lastReadBytes, p.chunkBytes/2))
}

// nextChunkBytes returns the size of the next chunk. For a large command the size doubles, but does not grow far beyond
// the end of the current argument.
func (p *Parser) nextChunkBytes() int {
	tailBytes := len(p.buf) - p.start
	size := 2 * tailBytes
	if end := p.pos + p.bulkBytes - p.start; p.argsLeft > 0 && end > tailBytes {
		size = min(size, end+ChunkBytesMax)
	}
	return max(p.chunkBytes, size, tailBytes+readBytesMin)
}

// newChunk allocates a new chunk and moves the unfinished command into it.
func (p *Parser) newChunk() {
	tail := p.buf[p.start:]
	chunk := make([]byte, len(tail), p.nextChunkBytes())
	copy(chunk, tail)
	p.buf = chunk
	p.pos -= p.start
	p.scanned -= p.start
	p.start = 0
}

// AddReceived records that n bytes were read into the buffer from ReadBuffer.
func (p *Parser) AddReceived(n int) {
	switch {
	case n == cap(p.buf)-len(p.buf):
		p.chunkBytes = min(2*p.chunkBytes, ChunkBytesMax)
	case n < p.chunkBytes/8:
		p.chunkBytes = max(p.chunkBytes/2, chunkBytesMin)
	}
	p.buf = p.buf[:len(p.buf)+n]
	p.lastReadBytes = n
	p.ReceivedBytes += int64(n)
}

// UnparsedBytes is the number of received bytes that have not been parsed.
func (p *Parser) UnparsedBytes() int { return len(p.buf) - p.pos }

// ParsedBytes is the number of all bytes that have been parsed.
func (p *Parser) ParsedBytes() int64 { return p.ReceivedBytes - int64(p.UnparsedBytes()) }

// Clone returns a parser that looks ahead in the bytes received so far. It shares them with p, so it must receive no more.
func (p *Parser) Clone() *Parser {
	clone := *p
	clone.spans = slices.Clone(p.spans)
	clone.args = nil
	return &clone
}

// UnparsedMemory returns the memory of the unparsed bytes, including the buffer's spare capacity.
func (p *Parser) UnparsedMemory() int { return cap(p.buf) - p.pos }

// Next returns the next command with its name first, or nil if more bytes are needed. The slice
// is valid until the next call, but the arguments in it stay valid. A command that was too
// large is a single nil argument. After an error the parser must not be used again.
func (p *Parser) Next() ([][]byte, error) {
	for {
		if p.argsLeft > 0 {
			return p.array()
		}
		if p.pos == len(p.buf) {
			return nil, nil
		}
		var args [][]byte
		var needsInput bool
		var err error
		switch p.buf[p.pos] {
		case '*':
			needsInput, err = p.header()
		case tlsHandshake:
			return nil, errTLS
		default:
			args, needsInput, err = p.inline()
		}
		if needsInput || err != nil || len(args) > 0 {
			return args, err
		}
	}
}

// HasPartialCommand reports whether a part of a command has been received.
func (p *Parser) HasPartialCommand() bool { return p.argsLeft > 0 || p.start < len(p.buf) }

// Progress describes a command that has not arrived completely.
type Progress struct {
	// ParsedBytes is the size of the complete arguments. DeclaredBytes is that size plus the declared length of the argument
	// that is arriving.
	ParsedBytes, DeclaredBytes int
	// Args is the number of all arguments, and UnsizedArgs is the number of those whose length is not known yet.
	Args, UnsizedArgs int
}

// Progress describes the current command. It is zero if there is none, or if the command is being skipped.
func (p *Parser) Progress() Progress {
	if p.argsLeft == 0 || p.isSkipping {
		return Progress{}
	}
	progress := Progress{ParsedBytes: p.size(), DeclaredBytes: p.size(), Args: len(p.spans) + p.argsLeft, UnsizedArgs: p.argsLeft}
	if p.bulkBytes >= 0 {
		progress.DeclaredBytes += p.bulkBytes
		progress.UnsizedArgs--
	}
	return progress
}

// LimitChunk limits the size of the next chunk, which a connection keeps even if it is idle.
func (p *Parser) LimitChunk(bytes int) { p.chunkBytes = max(min(p.chunkBytes, bytes), chunkBytesMin) }

// Skip discards the current command, for a caller that has no memory for it. Next then reports the command as too
// large. Skip returns false if there is no current command.
func (p *Parser) Skip() bool {
	if p.argsLeft == 0 {
		return false
	}
	if p.bulkBytes > 0 {
		p.skipLeft = p.bulkBytes
		p.bulkBytes = 0
	}
	p.isSkipping = true
	p.start, p.scanned = p.pos, p.pos
	return true
}

// size is the number of bytes of the current command so far.
func (p *Parser) size() int { return p.pos - p.start }

// line returns the next line without its LF, or nil if it is not complete.
func (p *Parser) line(errTooLong protocolError) ([]byte, error) {
	p.scanned = max(p.scanned, p.pos)
	end := bytes.IndexByte(p.buf[p.scanned:], '\n')
	if end < 0 {
		p.scanned = len(p.buf)
		if p.scanned-p.pos > inlineBytesMax {
			return nil, errTooLong
		}
		return nil, nil
	}
	line := p.buf[p.pos : p.scanned+end : p.scanned+end]
	if len(line) > inlineBytesMax {
		return nil, errTooLong
	}
	p.pos = p.scanned + end + 1
	p.scanned = p.pos
	return line, nil
}

// inline parses a command that is a line of words. It ignores an empty line.
func (p *Parser) inline() (args [][]byte, needsInput bool, err error) {
	line, err := p.line(errInlineLong)
	if err != nil || line == nil {
		return nil, true, err
	}
	args, ok := splitWords(p.args[:0], bytes.TrimSuffix(line, []byte("\r")))
	if !ok {
		return nil, false, errQuotes
	}
	if p.Unauthenticated && len(args) > argsBeforeAuthMax {
		return nil, false, errArrayUnauth
	}
	p.args = args
	p.start = p.pos
	return args, false, nil
}

// header parses "*COUNT\r\n". It ignores a count of 0 or less, as Redis does.
func (p *Parser) header() (needsInput bool, err error) {
	line, err := p.line(errArrayLong)
	if err != nil || line == nil {
		return true, err
	}
	n, ok := parseLength(line)
	switch {
	case !ok || n > argsSkippedMax:
		return false, errArrayLength
	case p.Unauthenticated && n > argsBeforeAuthMax:
		return false, errArrayUnauth
	case n <= 0:
		p.start = p.pos
		return false, nil
	}
	p.argsLeft = int(n)
	p.spans = p.spans[:0]
	p.isSkipping = n > ArgsMax
	return false, nil
}

// array parses the arguments of the current command.
func (p *Parser) array() ([][]byte, error) {
	for p.argsLeft > 0 {
		if p.bulkBytes < 0 {
			if needsInput, err := p.bulkHeader(); err != nil || needsInput {
				return nil, err
			}
		}
		if p.skipLeft > 0 && !p.skipBytes() {
			return nil, nil
		}
		end := p.pos + p.bulkBytes
		if len(p.buf) < end+2 {
			return nil, p.checkBulkEnd(end)
		}
		if p.buf[end] != '\r' || p.buf[end+1] != '\n' {
			return nil, errBulkEnd
		}
		if !p.isSkipping {
			p.spans = append(p.spans, argBounds{uint32(p.pos - p.start), uint32(end - p.start)})
		}
		p.pos, p.scanned = end+2, end+2
		if p.isSkipping {
			p.start = p.pos
		}
		p.bulkBytes = -1
		p.argsLeft--
	}
	if p.isSkipping {
		p.start = p.pos
		p.args = append(p.args[:0], nil)
		return p.args, nil
	}
	return p.arguments(), nil
}

// skipBytes skips the received bytes of an argument that is too large. It returns false if there
// are more to come.
func (p *Parser) skipBytes() bool {
	n := min(p.skipLeft, len(p.buf)-p.pos)
	p.skipLeft -= n
	p.pos += n
	p.start, p.scanned = p.pos, p.pos
	return p.skipLeft == 0
}

// checkBulkEnd returns an error if the byte after an argument has arrived and is not CR. It does not wait for the LF.
func (p *Parser) checkBulkEnd(end int) error {
	if len(p.buf) > end && p.buf[end] != '\r' {
		return errBulkEnd
	}
	return nil
}

// bulkHeader parses "$LENGTH\r\n".
func (p *Parser) bulkHeader() (needsInput bool, err error) {
	if p.pos == len(p.buf) {
		return true, nil
	}
	if c := p.buf[p.pos]; c != '$' {
		return false, protocolError(fmt.Sprintf("expected '$', got '%c'", printable(c)))
	}
	line, err := p.line(errBulkLong)
	if err != nil || line == nil {
		return true, err
	}
	n, ok := parseLength(line)
	switch {
	case !ok || n < 0 || n > bulkSkippedMax:
		return false, errBulkLength
	case p.Unauthenticated && n > bulkBeforeAuthMax:
		return false, errBulkUnauth
	case p.isSkipping || n > limits.StringBytesMax || p.size()+int(n)+2 > limits.RequestBytesMax:
		p.skipLeft = int(n)
		p.isSkipping = true
		p.bulkBytes = 0
		return false, nil
	}
	p.bulkBytes = int(n)
	return false, nil
}

// arguments returns the arguments of the complete command.
func (p *Parser) arguments() [][]byte {
	args := p.args[:0]
	for _, s := range p.spans {
		from, to := p.start+int(s.from), p.start+int(s.to)
		args = append(args, p.buf[from:to:to])
	}
	p.args = args
	p.start = p.pos
	if cap(p.spans) > spansKept {
		p.spans = nil
	}
	return args
}

// Release drops the arguments of the last command, so that an idle connection does not keep
// them in memory.
func (p *Parser) Release() {
	clear(p.args)
	p.args = p.args[:0]
	if cap(p.args) > spansKept {
		p.args = nil
	}
}

// parseLength parses the number in a header line, between the type byte and "\r".
func parseLength(line []byte) (int64, bool) {
	if len(line) < 3 || line[len(line)-1] != '\r' {
		return 0, false
	}
	return syntax.ParseInt(line[1 : len(line)-1])
}

// printable replaces control bytes, which would break the protocol in an error line.
func printable(c byte) byte {
	if c < ' ' || c > '~' {
		return '?'
	}
	return c
}
