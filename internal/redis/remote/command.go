package remote

import (
	"bytes"
	"strconv"
)

// AppendCommand appends a command as it is sent to a server, or by a master to its replicas.
func AppendCommand[T string | []byte](to []byte, args ...T) []byte {
	to = appendHeader(to, '*', len(args))
	for _, arg := range args {
		to = append(append(appendHeader(to, '$', len(arg)), arg...), "\r\n"...)
	}
	return to
}

func appendHeader(to []byte, mark byte, n int) []byte {
	return append(strconv.AppendInt(append(to, mark), int64(n), 10), "\r\n"...)
}

// ParseCommand parses the first command of a replication stream, and returns its arguments and its encoded size. The
// size is 0 if the command is incomplete. The arguments share memory with b.
func ParseCommand(b []byte) (args [][]byte, size int, err error) {
	count, at, err := parseHeader(b, '*')
	switch {
	case at == 0:
		return nil, 0, err
	case count == 0:
		return nil, 0, malformed(b)
	}
	args = make([][]byte, 0, min(count, 16))
	for range count {
		n, used, err := parseHeader(b[at:], '$')
		at += used
		if used == 0 || n > len(b)-at-2 {
			return nil, 0, err
		}
		if string(b[at+n:at+n+2]) != "\r\n" {
			return nil, 0, malformed(b[at+n:])
		}
		args = append(args, b[at:at+n:at+n])
		at += n + 2
	}
	return args, at, nil
}

// headerBytesMax is the size of a type byte, ten digits and a line end.
const headerBytesMax = 13

// parseHeader parses a line with the type byte mark and a number. used is 0 if the line is incomplete or malformed.
func parseHeader(b []byte, mark byte) (n, used int, err error) {
	line, _, complete := bytes.Cut(b[:min(len(b), headerBytesMax)], []byte("\r\n"))
	if len(b) > 0 && b[0] != mark || !complete && len(b) >= headerBytesMax {
		return 0, 0, malformed(b)
	}
	if !complete {
		return 0, 0, nil
	}
	number, err := strconv.ParseUint(string(line[1:]), 10, 31)
	if err != nil {
		return 0, 0, malformed(b)
	}
	return int(number), len(line) + 2, nil
}
