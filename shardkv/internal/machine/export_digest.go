package machine

import (
	"fmt"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Export is what a replica has in memory for a shard that is exporting or handed off.
type Export struct {
	// scan computes the digest of the copy at the start of the export. It is nil until the scan is created.
	scan *DigestScan
	// delta is the change of the digest since the scan took its view.
	delta CopyDigest
	// cleared is true if all keys were cleared after the scan took its view, so that the scan's sum of keys is
	// obsolete.
	cleared bool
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

// DigestScan computes the digest of a shard's copy from a view. It may run while entries are
// applied.
type DigestScan struct {
	view   *statestore.View
	Shard  shardmap.ShardID
	inc    Incarnation
	result atomic.Pointer[CopyDigest]
	// stopped asks Run to stop early.
	stopped atomic.Bool
	// failed is true if the view could not be read, or if the result was discarded.
	failed atomic.Bool
}

// newScans creates a DigestScan for each export that has none.
func (m *Machine) newScans() (scans []*DigestScan, err error) {
	for _, sh := range m.sortedShards {
		if sh.export == nil || sh.export.scan != nil {
			continue
		}
		view, err := m.replica.View()
		if err != nil {
			return scans, err
		}
		sh.export.scan = &DigestScan{view: view, Shard: sh.ID, inc: sh.Incarnation}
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

// Run computes the digest and closes the view.
func (s *DigestScan) Run() error {
	defer s.view.Close()
	d, err := DigestCopy(s.view, s.Shard, s.inc, s.stopped.Load)
	if err != nil {
		s.failed.Store(true)
		return fmt.Errorf("shard %d: %w", s.Shard, err)
	}
	if s.stopped.Load() {
		return nil
	}
	s.result.Store(&d)
	return nil
}
