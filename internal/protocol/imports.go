package protocol

import (
	"crypto/sha256"
	"encoding/binary"
)

// The writes of an import carry the import's name in their client ID: the upper 40 bits are a digest of the name, and
// the lowest importRandomBits are random. So every group that handles such a write can check the name, however the
// write arrives. The check guards against mistakes, and grants no rights.
const importRandomBits = 24

// ImportClient returns a client ID for a session of an import. Its lowest bits are those of the given random number.
func ImportClient(name string, random uint64) uint64 {
	sum := sha256.Sum256([]byte(name))
	const randomMask = 1<<importRandomBits - 1
	return binary.BigEndian.Uint64(sum[:])&^randomMask | random&randomMask
}

// IsImportClient reports whether a client ID belongs to the import with the given name.
func IsImportClient(name string, client uint64) bool { return ImportClient(name, client) == client }

// ReadOnlyPrefix is the prefix of the message with which a group refuses the writes of other
// clients during an import.
const ReadOnlyPrefix = "READONLY "
