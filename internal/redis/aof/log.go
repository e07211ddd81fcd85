package aof

import (
	"bytes"
	"fmt"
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

// Is reports whether the command has the given name, ignoring case.
func (c *Command) Is(name string) bool { return is(c.Args[0], name) }

func is(arg []byte, word string) bool {
	return len(arg) == len(word) && bytes.EqualFold(arg, []byte(word))
}

// Walk visits the commands of the log that begins at data[from], except for SELECT, MULTI and EXEC.
//
// It returns the offset up to which the log is complete. That is less than len(data) if the log ends within a command
// or a transaction. Walk also visits the commands of such a transaction. To leave them out, walk data[:complete].
func Walk(data []byte, from int, visit func(*Command) error) (complete int, err error) {
	c := Command{End: from}
	inTransaction := false
	for complete = from; c.End < len(data); {
		at := c.End
		args, size, err := next(data[at:])
		if err != nil {
			return complete, fmt.Errorf("damaged at byte %d: %w", at, err)
		}
		if size == 0 {
			break
		}
		c = Command{Args: args, Database: c.Database, Raw: data[at : at+size], End: at + size}
		switch {
		case args == nil:
		case c.Is("multi"), c.Is("exec"):
			if inTransaction == c.Is("multi") {
				return complete, fmt.Errorf("damaged at byte %d: unexpected %s", at, args[0])
			}
			inTransaction = !inTransaction
		case c.Is("select"):
			c.Database, err = strconv.Atoi(string(args[len(args)-1]))
			if err != nil || c.Database < 0 {
				return complete, fmt.Errorf("damaged at byte %d: SELECT has no database", at)
			}
		default:
			if err := visit(&c); err != nil {
				return complete, err
			}
		}
		if !inTransaction {
			complete = c.End
		}
	}
	return complete, nil
}

// next parses the first command or annotation in b. For an annotation, args is nil. size is 0 if the input is
// incomplete.
func next(b []byte) (args [][]byte, size int, err error) {
	if b[0] == '#' {
		return nil, bytes.IndexByte(b, '\n') + 1, nil
	}
	return remote.ParseCommand(b)
}
