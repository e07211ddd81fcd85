package aof

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// IsLog reports whether data begins like a log.
func IsLog(data []byte) bool { return len(data) > 0 && (data[0] == '*' || data[0] == '#') }

// Command is a command in a log. It shares memory with the log.
type Command struct {
	Args     [][]byte
	Database int
	// Raw is the encoded command, and End is the offset of the byte after it.
	Raw []byte
	End int
}

// HasName reports whether the command has the given name, ignoring case.
func (c *Command) HasName(name string) bool { return isWord(c.Args[0], name) }

func isWord(arg []byte, word string) bool {
	return len(arg) == len(word) && bytes.EqualFold(arg, []byte(word))
}

// Walk visits the commands of the log that begins at data[start], except for SELECT, MULTI and EXEC.
//
// It returns the offset up to which the log is complete. That is less than len(data) if the log ends within a command
// or a transaction. Walk also visits the commands of such a transaction. To leave them out, call Walk again with
// data[:completeEnd].
func Walk(data []byte, start int, visit func(*Command) error) (completeEnd int, err error) {
	c := Command{End: start}
	inTransaction := false
	for completeEnd = start; c.End < len(data); {
		offset := c.End
		args, size, err := parseNext(data[offset:])
		if err != nil {
			return completeEnd, fmt.Errorf("damaged at byte %d: %w", offset, err)
		}
		if size == 0 {
			break
		}
		c = Command{Args: args, Database: c.Database, Raw: data[offset : offset+size], End: offset + size}
		switch {
		case args == nil:
		case c.HasName("multi"), c.HasName("exec"):
			if inTransaction == c.HasName("multi") {
				return completeEnd, fmt.Errorf("damaged at byte %d: unexpected %s", offset, args[0])
			}
			inTransaction = !inTransaction
		case c.HasName("select"):
			c.Database, err = strconv.Atoi(string(args[len(args)-1]))
			if err != nil || c.Database < 0 {
				return completeEnd, fmt.Errorf("damaged at byte %d: SELECT has no database", offset)
			}
		default:
			if err := visit(&c); err != nil {
				return completeEnd, err
			}
		}
		if !inTransaction {
			completeEnd = c.End
		}
	}
	return completeEnd, nil
}

// parseNext parses the first command or annotation in b. For an annotation, args is nil. size is 0 if the input is
// incomplete.
func parseNext(b []byte) (args [][]byte, size int, err error) {
	if b[0] == '#' {
		line, _, _ := bytes.Cut(b, []byte("\n"))
		if bytes.Contains(line, []byte("\r*")) {
			return nil, 0, errLineEnds // The annotation would hide commands.
		}
		return nil, bytes.IndexByte(b, '\n') + 1, nil
	}
	args, size, err = remote.ParseCommand(b)
	if err != nil && convertedCommand.Match(b) {
		err = errLineEnds
	}
	return args, size, err
}

var (
	// convertedCommand matches the beginning of a command whose lines no longer end with CR LF.
	convertedCommand = regexp.MustCompile(`^\*\d+(\r|\n|\r\r\n)\$`)
	// Such a log cannot be repaired, because the conversion has changed its values too.
	errLineEnds = errors.New("its line ends were converted: copy the file again, as binary data")
)
