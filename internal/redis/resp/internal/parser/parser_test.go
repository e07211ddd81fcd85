package parser

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/parsertest"
)

// feed gives the parser input in pieces of at most pieceBytes bytes. It returns the quoted arguments of each command,
// and the parser's error.
func feed(p *Parser, input []byte, pieceBytes int) (commands []string, err error) {
	for {
		args, err := p.Next()
		if err != nil {
			return commands, err
		}
		if args != nil {
			commands = append(commands, fmt.Sprintf("%q", args))
			continue
		}
		if len(input) == 0 {
			return commands, nil
		}
		p.Release()
		k := copy(p.ReadBuffer(), input[:min(pieceBytes, len(input))])
		p.AddReceived(k)
		input = input[k:]
	}
}

func TestParser(t *testing.T) {
	for _, c := range parsertest.Inputs {
		for _, pieceBytes := range []int{1, 7, 1 << 30} {
			if pieceBytes == 1 && len(c.Input) > 1<<20 {
				continue
			}
			t.Run(fmt.Sprintf("%s by %d", c.Name, pieceBytes), func(t *testing.T) {
				commands, err := feed(New(), []byte(c.Input), pieceBytes)
				if got := strings.Join(commands, " "); got != c.Commands {
					t.Errorf("commands %.200s, want %.200s", got, c.Commands)
				}
				want := ""
				if c.Err != "" {
					want = "ERR Protocol error: " + c.Err
				}
				if got := errorText(err); got != want {
					t.Errorf("error %q, want %q", got, want)
				}
			})
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// TestParserBeforeAuth checks the tighter limits of a client that has not
// authenticated.
func TestParserBeforeAuth(t *testing.T) {
	for input, want := range map[string]error{
		"*10\r\n":                     nil,
		"*11\r\n":                     errArrayUnauth,
		"*1\r\n$16384\r\n":            nil,
		"*1\r\n$16385\r\n":            errBulkUnauth,
		"a b c d e f g h i j\r\n":     nil,
		"a b c d e f g h i j k\r\n":   errArrayUnauth,
		"*2\r\n$4\r\nAUTH\r\n$1\r\nx": nil,
	} {
		p := New()
		p.Unauthenticated = true
		if _, err := feed(p, []byte(input), 1<<20); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", input, err, want)
		}
	}
}

// TestParserMemory sends the headers of large commands, but not the rest. The parser's memory must stay proportional to
// the bytes that it has received.
func TestParserMemory(t *testing.T) {
	for _, input := range []string{
		"*1048576\r\n",
		"*1048576\r\n$4194304\r\n",
		"*1\r\n$4194304\r\n" + strings.Repeat("a", 100_000),
		"*1048576\r\n" + strings.Repeat("$0\r\n\r\n", 20_000),
	} {
		p := New()
		if _, err := feed(p, []byte(input), 4096); err != nil {
			t.Fatal(err)
		}
		if heldBytes, limit := p.heldBytes(), heldBytesMax(len(input)); heldBytes > limit {
			t.Errorf("%.30q: %d bytes held after %d received", input, heldBytes, len(input))
		}
	}
}

// heldBytes returns the memory that a parser has allocated and still refers to.
func (p *Parser) heldBytes() int {
	return cap(p.buf) + 8*cap(p.spans) + 24*cap(p.args)
}

// heldBytesMax returns the most memory that a parser may hold after n bytes of input: one chunk, twice the input, and
// its tables of arguments. A bulk argument takes at least 6 bytes of input and 8 of table. An inline word takes at
// least 2 bytes of input and 24 of a table that append may have doubled.
func heldBytesMax(n int) int {
	return ChunkBytesMax + 2*n + 26*n
}

// TestParserTrickle checks that a command that arrives byte by byte is not parsed again for each byte. The work must be
// linear in its length.
func TestParserTrickle(t *testing.T) {
	const argCount = 100_000
	input := []byte(fmt.Sprintf("*%d\r\n", argCount) + strings.Repeat("$1\r\nx\r\n", argCount))
	p := New()
	for i := range input {
		p.ReadBuffer()[0] = input[i]
		p.AddReceived(1)
		got, err := p.Next()
		if err != nil {
			t.Fatal(err)
		}
		isLastByte := i == len(input)-1
		hasWrongCount := isLastByte && len(got) != argCount
		if isLastByte != (got != nil) || hasWrongCount {
			t.Fatalf("after byte %d the parser returns %d arguments, want none before the last byte and then all", i, len(got))
		}
	}
}

// TestParserKeepsArguments checks that the bytes of a command's arguments are never overwritten, because requests in
// flight refer to them.
func TestParserKeepsArguments(t *testing.T) {
	p := New()
	var keys [][]byte
	const n = 5000
	for i := range n {
		input := parsertest.EncodeCommand("SET", fmt.Sprint("key", i), strings.Repeat("v", i%300))
		k := copy(p.ReadBuffer(), input)
		p.AddReceived(k)
		rest := input[k:]
		args, err := p.Next()
		for args == nil && err == nil {
			k = copy(p.ReadBuffer(), rest)
			p.AddReceived(k)
			rest = rest[k:]
			args, err = p.Next()
		}
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, args[1])
	}
	for i, key := range keys {
		if string(key) != fmt.Sprint("key", i) {
			t.Fatalf("key %d has been overwritten with %q", i, key)
		}
	}
}

// FuzzParser feeds arbitrary bytes in pieces of any size. The commands and the error must not depend on the pieces, and
// memory must stay proportional to the input.
func FuzzParser(f *testing.F) {
	for _, c := range parsertest.Inputs {
		if len(c.Input) < 1<<12 {
			f.Add([]byte(c.Input), uint8(3))
		}
	}
	f.Add([]byte("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$-1\r\n"), uint8(0))
	f.Add([]byte("POST / HTTP/1.1\r\nHost: x\r\n\r\n"), uint8(200))
	f.Fuzz(func(t *testing.T, input []byte, pieceBytes uint8) {
		wholeParser := New()
		want, wantErr := feed(wholeParser, input, 1<<30)
		pieceParser := New()
		got, gotErr := feed(pieceParser, input, int(pieceBytes)+1)
		if strings.Join(got, " ") != strings.Join(want, " ") || errorText(gotErr) != errorText(wantErr) {
			t.Fatalf("in pieces of %d: %q %v\nwhole: %q %v", int(pieceBytes)+1, got, gotErr, want, wantErr)
		}
		for _, p := range []*Parser{wholeParser, pieceParser} {
			if p.heldBytes() > heldBytesMax(len(input)) {
				t.Fatalf("%d bytes held after %d received", p.heldBytes(), len(input))
			}
		}
	})
}

// FuzzWords splits an inline command, quotes the words, and checks that splitting again gives the same words.
func FuzzWords(f *testing.F) {
	f.Add([]byte(`ECHO "a\x41\n" 'b\'c' d`))
	f.Add([]byte(`"`))
	f.Fuzz(func(t *testing.T, line []byte) {
		words, ok := splitWords(nil, line)
		if !ok {
			return
		}
		var quoted bytes.Buffer
		for _, w := range words {
			quoted.WriteByte('"')
			for _, c := range w {
				fmt.Fprintf(&quoted, "\\x%02x", c)
			}
			quoted.WriteString("\" ")
		}
		reparsed, ok := splitWords(nil, quoted.Bytes())
		if !ok || fmt.Sprintf("%q", reparsed) != fmt.Sprintf("%q", words) {
			t.Fatalf("the words %q became %q after quoting and splitting again", words, reparsed)
		}
	})
}

// TestSkippedArgumentsTakeNoMemory checks that the parser keeps no argument of a command that it skips, not even an
// empty one.
func TestSkippedArgumentsTakeNoMemory(t *testing.T) {
	p := New()
	const n = 2 * ArgsMax
	for _, piece := range append([]string{fmt.Sprintf("*%d\r\n", n)}, slices.Repeat([]string{strings.Repeat("$0\r\n\r\n", 1<<10)}, n>>10)...) {
		commands, err := feed(p, []byte(piece), 1<<30)
		if err != nil {
			t.Fatal(err)
		}
		if cap(p.buf) > 2*ChunkBytesMax || len(p.spans) > 0 {
			t.Fatalf("while skipping, the parser keeps a buffer of %d bytes and %d arguments; want a small buffer and no arguments", cap(p.buf), len(p.spans))
		}
		if len(commands) > 0 && p.argsLeft > 0 {
			t.Fatal("the command ended too soon")
		}
	}
	if p.argsLeft != 0 {
		t.Errorf("the parser still expects %d arguments, want 0", p.argsLeft)
	}
}

// TestEqualPipelinesTakeOneReadEach checks that the read buffer adapts to pipelines of the same size. After the first
// ten, each must fit into one read.
func TestEqualPipelinesTakeOneReadEach(t *testing.T) {
	p := New()
	pipeline := strings.Repeat("SET key "+strings.Repeat("v", 290)+"\r\n", 16)
	for i := range 100 {
		for rest := pipeline; rest != ""; {
			n := copy(p.ReadBuffer(), rest)
			rest = rest[n:]
			if rest != "" && i >= 10 {
				t.Fatalf("pipeline %d is cut after %d bytes", i, n)
			}
			p.AddReceived(n)
			for args, _ := p.Next(); args != nil; args, _ = p.Next() {
			}
		}
	}
}
