package rdb

import (
	"bytes"
	"fmt"
)

// IsFile reports whether data begins like an RDB file.
func IsFile(data []byte) bool {
	return bytes.HasPrefix(data, []byte("REDIS")) || bytes.HasPrefix(data, []byte("VALKEY"))
}

// Origin says for what purpose a server has written a file.
type Origin int

const (
	// OriginSnapshot is a file with all keys of its server.
	OriginSnapshot Origin = iota
	// OriginAOFBase is the first file of an AOF directory. Later writes are in other files.
	OriginAOFBase
	// OriginAOFPreamble begins an AOF that is a single file. Later writes follow its checksum.
	OriginAOFPreamble
	// OriginDragonflyPart is the summary or one shard of a snapshot in Dragonfly's own format.
	OriginDragonflyPart
)

// OriginOf reads the fields at the beginning of a file. It works even if the rest of the file cannot be read.
func OriginOf(data []byte) Origin {
	const fieldBytesMax = 64 << 20
	d := decoder{rest: data[min(len(data), headerBytes):], limits: Limits{Bytes: fieldBytesMax}}
	isDragonfly := false
	for IsFile(data) && d.byte() == opField {
		switch name, value := string(d.string()), d.string(); {
		case name == "aof-base" && string(value) == "1":
			return OriginAOFBase
		case name == "aof-preamble" && string(value) == "1":
			return OriginAOFPreamble
		case name == "df-ver":
			isDragonfly = true
		case isDragonfly && (name == "shard-count" || name == "shard-id"):
			return OriginDragonflyPart
		}
	}
	return OriginSnapshot
}

// TrimEOFMark removes the 40 hexadecimal digits with which a master ends a diskless transfer. When redis-cli --rdb writes
// to a pipe, it leaves them in. A plain RDB file never ends with such digits, because its last nine bytes include
// opEnd.
func TrimEOFMark(data []byte) []byte {
	const markBytes = 40
	if end := len(data) - markBytes; end > 0 && len(bytes.Trim(data[end:], "0123456789abcdef")) == 0 {
		return data[:end]
	}
	return data
}

// PreambleSize returns the size of the RDB file at the start of data. It has to visit all keys to find the end, and
// stops if visit returns an error. It does not verify the checksum.
func PreambleSize(data []byte, visit func(*Key) error) (int, error) {
	version, err := readHeader(data)
	if err != nil {
		return 0, err
	}
	f := File{body: data[headerBytes:], version: version}
	_, trailingBytes, err := f.walk(visit)
	if err == nil && trailingBytes < checksumBytes {
		err = fmt.Errorf("%w: it has no complete checksum", ErrDamaged)
	}
	return len(data) - trailingBytes + checksumBytes, err
}
