package logstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
)

// FlushState makes the state machine of a replica durable, and returns the index through which it has applied the log.
type FlushState func(context.Context, raft.ReplicaKey) (raft.Index, error)

// Files lists the files that the next Open will read, so that they can be checked for damage. A check repairs what it
// can; see "Damage" in the package documentation. It calls flush if it has to compact a log.
func (s *Store) Files(ctx context.Context, flush FlushState) ([]filecheck.File, error) {
	files := []filecheck.File{
		filecheck.Format(s.claim, s.options.FS, s.options.Dir),
		s.sideFile("votes", s.votes.check, s.votes.rewrite),
		s.sideFile("evidence", s.checkEvidence, s.rewriteEvidence),
	}
	err := s.changeWithin(ctx, func(*turn) error {
		// A free file stays in the chain of segments until it is reused, so Open reads it too.
		for _, g := range slices.Concat(s.files.free, s.files.used) {
			if g.header.number == 0 {
				continue
			}
			written := writtenSegment{store: s, flush: flush, segment: g, header: g.header, end: g.end, damaged: g.damaged.Load()}
			files = append(files, filecheck.File{Path: g.name, Bytes: g.end, Suspect: written.damaged, Check: written.check})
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
func (s *Store) readFailed(g *segment, err error) {
	if s.options.OnDamage == nil || !filecheck.IsDamage(err) {
		s.stop.Fail(err)
		return
	}
	if !g.damaged.Swap(true) {
		s.log.Error("entries of the log are damaged", "file", g.name, "err", err)
	}
	s.options.OnDamage()
}

// sideFile describes the votes or evidence file for Files. The check runs on the writer, which rewrites the file from
// memory if it is damaged.
func (s *Store) sideFile(name string, check, rewrite func() error) filecheck.File {
	return filecheck.File{Path: s.sidePath(name), Check: func(ctx context.Context, _ filecheck.Meter) (filecheck.Finding, error) {
		var found filecheck.Finding
		err := s.changeWithin(ctx, func(t *turn) error {
			found = filecheck.Repair(check(), func() error {
				t.failure = cmp.Or(t.failure, rewrite())
				return t.failure
			})
			return nil
		})
		if err != nil {
			return filecheck.Finding{}, err
		}
		return found, nil
	}}
}

// check compares the file on the disk with what was written.
func (v *votesFile) check() error {
	text, err := filecheck.ReadSmall(v.fs, v.name, v.size+1)
	if err != nil {
		return err
	}
	stored := newVotesState()
	if err := stored.parse(text); err != nil {
		return err
	}
	if stored.number != v.state.number {
		return fmt.Errorf("the votes file ends at record %d instead of %d", stored.number, v.state.number)
	}
	return nil
}

// checkEvidence checks the slot that was written last. The next write replaces the other one.
func (s *Store) checkEvidence() error {
	k := s.evidence
	k.fileMu.Lock()
	defer k.fileMu.Unlock()
	text, err := filecheck.ReadSmall(s.options.FS, s.sidePath("evidence"), 2*evidenceSlotBytes)
	if err != nil {
		return err
	}
	if len(text) == 2*evidenceSlotBytes {
		if counter, _, ok := decodeEvidence(text[k.file.counter%2*evidenceSlotBytes:]); ok && counter == k.file.counter {
			return nil
		}
	}
	return errors.New("the evidence file is damaged")
}

func (s *Store) rewriteEvidence() error {
	k := s.evidence
	k.fileMu.Lock()
	defer k.fileMu.Unlock()
	file, err := writeEvidence(s.options.FS, s.sidePath("evidence"), k.file.counter, k.current())
	if err != nil {
		return err
	}
	old := k.file
	k.file = file
	return old.close()
}

// writtenSegment records the state of a segment at the time when Files listed it. The writer may reuse the file at any
// time afterwards.
type writtenSegment struct {
	store   *Store
	flush   FlushState
	segment *segment
	header  segmentHeader
	end     int64
	damaged bool
}

func (w writtenSegment) check(ctx context.Context, meter filecheck.Meter) (_ filecheck.Finding, ended error) {
	cause := w.read(func(bytes int) error {
		ended = cmp.Or(ended, meter(bytes))
		return ended
	})
	if cause == nil || ended != nil {
		return filecheck.Finding{}, ended
	}
	var current bool
	err := w.store.changeWithin(ctx, func(*turn) error {
		current = w.store.files.has(w.segment) && w.segment.header == w.header
		if current && filecheck.IsDamage(cause) {
			w.segment.damaged.Store(true)
		}
		return nil
	})
	if err != nil || !current {
		return filecheck.Finding{}, err
	}
	return filecheck.Repair(cause, func() error { return w.store.rescue(ctx, w.segment, w.flush) }), nil
}

// read opens the file by its name, as the next Open will, and verifies its header and frames.
func (w writtenSegment) read(meter filecheck.Meter) error {
	file, err := w.store.options.FS.Open(w.segment.name)
	if err != nil {
		return err
	}
	defer file.Close()
	stored := &segment{file: filecheck.Uncached(file, meter), header: w.header}
	text := make([]byte, segmentHeaderBytes)
	if _, err := stored.file.ReadAt(text, 0); err != nil {
		return fmt.Errorf("read the header: %w", err)
	}
	if header, _ := decodeSegmentHeader(text); header != w.header {
		return errors.New("the header of the segment is damaged")
	}
	for frames := stored.frames(); frames.at < w.end; {
		if _, _, _, ok, err := frames.read(); !ok {
			return cmp.Or(err, fmt.Errorf("frame %d at offset %d is damaged", frames.next, frames.at))
		}
	}
	if w.damaged {
		return errors.New("an earlier read of the segment has failed")
	}
	return nil
}
