package node

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/recopy"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// stores are the node's data on disk.
type stores struct {
	cache     *pebble.Cache
	diskSpace *diskSpace
	// log stores the Raft logs of all groups and the node's identity.
	log *logstore.Store
	// states stores the data of all state machines.
	states *statestore.Store

	// checker reads the files of both stores to find damage.
	checker *filecheck.Checker
	// logDamaged signals that a read of the log has found damage that the checker has not
	// seen yet.
	logDamaged chan struct{}
}

// openStores opens the log and the state machines' data. The state store keeps at most
// filesMax tables open.
func (n *Node) openStores(filesMax int) error {
	s := &n.stores
	s.cache = n.options.Cache
	keyCacheSize := 0 // With a shared block cache, the key cache keeps the store's small default.
	if s.cache == nil {
		keyCacheSize = keyCacheBytes(n.admission.Budget())
		s.cache = newBlockCache(n.admission)
	} else {
		s.cache.Ref()
	}
	baseFS := n.env.disk()
	s.diskSpace = openDiskSpace(baseFS, n.options.DataDir, n.logger)
	fs := s.diskSpace.space.FS(baseFS)
	s.logDamaged = make(chan struct{}, 1)
	var err error
	s.log, err = logstore.Open(logstore.Options{
		Dir:          filepath.Join(n.options.DataDir, datadir.LogDir),
		FS:           fs,
		Logger:       n.logger,
		OnFatal:      n.storeFailed,
		Metrics:      n.metrics,
		SegmentBytes: logSegmentBytes,
		OnDamage:     s.alarmChecker,
		Applied:      datadir.AppliedIndexReader(fs, n.options.DataDir),
	})
	if err != nil {
		return n.explainOpenError(err)
	}
	n.damage = findings.Open(n.options.DataDir, n.logger)
	stateOptions := statestore.Options{
		Dir:     filepath.Join(n.options.DataDir, datadir.StateDir),
		FS:      fs,
		Cache:   s.cache,
		Logger:  n.logger,
		OnFatal: n.storeFailed,

		MemTableBytes: uint64(memTableBytes(n.admission.Budget())),
		HotBytes:      keyCacheSize,
		Cores:         n.options.Cores,
		OpenFilesMax:  filesMax,
		OnDamage:      n.replicaDamaged,
		Replicas:      func() []raft.ReplicaKey { return datadir.Replicas(s.log) },
		OnMended: func(key raft.ReplicaKey) {
			if host := n.host.Load(); host != nil {
				host.Damaged(key)
			}
		},
		OnFlushed: func() {
			if host := n.host.Load(); host != nil {
				host.Flushed()
			}
		},
	}
	direct := newConns(n.security.credentials(), n.env.dialOptions(), nil /* no relays */)
	s.states, err = recopy.Open(n.life.ctx, recopy.Options{States: stateOptions, Log: s.log, Dial: direct.get,
		OnProblem: func(p filecheck.Problem) { n.damage.NoteFileProblem(p, true /* isNewDamage */) }})
	direct.close()
	if err != nil {
		return n.explainOpenError(err)
	}
	if n.options.Cache == nil {
		n.admission.FollowBudget(func(b admit.Budget) { s.states.SetHotBytes(keyCacheBytes(b)) })
	}
	if err := n.openLevels(); err != nil {
		return n.explainOpenError(err)
	}
	n.damage.RecordMissed(s.states, datadir.Replicas(s.log))
	n.damage.RecordLogRepair(s.log.Mended())
	s.diskSpace.storesOpened()
	n.life.running.Go(n.watchDiskSpace)
	go s.reclaim(n.life.ctx, n.logger)
	return nil
}

// close closes the stores that are open.
func (s *stores) close() error {
	var errs []error
	if s.states != nil {
		errs = append(errs, s.states.Close())
	}
	if s.log != nil {
		errs = append(errs, s.log.Close())
	}
	if s.cache != nil {
		s.cache.Unref()
	}
	return errors.Join(errs...)
}

// explainOpenError adds the data dir to the error of a store that could not be opened. If
// the store is damaged, it says what to do.
func (n *Node) explainOpenError(err error) error {
	if errors.Is(err, raft.ErrNewerVersion) {
		return n.explainStoreError(err)
	}
	if errors.As(err, new(*logstore.DamagedError)) || errors.As(err, new(*statestore.DamagedError)) {
		err = fmt.Errorf("%w. If other nodes have the data, run `flotilla node remove %s`, move the data directory away, "+
			"and start the node with --join", err, n.options.Name)
	}
	return datadir.WrapError(n.options.DataDir, err)
}

// explainStoreError adds the data dir to an error about damaged data, because Pebble names only a
// file number. If the data needs a newer version, it says what to do.
func (n *Node) explainStoreError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNewerVersion):
		return fmt.Errorf("data dir %s needs a newer version of flotilla: start that version again, the data is intact: %w", n.options.DataDir, err)
	case statestore.IsDamage(err):
		return fmt.Errorf("data dir %s is damaged: %w", n.options.DataDir, err)
	}
	return err
}

// replicaDamaged is the state store's callback when it has marked a replica as damaged. A replica that
// starts later finds the mark by itself.
func (n *Node) replicaDamaged(key raft.ReplicaKey) {
	host := n.host.Load() // Until there is a host, the store may still be opening.
	n.damage.ReplicaDamaged(key, host != nil && n.stores.states.Replica(key).Different())
	if host != nil {
		host.Damaged(key)
	}
}
