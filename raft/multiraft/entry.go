package multiraft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// entryVersion is the first byte of a command entry.
const entryVersion = 1

// entryHeaderBytes is the size of the fields before the count: version (1) and stamp (8).
const entryHeaderBytes = 9

var errEntry = errors.New("cannot decode command entry")

// commandOverhead is the maximum size of a command's length prefix in an entry.
const commandOverhead = binary.MaxVarintLen32

// encodeCommands encodes the data of one entry. The package comment shows the format.
func encodeCommands(stamp int64, proposals []proposal) []byte {
	size := entryHeaderBytes + binary.MaxVarintLen32
	for i := range proposals {
		size += commandOverhead + len(proposals[i].command)
	}
	data := make([]byte, 0, size)
	data = append(data, entryVersion)
	data = binary.BigEndian.AppendUint64(data, uint64(stamp))
	data = binary.AppendUvarint(data, uint64(len(proposals)))
	for i := range proposals {
		data = binary.AppendUvarint(data, uint64(len(proposals[i].command)))
		data = append(data, proposals[i].command...)
	}
	return data
}

// decodeCommands appends the commands of an entry to dst. The commands share memory with the argument data.
func decodeCommands(data []byte, dst [][]byte) (stamp int64, commands [][]byte, err error) {
	if len(data) < entryHeaderBytes {
		return 0, nil, fmt.Errorf("%w: %d bytes", errEntry, len(data))
	}
	if data[0] != entryVersion {
		return 0, nil, fmt.Errorf("%w: %w: it has version %d, this program supports version %d", errEntry, raft.ErrNewerVersion, data[0], entryVersion)
	}
	stamp = int64(binary.BigEndian.Uint64(data[1:]))
	rest := data[entryHeaderBytes:]
	count, n := binary.Uvarint(rest)
	if n <= 0 || count > uint64(len(rest)) {
		return 0, nil, fmt.Errorf("%w: invalid number of commands", errEntry)
	}
	rest = rest[n:]
	for range count {
		size, n := binary.Uvarint(rest)
		if n <= 0 || size > uint64(len(rest)-n) {
			return 0, nil, fmt.Errorf("%w: invalid length of a command", errEntry)
		}
		dst = append(dst, rest[n:n+int(size):n+int(size)])
		rest = rest[n+int(size):]
	}
	if len(rest) != 0 {
		return 0, nil, fmt.Errorf("%w: %d extra bytes at the end", errEntry, len(rest))
	}
	return stamp, dst, nil
}

// DecodeEntry returns the leader's timestamp and the commands of a command entry. The commands share memory with the
// argument data.
func DecodeEntry(data []byte) (stamp int64, commands [][]byte, err error) {
	return decodeCommands(data, nil)
}
