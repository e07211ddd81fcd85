package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

const (
	evidenceMagic     = "FLEV"
	evidenceSlotBytes = 4096
	evidenceBytes     = 32
)

// evidence records how far the store has been synced. Open uses it to detect that synced data was lost.
type evidence struct {
	// seq is the number of the last synced frame.
	seq uint64
	// votes is the number of the last synced record in the votes file.
	votes uint64
}

// evidenceFile stores the evidence in two slots that are written alternately, so that a torn write leaves one intact.
// It is not safe for concurrent use.
type evidenceFile struct {
	file vfs.File
	// counter counts the writes. It selects the slot, and shows which of the two is newer.
	counter uint64
}

// readEvidence reads the file. found is false if the file is missing or neither
// slot is intact.
func readEvidence(fs vfs.FS, name string) (e evidence, counter uint64, found bool, err error) {
	file, err := fs.Open(name)
	if errors.Is(err, os.ErrNotExist) {
		return e, 0, false, nil
	}
	if err != nil {
		return e, 0, false, fmt.Errorf("open %s: %w", name, err)
	}
	for slot := range int64(2) {
		buf := make([]byte, evidenceBytes)
		if _, err := file.ReadAt(buf, slot*evidenceSlotBytes); err != nil {
			// The file is too short for this slot.
			continue
		}
		if slotCounter, slotEvidence, ok := decodeEvidence(buf); ok && (!found || slotCounter > counter) {
			e = slotEvidence
			counter = slotCounter
			found = true
		}
	}
	return e, counter, found, file.Close()
}

func encodeEvidence(counter uint64, e evidence) []byte {
	buf := append(make([]byte, 0, evidenceBytes), evidenceMagic...)
	buf = binary.BigEndian.AppendUint64(buf, counter)
	buf = binary.BigEndian.AppendUint64(buf, e.seq)
	buf = binary.BigEndian.AppendUint64(buf, e.votes)
	return binary.BigEndian.AppendUint32(buf, crc32.Checksum(buf, castagnoli))
}

func decodeEvidence(buf []byte) (counter uint64, e evidence, ok bool) {
	if string(buf[:4]) != evidenceMagic || crc32.Checksum(buf[:28], castagnoli) != binary.BigEndian.Uint32(buf[28:]) {
		return 0, e, false
	}
	e = evidence{seq: binary.BigEndian.Uint64(buf[12:]), votes: binary.BigEndian.Uint64(buf[20:])}
	return binary.BigEndian.Uint64(buf[4:]), e, true
}

// writeEvidence durably replaces the file by one that holds e, and keeps it open. counter is the write counter of the
// old file.
func writeEvidence(fs vfs.FS, name string, counter uint64, e evidence) (*evidenceFile, error) {
	buf := make([]byte, 2*evidenceSlotBytes)
	counter++
	copy(buf[(counter%2)*evidenceSlotBytes:], encodeEvidence(counter, e))
	if err := disk.WriteFile(fs, name, buf); err != nil {
		return nil, err
	}
	file, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	return &evidenceFile{file: file, counter: counter}, nil
}

// write durably stores e in the older slot.
func (f *evidenceFile) write(e evidence) error {
	f.counter++
	if _, err := f.file.WriteAt(encodeEvidence(f.counter, e), int64(f.counter%2)*evidenceSlotBytes); err != nil {
		return fmt.Errorf("write evidence: %w", err)
	}
	if err := f.file.Sync(); err != nil {
		return fmt.Errorf("sync evidence: %w", err)
	}
	return nil
}

func (f *evidenceFile) close() error { return f.file.Close() }
