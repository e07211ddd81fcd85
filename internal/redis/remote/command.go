package remote

import (
	"bytes"
	"strconv"
)

// AppendCommand appends a command as it is sent to a server, or by a master to its replicas.
func AppendCommand[T string | []byte](dst []byte, args ...T) []byte {
	dst = appendHeader(dst, '*', len(args))
	for _, arg := range args {
		dst = append(append(appendHeader(dst, '$', len(arg)), arg...), "\r\n"...)
	}
	return dst
}

func appendHeader(dst []byte, typeByte byte, n int) []byte {
	return append(strconv.AppendInt(append(dst, typeByte), int64(n), 10), "\r\n"...)
}

// ParseCommand parses the first command of a replication stream, and returns its arguments and its encoded size. The
// size is 0 if the command is incomplete. The arguments share memory with b.
func ParseCommand(b []byte) (args [][]byte, size int, err error) {
	count, offset, err := parseHeader(b, '*')
	switch {
	case offset == 0:
		return nil, 0, err
	case count == 0:
		return nil, 0, malformedError(b)
	}
	args = make([][]byte, 0, min(count, 16))
	for range count {
		n, headerBytes, err := parseHeader(b[offset:], '$')
		offset += headerBytes
		if headerBytes == 0 || n > len(b)-offset-2 {
			return nil, 0, err
		}
		if string(b[offset+n:offset+n+2]) != "\r\n" {
			return nil, 0, malformedError(b[offset+n:])
		}
		args = append(args, b[offset:offset+n:offset+n])
		offset += n + 2
	}
	return args, offset, nil
}

// headerBytesMax is the size of a type byte, ten digits and a line end.
const headerBytesMax = 13

// parseHeader parses a line that has the given type byte, followed by a number. headerBytes is 0 if the line is
// incomplete or malformed.
func parseHeader(b []byte, typeByte byte) (n, headerBytes int, err error) {
	line, _, isComplete := bytes.Cut(b[:min(len(b), headerBytesMax)], []byte("\r\n"))
	hasOtherType := len(b) > 0 && b[0] != typeByte
	isTooLong := !isComplete && len(b) >= headerBytesMax
	if hasOtherType || isTooLong {
		return 0, 0, malformedError(b)
	}
	if !isComplete {
		return 0, 0, nil
	}
	number, err := strconv.ParseUint(string(line[1:]), 10, 31)
	if err != nil {
		return 0, 0, malformedError(b)
	}
	return int(number), len(line) + 2, nil
}
