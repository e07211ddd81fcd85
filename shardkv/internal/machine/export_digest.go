package machine

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Export keeps the digest (checksum) of a shard that is moving out of this group, so that the source's replicas and the
// target can check that they have the same data. The digest is the result of one background scan, plus the changes since. A
// mark is a log entry at which the replicas remember their digests, to compare them. An Export exists only in memory.
type Export struct {
	// scan computes the digest of the copy at the start of the export. It is nil until the scan is created.
	scan *DigestScan
	// delta is the change of the digest since the scan took its view.
	delta CopyDigest
	// cleared is true if all keys were cleared after the scan took its view, so that the scan's sum of keys is
	// obsolete.
	cleared bool
	// MarkIndex is the index of the last BeginExport, first or repeated. It is 0 if the scan took its view after that entry,
	// and may have seen later changes. The field mark is the export as it was at that entry.
	MarkIndex raft.Index
	mark      *Export
	// HandOffTerm is the term in which HandOff was proposed. It is 0 if the replica was restored
	// after HandOff.
	HandOffTerm raft.Term
	// writtenBytes is the total size of the values that were written during the export. It is not stored, so it counts
	// only what this replica has applied since it was restored.
	writtenBytes int64
}

// Failed reports whether the DigestScan could not read the copy, or its digest was discarded. A new scan starts when the
// group commits its next entry.
func (x *Export) Failed() bool { return x.scan != nil && x.scan.failed.Load() }

// DiscardDigest discards the digest, as if its DigestScan had failed.
func (x *Export) DiscardDigest() {
	if x.scan != nil {
		x.scan.failed.Store(true)
		x.scan.Stop()
	}
}

// Digest returns the current digest of the copy. It returns false until a DigestScan has succeeded.
func (x *Export) Digest() (CopyDigest, bool) {
	if x == nil || x.scan == nil || x.Failed() {
		return CopyDigest{}, false
	}
	scanDigest := x.scan.result.Load()
	if scanDigest == nil {
		return CopyDigest{}, false
	}
	d := *scanDigest
	if x.cleared {
		d.Keys = Sum{}
	}
	return d.plus(x.delta), true
}

// Scan returns the scan on which the digest rests, or nil if none could be created.
func (x *Export) Scan() *DigestScan { return x.scan }

// setMark keeps the digest as it is at the given entry. The scan need not have ended.
func (x *Export) setMark(index raft.Index) {
	x.mark = &Export{scan: x.scan, delta: x.delta, cleared: x.cleared}
	x.MarkIndex = index
}

// noteChange must be called with each change of the copy.
func (x *Export) noteChange() {
	if x.scan == nil {
		x.MarkIndex = 0
	}
}

// DigestAt returns the digest that the copy had at an index, which must be that of the last mark or of HandOff. Replicas
// with equal data return the same digest. It returns false for any other index, until a DigestScan has succeeded, and if
// the copy changed between the mark and the start of that scan.
func (x *ExportStatus) DigestAt(index raft.Index) (CopyDigest, bool) {
	switch {
	case x.Record.State == ShardHandedOff && index == x.Record.HandOffIndex:
		return x.Export.Digest()
	case index == x.Export.MarkIndex && index != 0:
		return x.Export.mark.Digest()
	}
	return CopyDigest{}, false
}

// DigestScan computes the digest of a shard's copy from a view. It may run while entries are
// applied.
type DigestScan struct {
	view   *statestore.View
	Shard  shardmap.ShardID
	record ShardRecord
	result atomic.Pointer[CopyDigest]
	// IsAwaited tells the goroutine that runs the scan that the catch-up of the move needs the result.
	IsAwaited atomic.Bool
	// IsReportedStalled is set by whoever has logged that the scan makes no progress.
	IsReportedStalled atomic.Bool
	// records counts the records that Run has read.
	records atomic.Int64
	// ended is closed when Run returns.
	ended chan struct{}
	// stopped asks Run to stop early.
	stopped atomic.Bool
	// failed is true if the view could not be read, or if the result was discarded.
	failed atomic.Bool

	mu sync.Mutex // mu guards the fields below.
	// seenRecords is the value of records at the last call of IdleTime, and seenAt is when a call first saw that value.
	seenRecords int64
	seenAt      time.Time
}

// newScans creates a DigestScan for each export that has none.
func (m *Machine) newScans() (scans []*DigestScan, err error) {
	for _, sh := range m.sortedShards {
		if sh.export == nil || sh.export.scan != nil {
			continue
		}
		view, err := m.replica.ScanView()
		if err != nil {
			return scans, err
		}
		sh.export.scan = &DigestScan{view: view, Shard: sh.ID, record: sh.ShardRecord, ended: make(chan struct{})}
		// If the mark is still valid, the view has the copy as it was there.
		sh.export.setMark(sh.export.MarkIndex)
		scans = append(scans, sh.export.scan)
	}
	return scans, nil
}

// retryScans discards scans that have failed, so that newScans replaces them. A copy with unreadable records has to be
// repaired first, because each entry would otherwise start a scan that fails again.
func (m *Machine) retryScans() {
	for _, sh := range m.possiblyMovingShards() {
		if sh.export != nil && sh.export.scan != nil && sh.export.scan.failed.Load() && !HasUnreadableKeys(m.replica, sh.ID) {
			sh.export = &Export{HandOffTerm: sh.export.HandOffTerm, writtenBytes: sh.export.writtenBytes}
			m.needsDigestScan = true
		}
	}
}

// endScan stops the scan of a shard whose export has ended.
func (sh *Shard) endScan() {
	if sh.export != nil && sh.export.scan != nil {
		sh.export.scan.Stop()
	}
}

// Stop makes Run return soon, without a result.
func (s *DigestScan) Stop() { s.stopped.Store(true) }

// Ended returns a channel that is closed when Run has returned.
func (s *DigestScan) Ended() <-chan struct{} { return s.ended }

// IdleTime returns for how long the scan has read nothing, as far as the calls of this method have shown. It returns 0
// once Run has returned.
func (s *DigestScan) IdleTime(now time.Time) time.Duration {
	select {
	case <-s.ended:
		return 0
	default:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if records := s.records.Load(); records != s.seenRecords || s.seenAt.IsZero() {
		s.seenRecords = records
		s.seenAt = now
	}
	return now.Sub(s.seenAt)
}

var errScanStopped = errors.New("the scan was stopped")

// Run computes the digest and closes the view. It must be called once. It passes the size of each record to the function
// onRead, which may sleep to slow the scan down, and may be nil.
func (s *DigestScan) Run(onRead func(bytes int)) error {
	defer close(s.ended)
	defer s.view.Close()
	d, err := DigestCopy(s.view, s.Shard, &s.record, func(bytes int) error {
		if s.stopped.Load() {
			return errScanStopped
		}
		s.records.Add(1)
		if onRead != nil {
			onRead(bytes)
		}
		return nil
	})
	switch {
	case s.stopped.Load():
	case err != nil:
		s.failed.Store(true)
		return fmt.Errorf("shard %d: %w", s.Shard, err)
	default:
		s.result.Store(&d)
	}
	return nil
}
