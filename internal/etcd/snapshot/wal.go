package snapshot

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// etcd acknowledges a write once it is in the write-ahead log, and stores it in member/snap/db a moment later. The log
// is a series of files in member/wal. Each file is a series of frames. A frame has a little-endian word of 8 bytes,
// a record, and padding to a multiple of 8 bytes. The lower 7 bytes of the word are the size of the record.

// These are the numbers of the protobuf fields in a record, in the Raft entry that it holds, and in the entry's request.
const (
	recordType, recordData                = 1, 3
	entryType, entryIndex, entryData      = 1, 3, 4
	requestPut, requestDelete, requestTxn = 4, 5, 6
	requestV2                             = 2
)

const (
	// entryRecord is the type of a record that holds a Raft entry.
	entryRecord = 2
	// recordBytesMax is the usual size of a whole file of the log. A larger record counts as damage.
	recordBytesMax = 64 << 20
	// logFilesRead is how many of the last files are read. The very last one may have no entries yet.
	logFilesRead = 2
)

// unappliedWrites counts the writes after the applied index, in the log of the database at path. It ignores what it
// cannot read, so the result is 0 for a database that was copied without its log.
func unappliedWrites(ctx context.Context, path string, appliedIndex uint64) (n int) {
	path, err := filepath.Abs(path)
	if err != nil || filepath.Base(filepath.Dir(path)) != "snap" {
		return 0
	}
	dir := filepath.Join(path, "..", "..", "wal")
	files, _ := os.ReadDir(dir)
	files = slices.DeleteFunc(files, func(f os.DirEntry) bool {
		return filepath.Ext(f.Name()) != ".wal" || !f.Type().IsRegular()
	})
	for _, f := range files[max(len(files)-logFilesRead, 0):] {
		if log, err := os.Open(filepath.Join(dir, f.Name())); err == nil {
			n += countWrites(ctx, bufio.NewReader(log), appliedIndex)
			_ = log.Close()
		}
	}
	return n
}

// countWrites is unappliedWrites for one file. It stops at the first frame that is empty or incomplete.
func countWrites(ctx context.Context, log io.Reader, appliedIndex uint64) (n int) {
	var word uint64
	for ctx.Err() == nil && binary.Read(log, binary.LittleEndian, &word) == nil {
		size := word & (1<<56 - 1)
		if size == 0 || size > recordBytesMax {
			break
		}
		frame := make([]byte, (size+7)&^7)
		if _, err := io.ReadFull(log, frame); err != nil {
			break
		}
		if isWriteAfter(frame[:size], appliedIndex) {
			n++
		}
	}
	return n
}

func isWriteAfter(record message, appliedIndex uint64) bool {
	entry := record.inner(recordData)
	if record.number(recordType) != entryRecord || entry.number(entryType) != 0 || entry.number(entryIndex) <= appliedIndex {
		return false
	}
	request := entry.inner(entryData)
	if request.inner(requestV2) != nil {
		// Up to version 3.5, etcd logs v2 requests at each start. Their field numbers have other meanings.
		return false
	}
	return request.inner(requestPut) != nil || request.inner(requestDelete) != nil || request.inner(requestTxn) != nil
}

// message is an encoded protobuf message. A field that is missing or damaged has the zero value.
type message []byte

func (m message) field(number protowire.Number, kind protowire.Type) []byte {
	for {
		n, k, size := protowire.ConsumeField(m)
		switch {
		case size < 0:
			return nil
		case n == number && k == kind:
			return m[protowire.SizeTag(n):size]
		}
		m = m[size:]
	}
}

func (m message) number(field protowire.Number) uint64 {
	n, _ := protowire.ConsumeVarint(m.field(field, protowire.VarintType))
	return n
}

func (m message) inner(field protowire.Number) message {
	b, _ := protowire.ConsumeBytes(m.field(field, protowire.BytesType))
	return b
}
