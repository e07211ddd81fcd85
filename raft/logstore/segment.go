package logstore

import (
	"bufio"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

const (
	segmentMagic       = "FLSG"
	segmentHeaderBytes = 64
	frameHeaderBytes   = 16
	// frameBytesMax is far above the size of any frame. A larger length is
	// damage.
	frameBytesMax = 1 << 30

	// segmentBytesMin is the size of the first file, so that a small node needs
	// little space. Each new file is segmentGrowth times as large as the last, up
	// to Options.SegmentBytes.
	segmentBytesMin = 1 << 20
	segmentGrowth   = 4

	// zeroChunkBytes is the size of the chunks in which a new file is filled with zeros.
	zeroChunkBytes = 1 << 20
)

// segment is one file of the log: a header, followed by frames, which are numbered and checksummed batches of records. The
// file has its full size before it is used, so that a sync only writes data and no metadata.
type segment struct {
	header segmentHeader
	name   string
	file   vfs.File
	// size is the size of the file.
	size int64

	// Only the writer uses end, liveBytes and dirty.

	// end is the offset at which the next frame is written.
	end int64
	// liveBytes is the size of the records whose entries are still needed.
	liveBytes int64
	// dirty is true if the file has unsynced frames.
	dirty bool

	// damaged is true if the file must be deleted instead of reused.
	damaged atomic.Bool

	// readers counts the reads in progress. It is incremented only under the lock of a group that has entries in this
	// segment.
	readers atomic.Int32
}

// segmentHeader is the header of a file. A file without a valid header is free.
type segmentHeader struct {
	// number increases with each new segment. It is 0 if the file has no valid header.
	number uint64
	// prevSegment is the number of the previous segment, or 0 if there is none.
	prevSegment uint64
	// prevLastFrame is the number of the last valid frame in the previous segment.
	prevLastFrame uint64
	// first is the number of this segment's first frame.
	first uint64
	// nonce is part of every frame's checksum, so that frames from an earlier use of the file are never valid.
	nonce uint64
}

func (h segmentHeader) encode() []byte {
	b := append(make([]byte, 0, segmentHeaderBytes), segmentMagic...)
	for _, n := range []uint64{h.number, h.prevSegment, h.prevLastFrame, h.first, h.nonce} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	return b[:segmentHeaderBytes]
}

func decodeSegmentHeader(b []byte) (h segmentHeader, ok bool) {
	const sumOffset = len(segmentMagic) + 5*8
	if len(b) < segmentHeaderBytes || string(b[:4]) != segmentMagic || crc32.Checksum(b[:sumOffset], castagnoli) != binary.BigEndian.Uint32(b[sumOffset:]) {
		return h, false
	}
	for i, n := range []*uint64{&h.number, &h.prevSegment, &h.prevLastFrame, &h.first, &h.nonce} {
		*n = binary.BigEndian.Uint64(b[4+8*i:])
	}
	return h, h.number != 0
}

func newNonce() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:])
}

// frameSum returns the checksum of a frame.
func frameSum(nonce, seq uint64, payload []byte) uint32 {
	var head [16]byte
	binary.BigEndian.PutUint64(head[:], nonce)
	binary.BigEndian.PutUint64(head[8:], seq)
	return crc32.Update(crc32.Checksum(head[:], castagnoli), castagnoli, payload)
}

// sealFrame fills in the header of a frame, whose payload starts at
// frameHeaderBytes.
func sealFrame(frame []byte, nonce, seq uint64) {
	payload := frame[frameHeaderBytes:]
	binary.BigEndian.PutUint32(frame, uint32(len(payload)))
	binary.BigEndian.PutUint32(frame[4:], frameSum(nonce, seq, payload))
	binary.BigEndian.PutUint64(frame[8:], seq)
}

// write appends a sealed frame.
func (seg *segment) write(frame []byte) error {
	if _, err := seg.file.WriteAt(frame, seg.end); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	seg.end += int64(len(frame))
	seg.size = max(seg.size, seg.end)
	seg.dirty = true
	return nil
}

// sync makes all frames durable.
func (seg *segment) sync() error {
	if err := seg.file.SyncData(); err != nil {
		return fmt.Errorf("sync log: %w", err)
	}
	seg.dirty = false
	return nil
}

