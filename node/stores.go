package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/node/internal/archives"
	"github.com/flotilla-kv/flotilla/node/internal/connpool"
	"github.com/flotilla-kv/flotilla/node/internal/diskspace"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/memory"
	"github.com/flotilla-kv/flotilla/node/internal/probation"
	"github.com/flotilla-kv/flotilla/node/internal/recopy"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// stores are the node's data on disk.
type stores struct {
	cache     *pebble.Cache
	diskSpace *diskspace.Disk
	anchor    *datadir.Anchor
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
		keyCacheSize = memory.KeyCacheBytes(n.admission.Budget())
		s.cache = memory.NewBlockCache(n.admission)
	} else {
		s.cache.Ref()
	}
	baseFS := n.env.disk()
	s.diskSpace = diskspace.Open(baseFS, n.options.DataDir, n.logger)
	s.anchor = datadir.NewAnchor(n.options.DataDir, n.fail)
	fs := s.diskSpace.Space().FS(s.anchor.FS(baseFS))
	s.logDamaged = make(chan struct{}, 1)
	var err error
	s.log, err = logstore.Open(logstore.Options{
		Dir:          filepath.Join(n.options.DataDir, datadir.LogDir),
		FS:           fs,
		Logger:       n.logger,
		OnFatal:      n.storeFailed,
		Metrics:      syncObservers{n.metrics, n.pacer},
		SegmentBytes: archives.LogSegmentBytes,
		OnDamage:     s.alarmChecker,
		Applied:      datadir.AppliedIndexReader(fs, n.options.DataDir),
	})
	if err != nil {
		return explainOpenError(err, n.options.DataDir, n.options.Name)
	}
	n.damage = findings.Open(n.options.DataDir, n.logger)
	stateOptions := statestore.Options{
		Dir:     filepath.Join(n.options.DataDir, datadir.StateDir),
		FS:      fs,
		Cache:   s.cache,
		Logger:  n.logger,
		OnFatal: n.storeFailed,

		MemTableBytes: uint64(memory.MemTableBytes(n.admission.Budget())),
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
	direct := connpool.New(n.security.Credentials(), n.dialOptions(), nil /* no relays */)
	s.states, err = recopy.Open(n.life.ctx, recopy.Options{States: stateOptions, Log: s.log, Dial: direct.Get,
		OnProblem: func(p filecheck.Problem) { n.damage.NoteFileProblem(p, true /* isNewDamage */) }})
	direct.Close()
	if err != nil {
		return explainOpenError(err, n.options.DataDir, n.options.Name)
	}
	if n.options.Cache == nil {
		n.admission.FollowBudget(func(b admit.Budget) { s.states.SetHotBytes(memory.KeyCacheBytes(b)) })
	}
	n.levels, err = s.openLevels()
	if err != nil {
		return explainOpenError(err, n.options.DataDir, n.options.Name)
	}
	n.damage.RecordMissed(s.states, datadir.Replicas(s.log))
	n.damage.RecordLogRepair(s.log.Mended())
	s.diskSpace.StoresOpened()
	n.life.run(func(ctx context.Context) {
		s.diskSpace.Watch(ctx, func(level disk.Level) {
			if host := n.host.Load(); host != nil { // The host opens after n.groupSpace.
				n.groupSpace.Update(host, level)
			}
		})
	})
	go s.diskSpace.Reclaim(n.life.ctx, s.log, s.states, n.logger)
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

// replicaDamaged is the state store's callback when it has marked a replica as damaged. A replica that
// starts later finds the mark by itself.
func (n *Node) replicaDamaged(key raft.ReplicaKey) {
	host := n.host.Load() // Until there is a host, the store may still be opening.
	n.damage.ReplicaDamaged(key, host != nil && n.stores.states.Replica(key).Different())
	if host != nil {
		host.Damaged(key)
	}
}

// storeFailed is called when a store has stopped.
func (n *Node) storeFailed(err error) {
	if filecheck.IsDamage(err) {
		probation.MarkDiskError(n.options.DataDir, n.logger)
	}
	n.fail(err)
}

// openFileCheck starts the background check, which is idle until it gets a period. The stores and the
// record of failures must be open.
func (n *Node) openFileCheck() {
	n.stores.checker = filecheck.New(filecheck.Options{
		FS:        disk.Private(vfs.Default),
		Path:      filepath.Join(n.options.DataDir, datadir.CheckedFile),
		Logger:    n.logger,
		List:      datadir.FileLister(n.stores.log, n.stores.states),
		Alarm:     n.stores.logDamaged,
		OnProblem: n.damage.NoteFileProblem,
		Pacer:     n.pacer,
	})
	n.life.running.Go(func() { n.stores.checker.Run(n.life.ctx) })
}

// syncObservers passes the syncs of the log to the metrics and to the pacer.
type syncObservers struct {
	metrics logstore.Metrics
	pacer   *pace.Pacer
}

// Synced implements logstore.Metrics.
func (o syncObservers) Synced(requests, bytes int, took time.Duration) {
	o.metrics.Synced(requests, bytes, took)
	o.pacer.NoteSync(took)
}

// alarmChecker tells the file checker that the log store has found damage. It implements logstore.Options.OnDamage.
func (s *stores) alarmChecker() {
	wakeup.Send(s.logDamaged)
}

// explainOpenError adds the data dir to the error of a store that could not be opened. If
// the store is damaged, it says what to do.
func explainOpenError(err error, dataDir, nodeName string) error {
	if errors.Is(err, raft.ErrNewerVersion) {
		return explainStoreError(err, dataDir)
	}
	if errors.As(err, new(*logstore.DamagedError)) || errors.As(err, new(*statestore.DamagedError)) {
		err = fmt.Errorf("%w. If other nodes have the data, move the data directory away, and start the node with --join. "+
			"It then says how long it waits for its name; `flotilla node remove %s` ends that wait", err, nodeName)
	}
	return datadir.WrapError(dataDir, err)
}

// explainStoreError adds the data dir to an error about damaged data, because Pebble names only a
// file number. If the data needs a newer version, it says what to do.
func explainStoreError(err error, dataDir string) error {
	switch {
	case errors.Is(err, raft.ErrNewerVersion):
		return fmt.Errorf("data dir %s needs a newer version of flotilla: start that version again, the data is intact: %w", dataDir, err)
	case statestore.IsDamage(err):
		return fmt.Errorf("data dir %s is damaged: %w", dataDir, err)
	}
	return err
}
