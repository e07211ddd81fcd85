package statestore

import (
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// featureLevel is the feature level that a store is prepared for.
type featureLevel struct {
	claim *disk.Claim
	stop  *disk.Stop
	// allowsBlobs is true from feature level 5 on. Older releases would panic if a blob file were damaged, or if the disk
	// became full while one is written.
	allowsBlobs atomic.Bool
}

func newFeatureLevel(claim *disk.Claim, stop *disk.Stop) *featureLevel {
	l := &featureLevel{claim: claim, stop: stop}
	l.follow()
	return l
}

func (l *featureLevel) current() uint32 { return l.claim.Level() }

// prepare raises the level durably.
func (l *featureLevel) prepare(level uint32) error {
	defer l.follow()
	return l.stop.Prepare(l.claim, level)
}

// follow enables the features that the store's feature level allows.
func (l *featureLevel) follow() {
	if l.current() >= protocol.Level5 {
		l.allowsBlobs.Store(true)
	}
}