// frameReader reads the frames of a segment from the start.
type frameReader struct {
	in     io.Reader
	header segmentHeader
	// offset and next are the offset and the number of the next frame.
	offset int64
	next   uint64
	// payload is a buffer that is reused for each frame.
	payload []byte
}

// frames returns a reader for the frames of the segment.
func (seg *segment) frames() *frameReader {
	in := io.NewSectionReader(seg.file, segmentHeaderBytes, math.MaxInt64-segmentHeaderBytes)
	return &frameReader{in: bufio.NewReaderSize(in, zeroChunkBytes), header: seg.header, offset: segmentHeaderBytes, next: seg.header.first}
}

// read returns the next frame and the position of its payload. The payload is
// valid until the next call. ok is false at the end of the segment, that is, if
// the next frame is not intact or does not have the next number.
func (r *frameReader) read() (seq uint64, payload []byte, offset int64, ok bool, err error) {
	var head [frameHeaderBytes]byte
	if filled, err := readFull(r.in, head[:]); !filled {
		return 0, nil, 0, false, err
	}
	length := int(binary.BigEndian.Uint32(head[:]))
	seq = binary.BigEndian.Uint64(head[8:])
	if seq != r.next || length > frameBytesMax {
		return 0, nil, 0, false, nil
	}
	r.payload, err = readGrowing(r.in, r.payload[:0], length)
	if err != nil || len(r.payload) < length {
		return 0, nil, 0, false, err
	}
	if frameSum(r.header.nonce, seq, r.payload) != binary.BigEndian.Uint32(head[4:]) {
		return 0, nil, 0, false, nil
	}
	offset = r.offset + frameHeaderBytes
	r.offset = offset + int64(length)
	r.next++
	return seq, r.payload, offset, true, nil
}

// readFull fills b. If the file ends first, filled is false and err is nil.
func readFull(in io.Reader, b []byte) (filled bool, err error) {
	_, err = io.ReadFull(in, b)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return false, nil
	}
	return err == nil, err
}

// readGrowing appends length bytes to b, or as many as there are. It allocates
// memory only as data arrives, because length may be damaged.
func readGrowing(in io.Reader, b []byte, length int) ([]byte, error) {
	for len(b) < length {
		n := min(length-len(b), zeroChunkBytes)
		start := len(b)
		if cap(b)-start < n {
			b = append(make([]byte, 0, max(2*cap(b), start+n)), b...)
		}
		b = b[:start+n]
		if filled, err := readFull(in, b[start:]); !filled {
			return b[:start], err
		}
	}
	return b, nil
}

// makeSegment durably creates a zero-filled file of the given size. Before each chunk, it calls the function pause with
// the time that the previous chunk took, and it gives up if pause returns an error.
func makeSegment(fs vfs.FS, name string, size int64, pause func(chunkTime time.Duration) error) (_ *segment, err error) {
	file, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", name, err)
	}
	zeros := make([]byte, min(size, zeroChunkBytes))
	chunkStart := time.Now()
	for written := int64(0); written < size && err == nil; written += int64(len(zeros)) {
		err = pause(time.Since(chunkStart))
		if err == nil {
			chunkStart = time.Now()
			_, err = file.Write(zeros[:min(int64(len(zeros)), size-written)])
		}
		if err == nil {
			// Sync each chunk, because one large sync would delay the syncs of the log.
			err = file.SyncData()
		}
	}
	if err == nil {
		err = file.Sync()
	}
	err = errors.Join(err, file.Close())
	if err != nil {
		return nil, fmt.Errorf("write %s: %w", name, err)
	}
	if err := disk.SyncDir(fs, fs.PathDir(name)); err != nil {
		return nil, err
	}
	return openSegment(fs, name)
}

// openSegment opens a file and reads its header.
func openSegment(fs vfs.FS, name string) (*segment, error) {
	file, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	info, err := file.Stat()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("stat %s: %w", name, err), file.Close())
	}
	seg := &segment{name: name, file: file, size: info.Size(), end: segmentHeaderBytes}
	b := make([]byte, segmentHeaderBytes)
	n, err := file.ReadAt(b, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, errors.Join(fmt.Errorf("read %s: %w", name, err), file.Close())
	}
	seg.header, _ = decodeSegmentHeader(b[:n])
	return seg, nil
}
