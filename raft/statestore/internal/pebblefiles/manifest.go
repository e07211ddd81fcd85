package pebblefiles

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"math/bits"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
)

// A manifest consists of blocks, which are filled with chunks. A chunk has a checksum (4 bytes), a length (2), a
// type (1), and a record or a part of one.
const (
	manifestBlockBytes = 32 << 10
	chunkHeaderBytes   = 7
	chunkWhole         = 1
	chunkFirst         = 2
	chunkChecksumMask  = 0xa282ead8
)

// CheckManifest refuses a manifest in which intact records follow a damaged one. Pebble would take the damage for the
// end of the file, open an old state, and delete all newer tables. A crash can only damage the last record, because
// each one is synced before the next is written.
//
// The result damage is the reason for the refusal. The result err is a failure that does not prove damage.
func CheckManifest(fs vfs.FS, dir string) (damage, err error) {
	name, err := atomicfs.ReadMarker(fs, dir, "manifest")
	if err != nil {
		return nil, nil // The store is new, or Pebble will report the error.
	}
	if name == "" {
		return checkNoTables(fs, dir)
	}
	content, err := filecheck.ReadSmall(fs, fs.PathJoin(dir, name), math.MaxInt64)
	if errors.Is(err, syscall.EIO) { // The disk has just read other files, so this is a bad sector.
		return err, nil
	}
	if err != nil {
		return nil, nil
	}
	damageOffset := endOfChunks(content, 0)
	for offset := damageOffset + 1; offset+chunkHeaderBytes < len(content); offset++ {
		kind := content[offset+chunkHeaderBytes-1]
		beginsRecord := kind == chunkWhole || kind == chunkFirst
		if !beginsRecord || inTrailer(offset) {
			continue
		}
		offset = endOfChunks(content, offset)
		if offset == len(content) {
			return fmt.Errorf("%s has a damaged record at offset %d", name, damageOffset), nil
		}
	}
	return nil, nil
}

// checkNoTables refuses a store that has tables, although no marker names a manifest. Pebble would take it for a new
// store, and delete the tables.
func checkNoTables(fs vfs.FS, dir string) (damage, err error) {
	names, err := fs.List(dir)
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") {
			return errors.New("it has tables, but the file marker.manifest.* is missing"), nil
		}
	}
	return nil, err
}

// inTrailer reports whether the rest of a block is too short for a chunk.
func inTrailer(offset int) bool {
	return manifestBlockBytes-offset%manifestBlockBytes < chunkHeaderBytes
}

// endOfChunks returns the end of the intact chunks that begin at an offset of a manifest.
func endOfChunks(content []byte, offset int) int {
	for offset < len(content) {
		if inTrailer(offset) {
			offset++
			continue
		}
		chunk := content[offset:]
		if len(chunk) < chunkHeaderBytes {
			break
		}
		end := chunkHeaderBytes + int(binary.LittleEndian.Uint16(chunk[4:]))
		if end > len(chunk) {
			break
		}
		sum := crc32.Checksum(chunk[chunkHeaderBytes-1:end], crc32.MakeTable(crc32.Castagnoli))
		if bits.RotateLeft32(sum, -15)+chunkChecksumMask != binary.LittleEndian.Uint32(chunk) {
			break
		}
		offset += end
	}
	return offset
}
