package logstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
)

// flushState makes the state machine of a replica durable, and returns the index through which it has applied the log.
type flushState func(context.Context, raft.ReplicaKey) (raft.Index, error)

// Files lists the files that the next Open will read, so that they can be checked for damage. They are the format file, the
// log's files (segments), and two side files: votes, a second copy of terms and votes, and evidence, which says how far the
// log was synced. A check rewrites a damaged side file. It rescues a damaged segment: it copies the needed entries out and
// deletes the file. It calls the function flush if it has to compact a log for that.
func (s nodeStore) Files(ctx context.Context, flush flushState) ([]filecheck.File, error) {
	files := []filecheck.File{
		filecheck.FormatFile(s.claim, s.options.FS, s.options.Dir),
		s.sideFile("votes", s.votes.check, s.votes.rewrite),
		s.sideFile("evidence", s.checkEvidence, s.rewriteEvidence),
	}
	err := s.changeWithin(ctx, func(*turn) error {
		// A free file stays in the chain of segments until it is reused, so Open reads it too.
		for _, seg := range slices.Concat(s.files.free, s.files.used) {
			if seg.header.number == 0 {
				continue
			}
			listing := listedSegment{store: s.Store, flush: flush, segment: seg, header: seg.header, end: seg.end, damaged: seg.damaged.Load()}
			files = append(files, filecheck.File{Path: seg.name, Bytes: seg.end, Suspect: listing.damaged, Check: listing.check})
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return files, nil
}

// readFailed handles a failed read of a segment. If the cause is damage and Options.OnDamage is set, it marks the
// segment and notifies the owner. Otherwise it stops the store.
func (s *Store) readFailed(seg *segment, err error) {
	if s.options.OnDamage == nil || !filecheck.IsDamage(err) {
		s.stop.Fail(err)
		return
	}
	if !seg.damaged.Swap(true) {
		s.log.Error("entries of the log are damaged", "file", seg.name, "err", err)
	}
	s.options.OnDamage()
}

// sideFile returns the element of Files for the votes file or the evidence
// file. Its check runs on the writer's goroutine, and rewrites the file from
// memory if it is damaged.
func (s *Store) sideFile(name string, check, rewrite func() error) filecheck.File {
	return filecheck.File{Path: s.sidePath(name), Check: func(ctx context.Context, _ filecheck.Meter) (filecheck.Finding, error) {
		var finding filecheck.Finding
		err := s.changeWithin(ctx, func(t *turn) error {
			finding = filecheck.Repair(check(), func() error {
				t.failure = cmp.Or(t.failure, rewrite())
				return t.failure
			})
			return nil
		})
		if err != nil {
			return filecheck.Finding{}, err
		}
		return finding, nil
	}}
}

// check compares the file on the disk with what was written.
func (v *votesFile) check() error {
	data, err := filecheck.ReadSmall(v.fs, v.name, v.size+1)
	if err != nil {
		return err
	}
	stored := newVotesState()
	if err := stored.parse(data); err != nil {
		return err
	}
	if stored.number != v.state.number {
		return fmt.Errorf("the votes file ends at record %d instead of %d", stored.number, v.state.number)
	}
	return nil
}

// checkEvidence checks the slot that was written last. The next write replaces the other one.
func (s *Store) checkEvidence() error {
	writer := s.evidence
	writer.fileMu.Lock()
	defer writer.fileMu.Unlock()
	data, err := filecheck.ReadSmall(s.options.FS, s.sidePath("evidence"), 2*evidenceSlotBytes)
	if err != nil {
		return err
	}
	if len(data) == 2*evidenceSlotBytes {
		if counter, _, ok := decodeEvidence(data[writer.file.counter%2*evidenceSlotBytes:]); ok && counter == writer.file.counter {
			return nil
		}
	}
	return errors.New("the evidence file is damaged")
}

func (s *Store) rewriteEvidence() error {
	writer := s.evidence
	writer.fileMu.Lock()
	defer writer.fileMu.Unlock()
	file, err := writeEvidence(s.options.FS, s.sidePath("evidence"), writer.file.counter, writer.current())
	if err != nil {
		return err
	}
	old := writer.file
	writer.file = file
	return old.close()
}

// listedSegment records the state of a segment at the time when Files listed it. The writer may reuse the file at any
// time afterwards.
type listedSegment struct {
	store   *Store
	flush   flushState
	segment *segment
	header  segmentHeader
	end     int64
	damaged bool
}

func (w listedSegment) check(ctx context.Context, meter filecheck.Meter) (_ filecheck.Finding, meterErr error) {
	cause := w.read(func(bytes int) error {
		meterErr = cmp.Or(meterErr, meter(bytes))
		return meterErr
	})
	if cause == nil || meterErr != nil {
		return filecheck.Finding{}, meterErr
	}
	var stillListed bool
	err := w.store.changeWithin(ctx, func(*turn) error {
		stillListed = w.store.files.exists(w.segment) && w.segment.header == w.header
		if stillListed && filecheck.IsDamage(cause) {
			w.segment.damaged.Store(true)
		}
		return nil
	})
	if err != nil || !stillListed {
		return filecheck.Finding{}, err
	}
	return filecheck.Repair(cause, func() error { return w.store.rescue(ctx, w.segment, w.flush) }), nil
}

// read opens the file by its name, as the next Open will, and verifies its header and frames.
func (w listedSegment) read(meter filecheck.Meter) error {
	file, err := w.store.options.FS.Open(w.segment.name)
	if err != nil {
		return err
	}
	defer file.Close()
	stored := &segment{file: filecheck.Uncached(file, meter), header: w.header}
	data := make([]byte, segmentHeaderBytes)
	if _, err := stored.file.ReadAt(data, 0); err != nil {
		return fmt.Errorf("read the header: %w", err)
	}
	if header, _ := decodeSegmentHeader(data); header != w.header {
		return errors.New("the header of the segment is damaged")
	}
	for frames := stored.frames(); frames.offset < w.end; {
		if _, _, _, ok, err := frames.read(); !ok {
			return cmp.Or(err, fmt.Errorf("frame %d at offset %d is damaged", frames.next, frames.offset))
		}
	}
	if w.damaged {
		return errors.New("an earlier read of the segment has failed")
	}
	return nil
}
