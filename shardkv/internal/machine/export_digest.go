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
	// base computes the digest of the copy at the start of the export. It is nil until the scan is created.
	base *DigestScan
	// since is the change of the digest since base took its view.
	since CopyDigest
	// cleared is true if all keys were cleared after base took its view, so that its sum of keys is obsolete.
	cleared bool
	// HandedIn is the term in which HandOff was proposed. It is 0 if the replica was restored
	// after HandOff.
	HandedIn raft.Term
}

// Failed reports whether the DigestScan could not read the copy. The next entry of the move starts a new scan.
func (x *Export) Failed() bool { return x.base != nil && x.base.failed.Load() }

// Distrust discards the digest, as if its DigestScan had failed.
func (x *Export) Distrust() {
	if x.base != nil {
		x.base.failed.Store(true)
		x.base.Stop()
	}
}

// Digest is the digest of the copy as it is now. It returns false until the DigestScan is done.
func (x *Export) Digest() (CopyDigest, bool) {
	if x == nil || x.base == nil || x.Failed() {
		return CopyDigest{}, false
	}
	base := x.base.result.Load()
	if base == nil {
		return CopyDigest{}, false
	}
	d := *base
	if x.cleared {
		d.Keys = Sum{}
	}
	return d.plus(x.since), true
}

// DigestScan computes the digest of a shard's copy from a view. It may run while entries are
// applied.
type DigestScan struct {
	view   *statestore.View
	Shard  shardmap.ShardID
	inc    Incarnation
	result atomic.Pointer[CopyDigest]
	// ended asks Run to stop early.
	ended atomic.Bool
	// failed is true if the view could not be read, or if the result was discarded.
	failed atomic.Bool
}

// newScans creates a DigestScan for each export that has none.
func (m *Machine) newScans() (scans []*DigestScan, err error) {
	for _, sh := range m.order {
		if sh.export == nil || sh.export.base != nil {
			continue
		}
		view, err := m.replica.View()
		if err != nil {
			return scans, err
		}
		sh.export.base = &DigestScan{view: view, Shard: sh.ID, inc: sh.Incarnation}
		scans = append(scans, sh.export.base)
	}
	return scans, nil
}

// retryScans gives up scans that have failed, so that newScans replaces them.
func (m *Machine) retryScans() {
	for _, sh := range m.mayMove() {
		if sh.export != nil && sh.export.base != nil && sh.export.base.failed.Load() {
			sh.export = &Export{HandedIn: sh.export.HandedIn}
			m.exports = true
		}
	}
}

// endScan stops the scan of a shard whose export has ended.
func (sh *Shard) endScan() {
	if sh.export != nil && sh.export.base != nil {
		sh.export.base.Stop()
	}
}

// Stop makes Run return soon, without a result.
func (s *DigestScan) Stop() { s.ended.Store(true) }

// Run computes the digest and closes the view.
func (s *DigestScan) Run() error {
	defer s.view.Close()
	d, err := DigestCopy(s.view, s.Shard, s.inc, s.ended.Load)
	if err != nil {
		s.failed.Store(true)
		return fmt.Errorf("shard %d: %w", s.Shard, err)
	}
	if s.ended.Load() {
		return nil
	}
	s.result.Store(&d)
	return nil
}
